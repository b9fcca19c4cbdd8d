package setup

import (
	"cmp"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// keysDir is the default directory of keys on a host. It is on disk, because nothing could refill /run/keys after an
// unplanned reboot.
const keysDir = "/var/lib/keys"

var (
	modeForm    = regexp.MustCompile(`^[0-7]{3,4}$`)
	accountForm = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.@-]*\$?$`)
	unitType    = regexp.MustCompile(`\.(service|socket|target|timer|path|mount|automount|swap|slice|scope|device)$`)
)

// keys checks the keys of a node at where, and returns them with their defaults. It reads no source.
func (l *loader) keys(where string, entries map[string]tfhosts.Key) map[string]tfhosts.Key {
	if len(entries) == 0 {
		return nil
	}
	keys, taken := make(map[string]tfhosts.Key, len(entries)), map[string]string{}
	for _, name := range tfhosts.SortedNames(entries) {
		k, at := entries[name], member(where, name)
		if name == "" || strings.ContainsFunc(name, unicode.IsControl) || k.Path == "" && (strings.Contains(name, "/") || strings.Trim(name, ".") == "") {
			l.found.add(at, "invalid name", "use a file name, and put the directory into path")
			continue
		}
		l.checkSource(at, k)
		k.File = l.path(at+".file", k.File)
		k.Owner, k.Group, k.When = cmp.Or(k.Owner, "root"), cmp.Or(k.Group, "root"), cmp.Or(k.When, tfhosts.KeyBefore)
		for field, account := range map[string]string{".owner": k.Owner, ".group": k.Group} {
			if !accountForm.MatchString(account) {
				l.found.addf(at+field, "must be a name or a number, not %q", account)
			}
		}
		if k.Mode = cmp.Or(k.Mode, "0600"); !modeForm.MatchString(k.Mode) {
			l.found.addf(at+".mode", `must be octal, such as "0640", not %q`, k.Mode)
		} else if len(k.Mode) == 3 {
			k.Mode = "0" + k.Mode
		}
		k.Restart = slices.Clone(k.Restart)
		for i, unit := range k.Restart {
			if !unitType.MatchString(unit) { // as in systemctl; the host compares whole names
				k.Restart[i] += ".service"
			}
		}
		written := cmp.Or(k.Path, keysDir+"/"+name)
		switch k.Path = path.Clean(written); {
		case !path.IsAbs(written) || strings.HasSuffix(written, "/") || strings.ContainsFunc(written, unicode.IsControl):
			l.found.addf(at+".path", "must be the absolute path of a file, not %q", written)
		case strings.HasPrefix(k.Path, "/nix/store/"):
			l.found.add(at+".path", "must not be in the Nix store, which everybody can read", "")
		case taken[k.Path] != "":
			l.found.addf(at+".path", "same path as the key %q: %s", taken[k.Path], k.Path)
		}
		keys[name], taken[k.Path] = k, name
	}
	return keys
}

func (l *loader) checkSource(at string, k tfhosts.Key) {
	sources := 0
	for _, set := range []bool{k.File != "", len(k.Command) > 0, k.Env != "", k.Text != nil} {
		if set {
			sources++
		}
	}
	if sources != 1 {
		l.found.add(at, "set exactly one of file, command and env", "")
	}
	if len(k.Command) > 0 && k.Command[0] == "" {
		l.found.add(at+".command[0]", "must not be empty", "")
	}
}

package setup

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"strconv"
	"strings"
	"unicode"
)

// checkIdentity checks the SSH settings of a node.
func (l *loader) checkIdentity(at string, id identity) {
	if id.host.value == "" && l.setup.MachinesFile == "" {
		l.found.add(at+".host", "missing", "")
	} else if text := cmp.Or(wordProblem(id.host.value), hostProblem(id.host.value)); text != "" && !l.found.has(id.host.where) {
		l.found.add(id.host.where, text, "")
	}
	if text := wordProblem(id.username.value); text != "" {
		l.found.add(id.username.where, text, "")
	} else if strings.ContainsAny(id.username.value, "@/:") {
		l.found.addf(id.username.where, "invalid user name %q", id.username.value)
	}
	if text, hint := hostKeyProblem(id.hostKey.value); text != "" {
		l.found.add(id.hostKey.where, text, hint)
	}
	if id.options.problem != "" {
		l.found.add(id.optionsFrom, id.options.problem, "")
	}
	if check := l.options.CheckOptions; check != nil {
		for i, o := range id.options.options {
			if err := check([]string{o}); err != nil && i >= id.prepended {
				l.found.add(element(id.optionsFrom, i-id.prepended), err.Error(), "")
			}
		}
	}
}

// wordProblem returns the reason why a host or user is invalid. ssh could mistake it for an
// option, and a shell for several words.
func wordProblem(s string) string {
	if strings.HasPrefix(s, "-") {
		return `must not begin with "-"`
	}
	if strings.ContainsFunc(s, func(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }) {
		return "must not contain spaces or control characters"
	}
	return ""
}

func hostProblem(s string) string {
	switch {
	case strings.Contains(s, "@"):
		return "must not contain a user; set username instead"
	case strings.ContainsAny(s, "/?#\\'\"`$;|&<>(){}*!"):
		return "invalid host name or address"
	case strings.Count(s, ":") == 1:
		return `must not contain a port; set "Port" in ssh_opts instead`
	case strings.HasPrefix(s, "[") != strings.HasSuffix(s, "]"):
		return "invalid host name or address"
	}
	return ""
}

// hostKeyProblem returns the reason why a public host key is invalid. White space around a key is
// valid. White space alone is not, because an empty value accepts the first key that the host shows.
func hostKeyProblem(s string) (text, hint string) {
	const form = `write a key such as "ssh-ed25519 AAAA…", or let "tf-hosts init" replace it`
	if s == "" {
		return "", ""
	}
	words := strings.Fields(s)
	if len(words) < 2 || strings.ContainsAny(strings.TrimSpace(s), "\n\r") {
		return "invalid public host key", form
	}
	blob, err := base64.StdEncoding.DecodeString(words[1])
	if err != nil || len(blob) < 4 {
		return "invalid public host key", form
	}
	n := binary.BigEndian.Uint32(blob)
	if uint64(n) > uint64(len(blob)-4) || string(blob[4:4+n]) != words[0] {
		return "invalid public host key: the type does not match the key", form
	}
	return "", ""
}

// cutOption splits "Key=Value" or "Key Value". OpenSSH accepts both.
func cutOption(o string) (key, value string, ok bool) {
	o = strings.TrimSpace(o)
	i := strings.IndexAny(o, "= \t")
	if i <= 0 {
		return "", "", false
	}
	value = strings.TrimLeft(o[i:], " \t")
	value = strings.TrimLeft(strings.TrimPrefix(value, "="), " \t")
	if n := len(value); n >= 2 && value[0] == '"' && value[n-1] == '"' {
		value = value[1 : n-1]
	}
	return o[:i], value, value != ""
}

// option returns the value of an option. If it is set several times, the first one counts, as in
// OpenSSH.
func option(options []string, name string) (string, bool) {
	for _, o := range options {
		if key, value, ok := cutOption(o); ok && strings.EqualFold(key, name) {
			return value, true
		}
	}
	return "", false
}

func isPort(s string) bool {
	n, err := strconv.ParseUint(s, 10, 16)
	return err == nil && n > 0
}

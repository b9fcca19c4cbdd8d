package steps

import (
	"context"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
)

func authorizedKeyType() *Type {
	return &Type{
		Name: "authorized_key",
		Doc: "An SSH key that can log in as a user: a line in ~/.ssh/authorized_keys. Other keys in the file stay as they are. " +
			"A different comment does not count as a change.",
		Attributes: []Attribute{
			{Name: "user", Type: String, Required: true, Identity: true, check: checkAccount, Doc: "The user, who must exist."},
			{Name: "key", Type: String, Required: true, same: sameKeys, check: checkKeys, Doc: `The public key, for example file("ada.pub"). Options before the key, such as from="192.0.2.1", replace those in the file. If you set no options, those in the file stay. If you change the key, the new one replaces the old one in a single write.`},
			stateAttribute("absent removes the key, also where it is listed as a certificate authority."),
			{Name: "exclusive", Type: Bool, Default: false, Doc: "Remove all other keys of the user. key can then contain several keys, one on each line, and on_remove can only be forget. If tf-hosts logs in as this user, include its key."},
			deletedByDefault("removes the key"),
		},
		subject: func(args Values) string {
			subject := "authorized_key:" + args.Text("user")
			if keys := parseKeys(args.Text("key")); !args.Flag("exclusive") && len(keys) == 1 {
				subject += ":" + keys[0].id
			}
			return subject
		},
		parse:  parseKeySubject,
		target: func(args Values) string { return args.Text("user") + "\x00" + keyTarget(args) },
		check:  checkAuthorizedKey,
		defaults: func(configured, args Values) {
			if args.Flag("exclusive") && configured["on_remove"] == nil {
				args["on_remove"] = ForgetTarget
			}
		},
		lock: func(Values) string { return "authorized_key" }, // users can share a file
		claims: func(args Values) []language.Claim {
			all := []language.Claim{{Key: "the SSH keys of " + args.Text("user"), Shared: !args.Flag("exclusive")}}
			if key := keyTarget(args); key != "" {
				all = append(all, language.Claim{Key: "the SSH key of " + args.Text("user") + " " + key})
			}
			return all
		},

		compared: []string{"key", "state"},
		want: func(s *Step) (Wanted, error) {
			// Even if the new key is already in the file, the old one still has to be removed.
			return Wanted{Absent: s.Args.IsAbsent(), Values: s.Args.only("key"), Act: len(replacedKeys(s.Args, s.Prior)) > 0}, nil
		},
		saves:    savesKeys,
		grants:   func(args Values) bool { return !args.IsAbsent() },
		reviewed: []string{"key"},
		observe: each(readKeys, func(s *Step) []string {
			return []string{s.Args.Text("user"), flag(s.Args.Flag("exclusive"), "x")}
		}, parseKeysOfUser),
		apply: applyKeys,
		removeRead: func(s *Step, before Reading) change {
			if !before.Exists || s.Args.Flag("exclusive") {
				return change{script: ":"}
			}
			return changeKeys(s, before.keyFiles, nil, Delete)
		},
	}
}

// accepts reports whether a line of the file is as wanted.
func (k publicKey) accepts(got publicKey) bool {
	return k.id == got.id && got.usable == got.line && (k.options == "" || k.options == got.options)
}

// sameKeys reports whether both texts have the same keys, with the options that are wanted.
func sameKeys(want, got string) bool {
	wanted, present := parseKeys(want), parseKeys(got)
	for _, w := range wanted {
		if !slices.ContainsFunc(present, w.accepts) {
			return false
		}
	}
	return !slices.ContainsFunc(present, func(g publicKey) bool {
		return !slices.ContainsFunc(wanted, func(w publicKey) bool { return w.accepts(g) })
	})
}

func checkKeys(v any) string {
	if strings.TrimSpace(v.(string)) == "" {
		return "must be a public key"
	}
	for _, key := range parseKeys(v.(string)) {
		switch {
		case key.usable == key.line:
		case key.usable != "":
			return "has a form that not every sshd accepts; write it as " + key.usable
		case key.options != "":
			return "has options that sshd does not accept; see AUTHORIZED_KEYS FILE FORMAT in sshd(8)"
		case strings.Contains(key.line, "PRIVATE KEY"):
			return "is a private key; use the public key, whose file ends with .pub"
		default:
			return `is not a public key; it should look like "ssh-ed25519 AAAA… ada"`
		}
	}
	return ""
}

func checkAuthorizedKey(args Values, errs *ArgumentErrors) {
	exclusive := args.Flag("exclusive")
	if keys := parseKeys(args.Text("key")); args.Has("key") && (len(keys) == 0 || len(keys) > 1 && !exclusive && !args.IsUnknown("exclusive")) {
		errs.add("key", "must be one key; for several keys, set exclusive = true, or write a step for each")
	}
	if exclusive && args.IsAbsent() {
		errs.add("exclusive", `cannot be used with state = "absent"`)
	}
	if exclusive && args.Text("on_remove") == DeleteTarget {
		errs.add("on_remove", `cannot be "delete" with exclusive, because nobody could log in as the user any more`)
	}
}

// keysOf returns the keys that a step manages. A stored step can have several lines, but its receipt covers only one key.
func keysOf(args Values) []publicKey {
	keys := parseKeys(args.Text("key"))
	if len(keys) > 1 && !args.Flag("exclusive") {
		return keys[:1]
	}
	return keys
}

// keyTarget returns the key, or nothing if the step manages all keys of the user.
func keyTarget(args Values) string {
	if keys := parseKeys(args.Text("key")); !args.Flag("exclusive") && len(keys) > 0 {
		return keys[0].id
	}
	return ""
}

func parseKeySubject(subject string) (Values, bool) {
	rest, ok := strings.CutPrefix(subject, "authorized_key:")
	user, key, one := strings.Cut(rest, ":")
	if !one {
		return Values{"user": user, "exclusive": true}, ok && checkAccount(user) == ""
	}
	return Values{"user": user, "key": key}, ok && checkAccount(user) == "" && checkKeys(key) == ""
}

// Reading

var (
	keyFilesFunction = entryFunction + loadScript("authorizedkey/files.sh")
	readKeys         = keyFilesFunction + loadScript("authorizedkey/read.sh")
)

// keyFile is a file where sshd looks for the keys of a user. It does not have to exist.
type keyFile struct {
	path, content string
	// unread is set for a link or a large file, which a step with exclusive replaces.
	unread bool
}

func parseKeysOfUser(s *Step, out string) Reading {
	r := Reading{Values: Values{"state": "absent"}}
	wanted := keysOf(s.Args)
	var found []string
	for lines := strings.Split(out, "\n"); out != "-" && out != "" && len(lines) > 0; lines = lines[2:] {
		content, err := parseContent(lines[0], maxContent)
		if len(lines) < 2 || err != nil && lines[0] != "x" {
			return Reading{Err: errAnswer}
		}
		file := keyFile{path: lines[1], content: string(content), unread: err != nil}
		if slices.Contains(r.keyFiles, file) { // two links to one file
			continue
		}
		r.keyFiles = append(r.keyFiles, file)
		if file.unread {
			found = append(found, "(any keys in "+file.path+", which is a link or too large)")
		}
		for got := range keysIn(file.content) {
			if len(found) > maxKeys {
				break
			}
			if s.Args.Flag("exclusive") || indexOfKey(wanted, got, s.Args.IsAbsent()) >= 0 {
				found = append(found, got.line)
			}
		}
	}
	if len(found) > maxKeys { // not an error, with which a user could keep a key from being revoked
		found = append(found[:maxKeys], "(more keys)")
	}
	if r.Exists = len(found) > 0; r.Exists {
		r.Values = Values{"state": "present", "key": strings.ToValidUTF8(strings.Join(found, "\n"), "?")}
	}
	return r
}

// indexOfKey returns which of the keys a line has, or -1. A revoked key must not stay as an authority either, because its
// owner could sign a certificate with it.
func indexOfKey(keys []publicKey, line publicKey, revoked bool) int {
	return slices.IndexFunc(keys, func(k publicKey) bool { return line.id == k.id || revoked && line.id == certAuthority+" "+k.id })
}

// Writing

// replacedKeys returns the key that a step had before, if it made that key and does not want it any more.
func replacedKeys(args, prior Values) []publicKey {
	if prior.Text("on_remove") != DeleteTarget || prior.IsAbsent() {
		return nil
	}
	wanted := keysOf(args)
	return slices.DeleteFunc(keysOf(prior), func(old publicKey) bool { return indexOfKey(wanted, old, false) >= 0 })
}

// editKeys returns the contents of the files after the change. It removes the replaced keys, and adds missing ones to the
// first file.
func editKeys(files []keyFile, args Values, replaced []publicKey, action Action) []string {
	wanted := keysOf(args)
	written := map[string]bool{}
	edit := func(line string) string {
		keys := parseKeys(line)
		if len(keys) == 0 {
			return line // a comment
		}
		got := keys[0]
		i := indexOfKey(wanted, got, args.IsAbsent())
		switch {
		case i < 0 && !args.Flag("exclusive") && indexOfKey(replaced, got, false) < 0:
			return line
		case i < 0, action == Delete:
			return ""
		case wanted[i].accepts(got):
		case wanted[i].options == "" && got.usable != "":
			line = got.usable + "\n"
		case written[got.id]: // sshd would accept any line with the key
			return ""
		default:
			line = wanted[i].line + "\n"
		}
		written[got.id] = true
		return line
	}
	contents := make([]string, len(files))
	for i, file := range files {
		var b strings.Builder
		for line := range strings.Lines(file.content) {
			b.WriteString(edit(line))
		}
		contents[i] = b.String()
	}
	for _, w := range wanted {
		if action != Delete && !written[w.id] && len(files) > 0 {
			written[w.id] = true
			contents[0] += flag(contents[0] != "" && !strings.HasSuffix(contents[0], "\n"), "\n") + w.line + "\n"
		}
	}
	return contents
}

var writeKeys = entryFunction + loadScript("authorizedkey/write.sh")

// changeKeys returns the script that writes the files whose content changes. The file that gets new keys is first.
func changeKeys(s *Step, files []keyFile, replaced []publicKey, action Action) change {
	if i := slices.IndexFunc(files, func(f keyFile) bool { return strings.HasSuffix(f.path, "/.ssh/authorized_keys") }); i > 0 {
		files = slices.Concat(files[i:], files[:i])
	}
	c := change{script: writeKeys, args: []string{s.Args.Text("user")}}
	for i, content := range editKeys(files, s.Args, replaced, action) {
		if old := files[i]; old.unread || content != old.content {
			c.args = append(c.args, old.path, flag(!old.unread, sumOf(old.content)), base64.StdEncoding.EncodeToString([]byte(content)))
		}
	}
	if len(files) > 0 && len(c.args) == 1 { // the replaced key is already gone
		c.script = "receipt\n"
	}
	return c
}

func applyKeys(ctx context.Context, h *Host, s *Step, before Reading, plan Plan) (*Reading, error) {
	replaced, end := replacedKeys(s.Args, s.Prior), ""
	if s.Prior != nil {
		old := &Step{Type: s.Type, Args: s.Prior, Revision: s.PriorRevision}
		if key := old.receiptKey(); key != s.receiptKey() {
			ours, err := h.owns(ctx, old)
			if err != nil {
				return nil, err
			}
			if ours {
				end = `rm -f "$state_dir"/receipts/` + key + "\n"
			} else { // another step manages that key now, for example because the list behind count has changed
				for _, k := range replaced {
					h.cfg.Events.Warn("steps", fmt.Sprintf(`%s: the old key of %s was not removed, because the host has no receipt for it from this step; if no other step manages it, revoke it with state = "absent": %s`,
						h.cfg.Name, s.Args.Text("user"), k.id))
				}
				replaced = nil
			}
		}
	}
	c := changeKeys(s, before.keyFiles, replaced, plan.Action)
	c.script += end
	return h.change(ctx, s, string(plan.Action), c)
}

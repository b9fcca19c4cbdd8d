package steps

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit"
)

func authorizedKeyType() *Type {
	return &Type{
		Name: "authorized_key",
		Doc: "An SSH key that can log in as a user: a line in ~/.ssh/authorized_keys. Other keys in the file stay as they are. " +
			"A different comment does not count as a change. If you remove the step of the key that tf-hosts logs in with, the key stays on the host.",
		Attributes: []Attribute{
			{Name: "user", Type: String, Required: true, Identity: true, check: checkAccount, Doc: "The user, who must exist."},
			{Name: "key", Type: String, Required: true, same: sameKeys, check: checkKeys, Doc: `The public key, for example file("ada.pub"). Options before the key, such as from="192.0.2.1", replace those in the file. If you set no options, those in the file stay. If you change the key, the new one replaces the old one in a single write.`},
			stateAttribute("absent removes the key."),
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
		lock: func(args Values) string { return "authorized_key " + args.Text("user") },
		claims: func(args Values) []circuit.Claim {
			all := []circuit.Claim{{Key: "the SSH keys of " + args.Text("user"), Shared: !args.Flag("exclusive")}}
			if key := keyTarget(args); key != "" {
				all = append(all, circuit.Claim{Key: "the SSH key of " + args.Text("user") + " " + key})
			}
			return all
		},

		want: func(s *Step) (Wanted, error) {
			// Even if the new key is already in the file, the old one still has to be removed.
			return Wanted{Absent: s.Args.IsAbsent(), Values: s.Args.only("key"), Act: len(replacedKeys(s.Args, s.Prior)) > 0}, nil
		},
		saves:   savesKeys,
		grants:  func(args Values) bool { return !args.IsAbsent() },
		observe: each(readKeys, func(s *Step) []string { return []string{s.Args.Text("user")} }, parseKeysOfUser),
		apply:   applyKeys,
		remove: func(s *Step, _ string) change {
			key, ok := parseKey(strings.TrimSpace(s.Args.Text("key")))
			if !ok || s.Args.Flag("exclusive") {
				return change{script: ":"}
			}
			return change{script: removeKey, args: append([]string{s.Args.Text("user")}, strings.Fields(key.id)...)}
		},
		mustStay: func(h *Host, s *Step) string {
			if h.logsInWith(s.Args.Text("user"), s.Args.Text("key")) {
				return "tf-hosts logs in with this key; to remove it, delete it by hand"
			}
			return ""
		},
	}
}

// publicKey is a line of authorized_keys.
type publicKey struct {
	options string // sorted
	id      string // type and data, or the whole line if it is not a key
	line    string
}

// parseKeys returns the keys in a text. Empty lines and comments are left out.
func parseKeys(text string) []publicKey {
	var keys []publicKey
	for _, line := range contentLines(text) {
		key, _ := parseKey(line)
		keys = append(keys, key)
	}
	return keys
}

func parseKey(line string) (key publicKey, ok bool) {
	word := func(text string) (first, rest string) { return cutOutsideQuotes(strings.TrimLeft(text, " \t"), " \t") }
	options := ""
	kind, rest := word(line)
	if !isKeyType(kind) { // options come first
		options = kind
		kind, rest = word(rest)
	}
	data, _ := word(rest)
	decoded, err := base64.StdEncoding.DecodeString(data)
	// The data begins with the type again.
	if n := len(kind); err != nil || !isKeyType(kind) || len(decoded) < 4+n || int(binary.BigEndian.Uint32(decoded)) != n || string(decoded[4:4+n]) != kind {
		return publicKey{id: line, line: line}, false
	}
	var all []string
	for options != "" {
		var one string
		one, options = cutOutsideQuotes(options, ",")
		all = append(all, one)
	}
	slices.Sort(all)
	return publicKey{options: strings.Join(all, ","), id: kind + " " + data, line: line}, true
}

func isKeyType(s string) bool {
	return regexp.MustCompile(`^(ssh|ecdsa|sk-ssh|sk-ecdsa)-[a-z0-9@.-]+$`).MatchString(s)
}

// cutOutsideQuotes cuts s at the first of these characters that is not in double quotes.
func cutOutsideQuotes(s, at string) (before, after string) {
	quoted := false
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '\\' && i+1 < len(s) && s[i+1] == '"':
			i++
		case s[i] == '"':
			quoted = !quoted
		case !quoted && strings.IndexByte(at, s[i]) >= 0:
			return s[:i], s[i+1:]
		}
	}
	return s, ""
}

// accepts reports whether a line of the file is as wanted.
func (k publicKey) accepts(got publicKey) bool {
	return k.id == got.id && (k.options == "" || k.options == got.options)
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
	text := strings.TrimSpace(v.(string))
	if text == "" {
		return "must be a public key"
	}
	for _, line := range contentLines(text) {
		if _, ok := parseKey(line); ok {
			continue
		}
		if strings.Contains(line, "PRIVATE KEY") {
			return "is a private key; use the public key, whose file ends with .pub"
		}
		return `is not a public key; it should look like "ssh-ed25519 AAAA… ada"`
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

var readKeys = entryFunction + loadScript("authorizedkey/read.sh")

func parseKeysOfUser(s *Step, out string) Reading {
	content, err := parseContent(out)
	if err != nil {
		return Reading{Err: err}
	}
	return findKeys(content, s.Args)
}

// findKeys returns the reading of the keys that a step manages in a file with this content.
func findKeys(content []byte, args Values) Reading {
	wanted := parseKeys(args.Text("key"))
	var found []string
	for _, got := range parseKeys(string(content)) {
		if args.Flag("exclusive") || slices.ContainsFunc(wanted, func(w publicKey) bool { return w.id == got.id }) {
			found = append(found, got.line)
		}
	}
	r := Reading{Exists: len(found) > 0, Content: content, Values: Values{"state": "absent"}}
	if r.Exists {
		r.Values = Values{"state": "present", "key": strings.Join(found, "\n")}
	}
	return r
}

// Writing

// replacedKeys returns the key that a step had before, if it made that key and does not want it any more.
func replacedKeys(args, prior Values) []publicKey {
	if prior.Text("on_remove") != DeleteTarget || prior.IsAbsent() {
		return nil
	}
	wanted := parseKeys(args.Text("key"))
	return slices.DeleteFunc(parseKeys(prior.Text("key")), func(old publicKey) bool {
		return slices.ContainsFunc(wanted, func(w publicKey) bool { return w.id == old.id })
	})
}

// editKeys returns the content of the file after the change. It removes the replaced keys.
func editKeys(content string, args Values, replaced []publicKey, action Action) string {
	wanted := parseKeys(args.Text("key"))
	var b strings.Builder
	written := map[string]bool{}
	put := func(line string) { b.WriteString(strings.TrimRight(line, "\r\n") + "\n") }
	for line := range strings.Lines(content) {
		keys := parseKeys(line)
		if len(keys) == 0 {
			put(line) // a comment
			continue
		}
		got := keys[0]
		is := func(k publicKey) bool { return k.id == got.id }
		switch i := slices.IndexFunc(wanted, is); {
		case i >= 0 && action == Delete:
		case i >= 0 && wanted[i].options == "":
			written[got.id] = true
			put(line)
		case i >= 0: // sshd would accept any line with the key
			if !written[got.id] {
				put(wanted[i].line)
			}
			written[got.id] = true
		case args.Flag("exclusive"), slices.ContainsFunc(replaced, is):
		default:
			put(line)
		}
	}
	for _, w := range wanted {
		if action != Delete && !written[w.id] {
			written[w.id] = true
			put(w.line)
		}
	}
	return b.String()
}

// logsInWith reports whether one of the keys of a user is that of the connection. Without it, tf-hosts could not log in
// again.
func (h *Host) logsInWith(user, keys string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.conn != nil && h.conn.Settings().User == user && slices.ContainsFunc(parseKeys(keys), func(k publicKey) bool { return h.conn.Offered(k.id) })
}

var (
	openKeys  = entryFunction + loadScript("authorizedkey/home.sh")
	writeKeys = openKeys + loadScript("authorizedkey/write.sh")
)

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
				end = "rm -f " + stateDir + "/receipts/" + key + "\n"
			} else { // another step manages that key now, for example because the list behind count has changed
				replaced = nil
			}
		}
	}
	content := editKeys(string(before.Content), s.Args, replaced, plan.Action)
	if user := s.Args.Text("user"); h.logsInWith(user, string(before.Content)) && !h.logsInWith(user, content) {
		return nil, fmt.Errorf("the SSH keys of %q on %q: this would remove the key that tf-hosts logs in with; add that key, or log in with another one", user, h.cfg.Name)
	}
	return h.change(ctx, s, string(plan.Action), change{
		script: writeKeys + end, input: strings.NewReader(content), args: []string{s.Args.Text("user"), sumOf(before.Content)},
	})
}

var removeKey = openKeys + loadScript("authorizedkey/remove.sh")

package steps

import (
	"crypto/rand"
	"crypto/sha512"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/go-crypt/x/crypt"
	"github.com/go-crypt/x/yescrypt"
)

func userType() *Type {
	return &Type{
		Name: "user",
		Doc:  "A user account. What you do not set stays as it is. A new user always has a home directory. For SSH keys, add an authorized_key step after it.",
		Attributes: []Attribute{
			{Name: "name", Type: String, Required: true, Identity: true, check: checkAccount, Doc: "The login name."},
			{Name: "uid", Type: Int, Doc: "The user ID. If you change it, only the files in the home directory get the new one."},
			{Name: "group", Type: String, check: checkAccount, Doc: "The primary group, which must exist. If it is not set, a new user gets a group with its own name."},
			{Name: "groups", Type: StringList, unordered: true, check: checkAccount, Doc: "All other groups of the user, by name or ID. They must exist, and may include the primary group. With append, the user can also be in groups that are not listed."},
			{Name: "append", Type: Bool, Default: false, Doc: "Keep other groups that the user is in."},
			{Name: "home", Type: String, check: checkDirectory, Doc: "The home directory. If you change it, the files are not moved."},
			{Name: "shell", Type: String, check: checkPath, Doc: "The login shell."},
			{Name: "system", Type: Bool, Default: false, Inert: true, Doc: "Create a system user, with an ID from the range for services."},
			{Name: "locked", Type: Bool, Doc: "Whether the password is locked. If it is not set, a locked password stays locked when it changes. A user without a password is locked at first; with false, its hash becomes *, which no password matches."},
			{Name: "password_wo", Type: String, WriteOnly: true, check: checkNonEmptyLine, same: isPasswordOf, Doc: "The password. The host only gets its hash, and the state only an HMAC. If somebody changes the password on the host, the next apply sets it again. Reading and setting it needs root. After an import, the next apply sets the password if it is different."},
			{Name: "password_on_create", Type: Bool, Default: false, Doc: "Set password_wo only if the step creates the user. Later, the password on the host stays as it is."},
			{Name: "password_hmac", Type: String, Computed: true, HMACOf: "password_wo", same: samePassword, Doc: "An HMAC of password_wo, to detect changes."},
			{Name: "password_hash_wo", Type: String, WriteOnly: true, check: checkOneLine, Doc: "The hash of the password, as in crypt(5). It is never stored, so a plan cannot detect changes. If you change the hash, also change password_hash_wo_version."},
			{Name: "password_hash_wo_version", Type: Int, Doc: "Any number. When it changes, the next apply sets password_hash_wo again."},
			onRemove("removes the user, if the step created it, but not the home directory"),
			unobservableAttribute(),
		},
		named: "name",
		check: checkUser,
		predict: func(_ *Step, computed Values) error {
			delete(computed, "password_hmac") // the provider sets it
			computed["unobservable"] = []string{}
			return nil
		},
		lock: lockAccounts,

		compared: []string{"uid", "group", "groups", "home", "shell", "locked"},
		want: func(s *Step) (Wanted, error) {
			want := Wanted{Values: s.Args.only("uid", "group", "groups", "home", "shell", "locked", "password_hmac")}
			for _, name := range []string{"password_wo", "password_hash_wo"} {
				if s.Args.Has(name) {
					want.Values[name] = Secret(s.Args.Text(name))
				}
			}
			if s.Args.Flag("password_on_create") { // applyUser sets it, and nothing compares it
				delete(want.Values, "password_wo")
				delete(want.Values, "password_hmac")
			}
			return want, nil
		},
		reviewed:      []string{"uid", "group", "groups", "home", "shell", "locked"},
		observe:       each(readUser, nil, parseUser),
		dashIfMissing: true,
		saves:         savesUser,
		change:        changeUser,
		note: func(s *Step) change {
			if !s.Args.Has("password_wo") {
				return change{}
			}
			return change{script: entryFunction + "name=$1\n" + notePassword, args: []string{s.Args.Text("name")}}
		},
		remove: func(s *Step, _ string) change {
			return change{args: []string{s.Args.Text("name")}, script: onlyIfMade + entryFunction + `rm -f "$state_dir/passwords/$1"
! entry passwd "$1" >/dev/null || userdel -- "$1"
`}
		},
	}
}

// lockAccounts is the lock of users and groups, because they are in the same files.
func lockAccounts(Values) string { return "user" }

func checkUser(args Values, errs *ArgumentErrors) {
	checkAtMostOne(args, errs, "password_wo", "password_hash_wo")
	if args.Flag("password_on_create") && args["password_hash_wo"] != nil {
		errs.add("password_on_create", "works only with password_wo, not with password_hash_wo")
	}
	if h := args.Text("password_hash_wo"); strings.Contains(h, ":") || h != "" && !strings.HasPrefix(h, "$") && h != "*" && h != "!" {
		errs.add("password_hash_wo", "not a crypt(5) hash; create one with mkpasswd, and never write the password itself here")
	}
}

// Passwords

// hashPassword returns the hash of a password as in crypt(5), in a form that all hosts know.
func hashPassword(password, salt string) string {
	return "$6$" + salt + "$" + string(crypt.KeySHACrypt(sha512.New, []byte(password), []byte(salt), 5000))
}

// isPasswordOf reports whether a hash on the host is that of a password. It only tries the forms of hashPassword and
// of Debian, with their default costs, because a host could name a cost that takes years to compute.
func isPasswordOf(password, hash string) bool {
	parts := strings.Split(hash, "$")
	switch {
	case len(parts) == 4 && parts[1] == "6" && len(parts[2]) <= 16: // crypt(3) uses no more of a salt
		return hashPassword(password, parts[2]) == hash
	case len(parts) == 5 && parts[1] == "y" && parts[2] == "j9T":
		made, err := yescrypt.Hash([]byte(password), []byte(hash))
		return err == nil && string(made) == hash
	}
	return false
}

// setByHand is in the place of password_hmac if the password on the host is not the one that the step has set.
const setByHand = "changed on the host"

func samePassword(want, got string) bool { return got != setByHand && sameSecret(want, got) }

var notePassword = loadScript("user/password.sh")

// Reading

var entryFunction = loadScript("user/entry.sh")

var readUser = entryFunction + loadScript("user/read.sh")

func parseUser(s *Step, out string) Reading {
	if out == "-" {
		return Reading{}
	}
	lines := append(strings.Split(out, "\n"), "", "")
	passwd := strings.Split(lines[0], ":")
	groups := strings.Split(lines[1], "|") // name and ID of the primary group, names and IDs of all
	if len(passwd) != 7 || len(groups) != 4 {
		return Reading{Err: errAnswer}
	}
	uid, err := strconv.ParseInt(passwd[2], 10, 64)
	if err != nil {
		return Reading{Err: errAnswer}
	}
	args := s.Args
	others := groupsAsWanted(args, account{groups[0], groups[1]}, strings.Split(groups[2], ":"), strings.Fields(groups[3]))
	r := Reading{
		Exists: true,
		Values: Values{"uid": uid, "home": passwd[5], "shell": passwd[6], "group": groups[0], "groups": others},
		Also:   map[string]string{"group": groups[1]},
	}
	shadow, ok := strings.CutPrefix(lines[2], "h")
	if !ok {
		if len(args.only("locked", "password_wo", "password_hash_wo", "password_hmac")) > 0 {
			return Reading{Err: errors.New("/etc/shadow cannot be read by this login; set become = true")}
		}
		r.Unobservable = []string{"locked", "password_hash_wo"}
		return r
	}
	hash, noted, _ := strings.Cut(shadow, " ")
	r.Values["locked"] = strings.HasPrefix(hash, "!")
	if hash == "!" { // a valid password_hash_wo, and not only a lock
		r.Also["password_hash_wo"] = hash
	}
	hash = strings.TrimPrefix(hash, "!")
	r.Values["password_wo"], r.Values["password_hash_wo"] = hash, hash
	if args.Has("password_hmac") { // the host has no HMAC: the password is unchanged if its hash is the noted one
		r.Values["password_hmac"] = args["password_hmac"]
		if noted != sumOf(hash) && !args.Flag("password_on_create") {
			r.Values["password_hmac"] = setByHand
		}
	}
	return r
}

// account is a group with both of its names.
type account struct{ name, id string }

// groupsAsWanted returns the groups of a user in the words of a step. The primary group only counts if the step lists it, and leaves
// it the primary one. With append, only the groups of the step count.
func groupsAsWanted(args Values, primary account, names, ids []string) []string {
	groups := []string{}
	stays := !args.Has("group") || args.Text("group") == primary.name || args.Text("group") == primary.id
	for i, name := range names[:min(len(names), len(ids))] {
		listed := slices.DeleteFunc(slices.Clone(args.List("groups")), func(word string) bool { return word != name && word != ids[i] })
		switch isPrimary := name == primary.name; {
		case isPrimary && !stays:
		case len(listed) > 0:
			groups = append(groups, listed...)
		case !isPrimary && !args.Flag("append"):
			groups = append(groups, name)
		}
	}
	return groups
}

// Writing

var userScript = entryFunction + loadScript("user/change.sh")

func changeUser(s *Step, plan Plan) change {
	args := s.Args
	vars := map[string]string{"do": string(plan.Action), "name": args.Text("name"), "group": args.Text("group"), "hash": "", "lock": ""}
	var options []string
	setPassword := plan.Action == Create && args.Flag("password_on_create") && args.Has("password_wo")
	for _, d := range plan.Differences {
		switch d.Name {
		case "uid", "group", "home", "shell":
			options = append(options, map[string]string{"uid": "-u", "group": "-g", "home": "-d", "shell": "-s"}[d.Name], valueText(d.Want))
		case "groups":
			if args.Flag("append") && plan.Action == Update {
				options = append(options, "-a")
			}
			options = append(options, "-G", strings.Join(args.List("groups"), ","))
		case "locked":
			vars["lock"] = valueText(d.Want)
		case "password_hash_wo":
			vars["hash"] = args.Text("password_hash_wo")
		case "password_wo":
			setPassword = true
		}
	}
	if plan.changes("group") && !plan.changes("groups") && args.Has("groups") && !args.Flag("append") { // the old one may list the user
		options = append(options, "-G", strings.Join(args.List("groups"), ","))
	}
	if setPassword {
		vars["hash"] = hashPassword(args.Text("password_wo"), rand.Text()[:16])
	}
	if vars["hash"] != "" && args.Flag("locked") {
		vars["lock"] = "true" // chpasswd unlocks it
	}
	if plan.Action == Create && args.Flag("system") {
		options = append(options, "-r")
	}
	c := change{script: declare(vars) + userScript, args: options}
	if s.Revision != "" && args.Has("password_wo") {
		c.script += notePassword
	}
	return c
}

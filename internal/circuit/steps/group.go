package steps

import "strconv"

func groupType() *Type {
	return &Type{
		Name: "group",
		Doc:  "A group of users. To add users to it, set groups in their user steps.",
		Attributes: []Attribute{
			{Name: "name", Type: String, Required: true, Identity: true, check: checkAccount, Doc: "The name of the group."},
			{Name: "gid", Type: Int, Doc: "The group ID. If you change it, existing files keep the old one. If it is not set, any ID is accepted."},
			{Name: "system", Type: Bool, Default: false, Inert: true, Doc: "Create a system group, with an ID from the range for services."},
			onRemove("removes the group, if the step created it"),
		},
		named: "name",
		lock:  lockAccounts,

		compared:      []string{"gid"},
		observe:       each(readGroup, nil, parseGroup),
		dashIfMissing: true,
		saves:         savesGroup,
		change: func(s *Step, plan Plan) change {
			c := change{script: "set -e\nreceipt\nrecord_absence\n" + `groupadd "$@"`}
			if plan.Action == Update {
				c.script = "set -e\nreceipt\n" + `groupmod "$@"`
			} else if s.Args.Flag("system") {
				c.args = []string{"-r"}
			}
			if s.Args.Has("gid") {
				c.args = append(c.args, "-g", valueText(s.Args["gid"]))
			}
			c.args = append(c.args, "--", s.Args.Text("name"))
			return c
		},
		remove: func(s *Step, _ string) change {
			return change{args: []string{s.Args.Text("name")}, script: onlyIfMade + entryFunction + `! entry group "$1" >/dev/null || groupdel -- "$1"`}
		},
	}
}

// readGroup prints the ID of the group $1, or "-".
var readGroup = entryFunction + `look() { ! entry_or_report group "$1" || printf '%s\n' "$line" | cut -d: -f3; }
`

func parseGroup(_ *Step, out string) Reading {
	gid, err := strconv.ParseInt(out, 10, 64)
	switch {
	case out == "-":
		return Reading{}
	case err != nil:
		return Reading{Err: errAnswer}
	}
	return Reading{Exists: true, Values: Values{"gid": gid}}
}

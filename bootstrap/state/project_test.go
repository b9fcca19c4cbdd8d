package state

import (
	"strings"
	"testing"
)

func TestWhichPlansRepeatAnotherState(t *testing.T) {
	parse := func(text string) (all []resource) { // NAME@MACHINE=TARGET
		for word := range strings.FieldsSeq(text) {
			word, target, _ := strings.Cut(word, "=")
			name, machine, _ := strings.Cut(word, "@")
			all = append(all, resource{name, machine, target})
		}
		return all
	}
	for name, row := range map[string]struct {
		ours, theirs                string
		sameSetup, sameInputs, want bool
	}{
		"the only step was edited":            {ours: "a@web=2", theirs: "a@web=1", sameSetup: true, want: true},
		"the first circuit was added":         {ours: "vm a@web", theirs: "vm", sameSetup: true, want: true},
		"the host is not known yet":           {ours: "vm a", theirs: "vm a@web", sameSetup: true, want: true},
		"variables choose other hosts":        {ours: "key a@staging", theirs: "key a@web", sameSetup: true},
		"a second checkout with an edit":      {ours: "a@web b@web c@web=2", theirs: "a@web b@web c@web=1", want: true},
		"a second checkout without hosts":     {ours: "vm", theirs: "vm", sameInputs: true, want: true},
		"a second project shares a step":      {ours: "a@web b@web", theirs: "a@web c@web"},
		"a second project uses the same name": {ours: "vm", theirs: "vm"},
		"a copy shares one host":              {ours: "a@dns b@staging", theirs: "a@dns b@web"},
		"the other state was destroyed":       {ours: "vm", sameSetup: true, sameInputs: true},
	} {
		if got := repeats(parse(row.ours), parse(row.theirs), row.sameSetup, row.sameInputs); (len(got) > 0) != row.want {
			t.Errorf("%s: repeats %q", name, got)
		}
	}
}

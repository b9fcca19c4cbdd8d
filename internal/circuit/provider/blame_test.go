package provider

import (
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

func TestBlameNamesTheOtherStep(t *testing.T) {
	step := func(kind, argument, value string) instance {
		typ, err := steps.Lookup(kind)
		if err != nil {
			t.Fatal(err)
		}
		return instance{step: typ.New(steps.Values{argument: value})}
	}
	conf := step("file", "path", "/srv/app/conf")
	checkout, line := step("git", "dest", "/srv/app"), step("line", "path", "/srv/app/conf")
	program, parent, sibling := step("package", "name", "app"), step("directory", "path", "/srv/app"), step("file", "path", "/srv/app/conf2")
	all := []instance{conf, checkout, line, program, parent, sibling}
	for _, row := range []struct{ applied, named []instance }{
		{all, []instance{checkout, line}},
		{[]instance{conf, program, parent, sibling}, []instance{program}},
		{[]instance{conf, parent, sibling}, nil},
	} {
		clause := blame(conf.step, row.applied)
		for _, at := range all {
			named := slices.ContainsFunc(row.named, func(n instance) bool { return n.step == at.step })
			if strings.Contains(clause, at.step.Title()) != named {
				t.Errorf("%q names %s: want %v", clause, at.step.Title(), named)
			}
		}
	}
}

package proposal

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tofu"
)

func TestWhichResourcesGoFirst(t *testing.T) {
	graph := tofu.Graph{
		"x.after": {"local.l"}, "local.l": {NodesComponent}, "x.fact": {"module.m.data.conn3x_facts.f"},
		"x.dns": {"x.vm"}, "local_file.f": {"x.vm"}, "conn3x_file.s": {"x.vm"},
	}
	for name, row := range map[string]struct{ changes, first string }{
		"those that need no host":          {"x.vm:create x.dns:update x.old:delete x.same:", "x.vm x.dns x.old"},
		"not those that follow a host":     {"x.after:create x.fact:update x.vm:update", "x.vm"},
		"what a step only reads":           {"x.vm:create conn3x_file.s:update", "x.vm"},
		"a new machine of a step":          {"x.vm:create x.dns:create x.new:create conn3x_file.s:create", "x.new"},
		"a replaced machine of a step":     {"x.vm:replace conn3x_file.s:", ""},
		"a removed step needs its machine": {"x.vm:replace x.dns:update x.new:create conn3x_file.s:delete", "x.new"},
		"a later destroy keeps its order":  {"x.old:delete x.after:replace", ""},
		"a file goes first in any case":    {"x.vm:replace local_file.f:replace conn3x_file.s:delete", "x.vm local_file.f"},
		"create_before_destroy":            {"x.db:replace+ conn3x_file.s:update", ""},
	} {
		p := &Proposal{Plan: &tofu.Planned{}}
		for change := range strings.FieldsSeq(row.changes) {
			c := Change{Kind: Resource}
			c.Component, c.Action, _ = strings.Cut(change, ":")
			c.Action, c.CreatesFirst = strings.CutSuffix(c.Action, "+")
			switch c.Component {
			case "conn3x_file.s":
				c.Kind = Step
				c.Resource = c.Component
				c.Unknown = map[string]any{"ssh": c.Action == "create"}
				c.Before = map[string]any{"on_remove": "delete"}
			case "local_file.f":
				c.After = map[string]any{"filename": "f"}
			}
			p.Changes = append(p.Changes, c)
		}
		p.PutResourcesFirst(graph)
		var first []string
		for _, c := range Where(p.Changes, func(c Change) bool { return c.GoesFirst }) {
			first = append(first, c.Component)
		}
		if got := strings.Join(first, " "); got != row.first || p.WritesFirst() != strings.Contains(got, "local_file") {
			t.Errorf("%s: %q go first, and may write: %t; want %q", name, got, p.WritesFirst(), row.first)
		}
	}
}

func TestOnlyDependentsWaitForAFailedResource(t *testing.T) {
	change := func(component, resource string) Change {
		return Change{Component: component, GoesFirst: component == resource, Change: tofu.Change{Address: resource, Resource: resource}}
	}
	p := &Proposal{Changes: []Change{change("x.bad", "x.bad"), change("x.good", "x.good"), change("circuit.a", "s.a"), change("circuit.b", "s.b")}}
	waits := p.AfterFailedResources(map[string]bool{"x.good": true}, tofu.Graph{"s.a": {"x.bad"}, "s.b": {"x.good"}})
	if len(waits) != 2 || !waits["x.bad"] || !waits["circuit.a"] {
		t.Errorf("these wait: %v", waits)
	}
}

func TestTheTimeOfAPlanIsNoDifference(t *testing.T) {
	approved := planOf(t, Resource, `update {} {"at":"2026-01-01T10:00:00Z","size":1}`)
	approved.Plan.Texts = []string{"at = plantimestamp()"}
	for size, want := range map[string]int{"1": 0, "2": 1} {
		now := planOf(t, Resource, `update {} {"at":"2026-01-01T10:00:07Z","size":`+size+`}`)
		if d := approved.Check(now, Due{}); len(d.All()) != want {
			t.Errorf("size %s: %+v", size, d)
		}
	}
}

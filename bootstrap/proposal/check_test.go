package proposal

import (
	"encoding/json"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// planOf returns a proposal with one change of a kind: ACTIONS BEFORE AFTER [UNKNOWN], or with none for "".
func planOf(t *testing.T, kind Kind, change string) *Proposal {
	t.Helper()
	p := &Proposal{Plan: &tofu.Planned{}}
	if change == "" {
		return p
	}
	fields, c := strings.Fields(change+" {}"), tofu.Change{Address: "x"}
	for i, to := range []any{&c.Before, &c.After, &c.UnknownParts} {
		if err := json.Unmarshal([]byte(fields[i+1]), to); err != nil {
			t.Fatal(err)
		}
	}
	switch c.Action = fields[0]; c.Action {
	case "no-op":
		c.Action = ""
	case "requested":
		c.Action, c.Reason = "replace", "requested"
	case "delete,create", "create,delete":
		c.Action, c.CreatesFirst = "replace", c.Action == "create,delete"
	}
	p.Changes = []Change{{Kind: kind, Change: c}}
	return p
}

func TestPlanAgainstTheApprovedOne(t *testing.T) {
	const update, partly = `update {"v":4} {"v":5}`, `create null {"m":{"a":1},"l":["k",null]} {"m":{"b":true},"l":[false,true]}`
	for name, row := range map[string]struct {
		reviewed, now string
		beyond, omits bool
	}{
		"the same":                  {update, update, false, false},
		"from another value":        {update, `update {"v":6} {"v":5}`, true, false},
		"to another value":          {update, `update {"v":4} {"v":6}`, true, false},
		"to an unknown value":       {update, `update {"v":4} {} {"v":true}`, true, false},
		"replaced instead":          {update, `delete,create {"v":4} {"v":5}`, true, false},
		"only updated":              {`delete,create {"v":4} {} {"v":true}`, update, false, false},
		"destroyed first":           {`create,delete {"v":4} {"v":5}`, `delete,create {"v":4} {"v":5}`, true, false},
		"was unchanged":             {`no-op {"v":4} {"v":4}`, `delete {"v":4} null`, true, false},
		"was not in the plan":       {``, update, true, false},
		"parts became known":        {partly, `create null {"m":{"a":1,"b":2},"l":["a","k"]}`, false, false},
		"a known key differs":       {partly, `create null {"m":{"a":9,"b":2},"l":["a","k"]}`, true, false},
		"one more key":              {partly, `create null {"m":{"a":1,"b":2,"c":3},"l":["a","k"]}`, true, false},
		"a known element differs":   {partly, `create null {"m":{"a":1,"b":2},"l":["a","b"]}`, true, false},
		"one more element":          {partly, `create null {"m":{"a":1,"b":2},"l":["a","b","k"]}`, true, false},
		"done by somebody else":     {update, `no-op {"v":5} {"v":5}`, false, false},
		"destroyed by someone else": {`delete {"v":4} null`, ``, false, false},
		"left as it is":             {update, `no-op {"v":4} {"v":4}`, false, true},
		"not replaced":              {`requested {"id":1} {} {"id":true}`, `no-op {"id":1} {"id":1}`, false, true},
		"only updated after all":    {`requested {"v":4} {} {"v":true}`, update, false, true},
		"unknown, and as before":    {`update {"v":4} {} {"v":true}`, `no-op {"v":4} {"v":4}`, false, false},
		"not created":               {partly, ``, false, true},
	} {
		approved := planOf(t, Resource, row.reviewed)
		d := approved.Check(planOf(t, Resource, row.now), Due{Changes: approved.Changes})
		if beyond, omits := len(d.Changed) > 0, len(d.Omitted) > 0; beyond != row.beyond || omits != row.omits {
			t.Errorf("%s: %+v, want changed %v and omitted %v", name, d, row.beyond, row.omits)
		}
	}
}

func TestStepWithAnotherLoginMayBecomeNew(t *testing.T) {
	for name, row := range map[string]struct {
		shown   string
		unknown map[string]any
		beyond  bool
	}{
		"an unknown login": {`update {"ssh":1,"v":1} {"v":1}`, map[string]any{"ssh": true, "revision": true}, false},
		"another login":    {`update {"ssh":1,"v":1} {"ssh":2,"v":1}`, map[string]any{"revision": true}, false},
		"only recorded":    {`update {"ssh":1,"v":1} {"ssh":2,"v":1}`, nil, true},
		"the same login":   {`update {"ssh":2,"v":0} {"ssh":2,"v":1}`, map[string]any{"revision": true}, true},
		"another argument": {`update {"ssh":1,"v":0} {"ssh":2,"v":0}`, map[string]any{"revision": true}, true},
	} {
		approved := planOf(t, Step, row.shown)
		approved.Changes[0].Unknown = row.unknown
		approved.Changes[0].UnknownParts = row.unknown
		d := approved.Check(planOf(t, Step, `create null {"ssh":2,"v":1}`), Due{Changes: approved.Changes})
		if beyond := len(d.All()) > 0; beyond != row.beyond {
			t.Errorf("%s: %+v, want a difference: %v", name, d, row.beyond)
		}
	}
}

func TestOnlyWhatAwaitsAMachineMayDiffer(t *testing.T) {
	const unchanged, updated, replaced = `no-op {"v":4} {"v":4}`, `update {"v":4} {"v":5}`, `delete,create {"v":4} {"v":5}`
	edit := func(p *Proposal) { p.Plan.Files["motd"] = "2" }
	for name, row := range map[string]struct {
		kind    Kind
		now     string
		change  func(approved, now *Proposal, due *Due)
		differs bool
	}{
		"a system":                  {System, replaced, func(_, _ *Proposal, _ *Due) {}, false},
		"a system with other files": {System, replaced, func(_, now *Proposal, _ *Due) { now.Sources = Sources{"a.nix": "2"} }, true},
		"the same system, other files": {System, replaced, func(p, now *Proposal, _ *Due) {
			now.Sources = Sources{"notes": "2"}
			p.Changes[0].Host = "db"
			p.Plan.Systems = map[string]string{"db": "a.drv"}
			now.Plan.Systems = p.Plan.Systems
		}, false},
		"a node that leaves":         {System, `delete {"v":4} null`, func(_, _ *Proposal, _ *Due) {}, true},
		"a step":                     {Step, updated, func(_, _ *Proposal, _ *Due) {}, false},
		"a step with another file":   {Step, updated, func(_, now *Proposal, _ *Due) { edit(now) }, true},
		"the file of the machines":   {Step, updated, func(p, now *Proposal, _ *Due) { p.machinesFile = "motd"; edit(now) }, false},
		"a step that awaits none":    {Step, updated, func(p, _ *Proposal, _ *Due) { p.Changes[0].Awaits = nil }, true},
		"a step with a written file": {Step, updated, func(p, _ *Proposal, due *Due) { p.Changes[0].Awaits = nil; due.FollowsFiles = true }, false},
		"before the machines":        {Step, updated, func(_, _ *Proposal, due *Due) { due.AfterMachines = false }, true},
		"a record":                   {Resource, updated, func(_, _ *Proposal, _ *Due) {}, false},
		"a record that is destroyed": {Resource, replaced, func(_, _ *Proposal, _ *Due) {}, true},
		"a record that was applied":  {Resource, updated, func(_, _ *Proposal, due *Due) { due.Applied = map[string]bool{"x": true} }, true},
	} {
		approved, now, due := planOf(t, row.kind, unchanged), planOf(t, row.kind, row.now), Due{AfterMachines: true}
		approved.Changes[0].Awaits = []string{"db"}
		approved.Plan.Files, now.Plan.Files = map[string]string{"motd": "1"}, map[string]string{"motd": "1"}
		row.change(approved, now, &due)
		if d := approved.Check(now, due); (len(d.All()) > 0) != row.differs {
			t.Errorf("%s: %+v, want a difference: %t", name, d, row.differs)
		}
	}
}

func TestFileOfTheGraphIsNotAnEdit(t *testing.T) {
	for _, row := range []struct {
		change, command, file string
		isEdit                bool
	}{
		{`create null {"filename":"./inventory"}`, "", "infra/inventory", false},
		{`create null {"filename":"../hosts/ips.nix"}`, "", "hosts/ips.nix", false},
		{`create null {"filename":"/home/ann/fleet/hosts/ips.nix"}`, "", "hosts/ips.nix", false},
		{`delete {"filename":"web.json"} null`, "", "infra/web.json", false},
		{`create null {"filename":"../a/default.nix"}`, "", "b/default.nix", true},
		{`no-op {"filename":"inventory"} {"filename":"inventory"}`, "", "infra/inventory", true},
		{`create null {}`, `echo ${self.id} >inventory`, "infra/inventory", false},
		{`create null {}`, `echo ${self.id} >inventory`, "hosts/web.nix", true},
		{`create null {}`, `scan >${path.module}/../keys/${each.key}.pub`, "keys/web.pub", false},
	} {
		p := planOf(t, Resource, row.change)
		text := "resource \"a\" \"b\" {\nprovisioner \"local-exec\" { command = \"" + row.command + "\" }\n}\n"
		p.Changes[0].Resource = "a.b"
		p.Plan.Commands = (&language.File{Text: []byte(text)}).LocalCommands()
		if edited := p.editedSources(&Proposal{Sources: Sources{row.file: "new"}}); len(edited) > 0 != row.isEdit {
			t.Errorf("%+v: the edited files are %q", row, edited)
		}
	}
}

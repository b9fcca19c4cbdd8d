package proposal

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// destroying returns a plan that destroys some resources, each given as ADDRESS=ID.
func destroying(resources ...string) *tofu.Planned {
	plan := &tofu.Planned{}
	for _, r := range resources {
		address, id, _ := strings.Cut(r, "=")
		plan.Others = append(plan.Others, tofu.Change{Address: address, Action: "delete", Before: map[string]any{"id": id}})
	}
	return plan
}

// needsOf returns the needs of a plan in a checkout without the setting "machines".
func needsOf(scope fleet.Scope, plan *tofu.Planned) []consent.Need {
	return New(scope, plan, nil, nil).NeedsOfGraph(machines.Known{Setup: &tfhosts.Setup{}, Notes: &workdir.Machines{}})
}

func TestAnswerCoversWhatWasShown(t *testing.T) {
	destroy := func(resources ...string) consent.Need { return needsOf(fleet.Scope{}, destroying(resources...))[0] }
	undo := consent.Need{Kind: consent.StaleCheckout, Host: "web", Why: "commit 1"}
	agreed := consent.Agreed{destroy("a=1", "b=2"), undo}
	for name, row := range map[string]struct {
		need      consent.Need
		isCovered bool
	}{
		"the same resources":          {destroy("a=1", "b=2"), true},
		"one of them":                 {destroy("b=2"), true},
		"one more":                    {destroy("a=1", "b=2", "c=3"), false},
		"a new object at the address": {destroy("a=1", "b=9"), false},
		"the same commit":             {undo, true},
		"another commit":              {consent.Need{Kind: consent.StaleCheckout, Host: "web", Why: "commit 2"}, false},
		"another host":                {consent.Need{Kind: consent.StaleCheckout, Host: "db", Why: "commit 1"}, false},
		"another kind":                {consent.Need{Kind: consent.Rename, Host: "web", Why: "commit 1"}, false},
	} {
		if got := len(agreed.Missing([]consent.Need{row.need})) == 0; got != row.isCovered {
			t.Errorf("%s is covered: %t, want %t", name, got, row.isCovered)
		}
	}
}

func TestStateDecidesWhatIsAMachine(t *testing.T) {
	inOutput := func(p *tofu.Planned) { p.Machines.Before = map[string]any{"web": map[string]any{"id": "1"}} }
	deployed := tfhosts.Node{SSHOpts: tfhosts.EncodeOptions([]string{"HostKeyAlias=1"})}
	for name, row := range map[string]struct {
		scope  fleet.Scope
		stored func(*tofu.Planned)
		want   string
	}{
		"not a machine":    {fleet.Scope{}, func(*tofu.Planned) {}, "destroy"},
		"in the output":    {fleet.Scope{}, inOutput, "destroy-machine:web"},
		"with -target":     {fleet.Scope{Targets: []string{"vm"}}, inOutput, "destroy-machine:web"},
		"with -replace":    {fleet.Scope{Replace: []string{"vm"}}, inOutput, ""},
		"the verb destroy": {fleet.Scope{Destroy: true}, inOutput, "destroy"},
		"never completed":  {fleet.Scope{}, func(p *tofu.Planned) { inOutput(p); p.Others[0].Reason = "tainted" }, "destroy"},
		"of a node that leaves": {fleet.Scope{}, func(p *tofu.Planned) {
			p.Nodes = []tofu.NodeChange{{Name: "web", Leaves: true, Before: deployed}}
		}, "destroy-machine:web"},
		"of a node that had a fixed address": {fleet.Scope{}, func(p *tofu.Planned) {
			p.Nodes = []tofu.NodeChange{{Name: "web", Deploys: true, Before: deployed}}
		}, "destroy-machine:web"},
	} {
		plan := destroying("vm=1")
		row.stored(plan)
		if got := (consent.Allowed{}).With(needsOf(row.scope, plan)).String(); got != row.want {
			t.Errorf("%s needs %q, want %q", name, got, row.want)
		}
	}
}

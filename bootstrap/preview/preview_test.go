package preview

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner/system"
)

// prebuilt is a Nix for which each identity is the directory of its system.
type prebuilt struct{ systems.Nix }

func (prebuilt) Build(_ context.Context, identities []string) (map[string]nix.BuildResult, error) {
	return map[string]nix.BuildResult{identities[0]: {Out: identities[0]}}, nil
}

func TestWarnOfInhibitors(t *testing.T) {
	const before, after = `{"dbus": "dbus"}`, `{"dbus": "broker"}`
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, system.InhibitorsFile), []byte(after), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, row := range map[string]struct {
		running, reboot string
		settings        tfhosts.NodeSettings
		warns           bool
	}{
		"a switch":                        {running: before, warns: true},
		"no change":                       {running: after},
		"an allowed reboot":               {running: before, reboot: "if needed"},
		"the local machine never reboots": {running: before, reboot: "if needed", settings: tfhosts.NodeSettings{Local: true}, warns: true},
		"the goal boot":                   {running: before, settings: tfhosts.NodeSettings{Goal: system.Boot}},
		"on_inhibitor":                    {running: before, settings: tfhosts.NodeSettings{OnInhibitor: system.Boot}},
	} {
		node := nodes.Node{Settings: row.settings}
		node.ConfigIdentity = dir
		warned := false
		v := View{Nodes: nodes.Set{"a": node}, Systems: systems.New(prebuilt{}, nil), Events: func(tfhosts.Event) { warned = true }}
		if err := v.Systems.Build(t.Context(), v.Nodes, 0); err != nil {
			t.Fatal(err)
		}
		var d decide.Decision
		d.Inhibitors = row.running
		d.Reboot = row.reboot
		p := &proposal.Proposal{Plan: &tofu.Planned{}, Decisions: map[string]decide.Decision{"a": d}}
		p.Plan.Nodes = []tofu.NodeChange{{Name: "a", Deploys: true}}
		v.WarnOfInhibitors(p)
		if warned != row.warns {
			t.Errorf("%s: warned = %t", name, warned)
		}
	}
}

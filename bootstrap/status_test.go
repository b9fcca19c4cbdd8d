package bootstrap

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// TestWantedSystems: the system of an identity comes from the last verdict, otherwise from Nix.
// After a failed deploy, it is unknown.
func TestWantedSystems(t *testing.T) {
	dir := t.TempDir()
	record := &workdir.Record{Version: 1, Nodes: map[string]workdir.NodeRecord{
		"a": {Identity: "/nix/store/one.drv", Built: "/nix/store/one", Verdict: tfhosts.Verdict{Status: tfhosts.Deployed}},
		"b": {Identity: "/nix/store/old.drv", Built: "/nix/store/old", Verdict: tfhosts.Verdict{Status: tfhosts.Degraded}},
	}}
	cfg := &Config{
		Setup: &tfhosts.Setup{Backend: tfhosts.HTTPBackend{Address: "http://h/s"}}, StateDir: dir,
		Hosts: &modelHosts{outputs: func(ids []string) map[string]string {
			if ids[0] == "/nix/store/known.drv" {
				return map[string]string{ids[0]: "/nix/store/known"}
			}
			return nil
		}},
	}
	path := workdir.Path(dir, "http://h/s")
	if err := errors.Join(workdir.MakePrivate(path), record.Write(path, nil)); err != nil {
		t.Fatal(err)
	}
	instance := func(name, identity, status string) string {
		return fmt.Sprintf(`{"index_key":%q,"status":%q,"attributes":{"triggers_replace":{"value":["conf","h",%q,"",""]}}}`, name, status, identity)
	}
	stateOf := func(instances ...string) string {
		return `{"resources":[{"type":"terraform_data","name":"nixos","instances":[` + strings.Join(instances, ",") + `]}]}`
	}
	known := instance("c", "/nix/store/known.drv", "")
	for _, c := range []struct {
		name  string
		state string
		err   error
		fails bool
		want  map[string]string // system by node
	}{
		{"verdict, then Nix", stateOf(instance("a", "/nix/store/one.drv", ""), known), nil, false, map[string]string{"a": "/nix/store/one", "c": "/nix/store/known"}},
		{"a store path", stateOf(instance("a", "/nix/store/path", ""), known), nil, false, map[string]string{"a": "/nix/store/path", "c": "/nix/store/known"}},
		{"a tainted node", stateOf(instance("a", "/nix/store/one.drv", ""), instance("b", "/nix/store/two.drv", "tainted")), nil, false, map[string]string{"a": "/nix/store/one", "b": ""}},
		{"a derivation that is not here", stateOf(instance("a", "/nix/store/away.drv", ""), known), nil, false, map[string]string{"a": "", "c": "/nix/store/known"}},
		{"no backend: the verdicts do not count", "", errors.New("away"), true, map[string]string{"a": "", "b": "", "c": ""}},
	} {
		nodes, err := cfg.wanted(t.Context(), []string{"a", "b", "c"}, []byte(c.state), c.err)
		got := map[string]string{}
		for name, n := range nodes {
			got[name] = n.system
		}
		if diff := cmp.Diff(c.want, got); diff != "" || err != nil != c.fails {
			t.Errorf("%s: %v (-want +got):\n%s", c.name, err, diff)
		}
	}
}

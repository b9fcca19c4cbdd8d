package state

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const (
	usualAddress = "https://states.test/state/prod/fleet"
	otherAddress = "https://states.test/state/prod/feet"
)

// fleetState returns a state with these nodes and their hosts.
func fleetState(t *testing.T, lineage string, hosts map[string]string) []byte {
	t.Helper()
	instances := []any{}
	for _, name := range tfhosts.SortedNames(hosts) {
		instances = append(instances, map[string]any{
			"index_key":  name,
			"attributes": map[string]any{"triggers_replace": map[string]any{"value": []string{"./x.nix", hosts[name], "id", "", "[]"}}},
		})
	}
	resources := []any{}
	if len(hosts) > 0 {
		resources = append(resources, map[string]any{"mode": "managed", "type": "terraform_data", "name": "nixos", "instances": instances})
	}
	b, err := json.Marshal(map[string]any{"version": 4, "serial": 3, "lineage": lineage, "resources": resources})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// usedBefore describes what this machine knows about an address that it has used.
type usedBefore struct {
	address, lineage, run string
	mode                  Mode
	hosts                 map[string]string
	encrypted             bool
}

func (u usedBefore) write(t *testing.T, stateDir string) {
	t.Helper()
	dir := workdir.Path(stateDir, u.address)
	if err := os.MkdirAll(filepath.Join(dir, "journal"), 0o700); err != nil {
		t.Fatal(err)
	}
	state := fleetState(t, u.lineage, u.hosts)
	ref, err := api.ParseMeta(state)
	if err != nil {
		t.Fatal(err)
	}
	project := Project{Resources: map[string]resource{}}
	if u.encrypted {
		state, ref.Resources, ref.Encrypted = fmt.Appendf(nil, `{"serial":3,"lineage":%q,"encrypted_data":"x"}`, u.lineage), 0, true
		for name, host := range u.hosts {
			project.Resources[name] = resource{Name: tfhosts.NodeAddress(name), Machine: Machine(tfhosts.Node{Host: host})}
		}
	}
	l := Ledger{Version: 1, Address: u.address, Mode: u.mode, State: ref, Run: &RunRef{}, Project: project}
	l.Run.RunID = u.run
	path := filepath.Join(dir, "journal", fmt.Sprintf("20260101T000000.000000000Z_seen_%010d.tfstate", ref.Serial))
	if u.mode == ModeBootstrapping {
		path, l.State = localPath(dir), api.Meta{}
	}
	text, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	for path, b := range map[string][]byte{path: state, ledgerPath(dir): text} {
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// A run at an address is refused if this machine knows the nodes from another address,
// unless the state was moved.
func TestWhichAddressIsRefused(t *testing.T) {
	prod := map[string]string{"prod.a": "a.test", "prod.b": "b.test"}
	usual := usedBefore{address: usualAddress, lineage: "usual", run: "20260102", mode: ModeRemote, hosts: prod}
	with := func(change func(*usedBefore)) usedBefore {
		u := usual
		change(&u)
		return u
	}
	for _, row := range []struct {
		name string
		used []usedBefore
		// own describes what this machine knows about the address of the run. nil means nothing.
		own *usedBefore
		// lineage and hosts describe the state at that address. There is none without a lineage.
		lineage string
		here    map[string]string
		options string
		refused bool
		warned  bool
	}{
		{name: "a first run", used: nil},
		{name: "mistyped", used: []usedBefore{usual}, refused: true},
		{name: "mistyped, and the usual state is encrypted", used: []usedBefore{with(func(u *usedBefore) { u.encrypted = true })}, refused: true},
		{name: "mistyped, and the first bootstrap was interrupted", used: []usedBefore{with(func(u *usedBefore) { u.mode = ModeBootstrapping })}, refused: true},
		{name: "the address of another fleet", used: []usedBefore{usual}, lineage: "other", here: map[string]string{"web": "w.test"}, refused: true},
		{
			name: "the address of another fleet of this machine", used: []usedBefore{usual},
			own:     &usedBefore{lineage: "other", run: "20260103", hosts: map[string]string{"web": "w.test"}},
			lineage: "other", here: map[string]string{"web": "w.test"}, refused: true,
		},
		{
			name: "the address of the test environment", used: []usedBefore{usual},
			lineage: "other", here: map[string]string{"prod.a": "a.staging.test", "prod.b": "b.staging.test"}, refused: true,
		},
		{name: "a copy for a test environment", used: []usedBefore{with(func(u *usedBefore) { u.hosts = map[string]string{"prod.a": "a.real.test", "prod.b": "b.real.test"} })}},
		{name: "the same, behind another port", used: []usedBefore{usual}, options: `["Port=2222"]`},
		{name: "all nodes were renamed", used: []usedBefore{with(func(u *usedBefore) { u.hosts = map[string]string{"old.a": "a.test", "old.b": "b.test"} })}},
		{name: "one of two nodes was renamed", used: []usedBefore{with(func(u *usedBefore) { u.hosts = map[string]string{"old.a": "a.test", "prod.b": "b.test"} })}, refused: true},
		{name: "the fleet was destroyed", used: []usedBefore{with(func(u *usedBefore) { u.hosts = nil })}},
		{name: "the server has another name", used: []usedBefore{usual}, lineage: "usual", here: prod},
		{name: "the same, and a node is new", used: []usedBefore{usual}, lineage: "usual", here: map[string]string{"prod.a": "a.test"}},
		{name: "pushed to the new address, which gives it another lineage", used: []usedBefore{usual}, lineage: "pushed", here: prod},
		{
			name: "moved here, and destroyed here", used: []usedBefore{usual},
			own: &usedBefore{lineage: "pushed", run: "20260103"}, lineage: "pushed", here: map[string]string{},
		},
		{
			name: "the address of a fleet that was destroyed before", used: []usedBefore{usual},
			own: &usedBefore{lineage: "before", run: "20260101"}, lineage: "before", here: map[string]string{}, refused: true,
		},
		{
			name: "a node was moved from one setup to another", used: []usedBefore{with(func(u *usedBefore) { u.hosts = map[string]string{"prod.b": "b.test", "web": "w.test"} })},
			own: &usedBefore{lineage: "here", run: "20260101"}, lineage: "here", here: map[string]string{"prod.a": "a.test"}, warned: true,
		},
	} {
		t.Run(row.name, func(t *testing.T) {
			dir := t.TempDir()
			for _, u := range row.used {
				u.write(t, dir)
			}
			if row.own != nil {
				row.own.address, row.own.mode = otherAddress, ModeRemote
				row.own.write(t, dir)
			}
			verb, _ := tfhosts.LookupVerb("apply")
			warned := false
			setup := &tfhosts.Setup{Backend: tfhosts.HTTPBackend{Address: otherAddress}, Nodes: map[string]tfhosts.SetupNode{}}
			for name, host := range prod {
				setup.Nodes[name] = tfhosts.SetupNode{Node: tfhosts.Node{Host: host, SSHOpts: row.options}}
			}
			cfg := Config{
				Setup: setup, Nodes: entries(setup), Verb: verb, StateDir: dir, Events: func(e tfhosts.Event) { warned = warned || e.Kind == tfhosts.EventWarning },
			}
			known, err := openLedger(workdir.Path(dir, otherAddress), otherAddress, nil)
			if err != nil {
				t.Fatal(err)
			}
			backend := &server{}
			if row.lineage != "" {
				backend.body = fleetState(t, row.lineage, row.here)
			}
			sit := situation{ledger: &known.Ledger}.withBackend(backend, setup.Nodes)
			d, err := cfg.checkAddress(sit, decide(sit))
			if err != nil {
				t.Fatal(err)
			}
			if refused := d.lost != ""; refused != row.refused || warned != row.warned {
				t.Errorf("refused: %v (%s), warned: %v; want %v and %v", refused, d.lost, warned, row.refused, row.warned)
			}
			if row.refused && (!strings.Contains(d.lost, usualAddress) || !strings.Contains(d.lost, otherAddress)) {
				t.Errorf("the refusal does not name both addresses: %s", d.lost)
			}
		})
	}
}

package state

import (
	"encoding/json"
	"testing"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// fleetState returns a state with these nodes and their hosts.
func fleetState(t *testing.T, hosts map[string]string) []byte {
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
	b, err := json.Marshal(map[string]any{"version": 4, "serial": 3, "lineage": "l", "resources": resources})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestCoverage(t *testing.T) {
	ours := map[string]tfhosts.Node{"a": {Host: "a.test"}, "b": {Host: "b.test"}}
	for _, row := range []struct {
		name  string
		state []byte
		local *api.Meta
		want  Coverage
	}{
		{name: "no state", want: IsNew},
		{name: "an interrupted bootstrap", local: &api.Meta{Lineage: "l"}, want: HasHosts},
		{name: "a node is new", state: fleetState(t, map[string]string{"a": "a.test"}), want: HasHosts},
		{name: "destroyed", state: fleetState(t, nil), want: HasHosts},
		{name: "encrypted", state: []byte(`{"serial":3,"lineage":"l","encrypted_data":"x"}`), want: HasHosts},
		{name: "another fleet", state: fleetState(t, map[string]string{"web": "w.test"}), want: LacksNodes},
		{name: "the test environment", state: fleetState(t, map[string]string{"a": "a.staging.test", "b": "b.staging.test"}), want: LacksNodes},
	} {
		sit := situation{ledger: &Ledger{}, local: row.local}.withBackend(&server{body: row.state}, nil)
		if got := sit.coverageOf(ours); got != row.want {
			t.Errorf("%s: %d, want %d", row.name, got, row.want)
		}
	}
}

package bootstrap

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestForgetFindsTheInstancesOfAHost(t *testing.T) {
	all := []provider.StoredInstance{
		{Address: "step", Key: "web1", Host: "a"},
		{Address: "item", Key: "web1/git", Host: "a"},
		{Address: "facts", Host: "a", IsData: true},
		{Address: "alias", Key: "other", Host: "a"},
		{Address: "longer", Key: "web10", Host: "a:2222"},
		{Address: "first", Key: "db", Host: "b"},
		{Address: "second", Key: "db", Host: "c"},
		{Address: "inner", Key: "inner", Host: "c", Jumps: "bastion"},
		{Address: "node", Key: "prod.app", Host: "n", IsNode: true},
		{Address: "on-node", Key: "app", Host: "n", Jumps: "bastion"},
	}
	for name, want := range map[string]string{
		"web1": "step item facts", "a": "step item facts alias", "a:2222": "longer", "b": "first", "inner": "inner",
		"prod.app": "node on-node", "app": "on-node", "n": "node on-node",
		"db": "", "c": "", "web": "",
	} {
		found, err := instancesOn(name, all)
		var got []string
		for _, i := range found {
			got = append(got, i.Address)
		}
		if strings.Join(got, " ") != want || (tfhosts.ExitCodeOf(err) == tfhosts.ExitUsage) != (want == "") {
			t.Errorf("%s: %q, %v; want %q", name, got, err, want)
		}
	}
}

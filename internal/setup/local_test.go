package setup_test

import (
	"fmt"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestLocalNode(t *testing.T) {
	t.Parallel()
	const other = `, "staging.desk": {"nixos_conf": "y.nix", "local": true}`
	for _, c := range []struct {
		name, entry, more, here string
		isHere, mayBeOff        bool
		problem                 string
	}{
		{name: "desk", entry: `"local": true`, here: "desk", isHere: true},
		{name: "prod.desk", entry: `"local": true`, here: "Desk.example.org", isHere: true},
		{name: "desk", entry: `"local": true, "host": "192.0.2.1"`, here: "desk", isHere: true},
		{name: "desk", entry: `"local": true, "host": "192.0.2.1"`, here: "laptop"},
		{name: "desk", entry: `"local": true`, here: "laptop", mayBeOff: true},
		{name: "desk", entry: `"local": true`, mayBeOff: true},
		{name: "desk", entry: `"host": "192.0.2.1"`, here: "desk"},
		{name: "desk", entry: `"local": false`, here: "desk", problem: "host"},
		{name: "prod.desk", entry: `"local": true`, more: other, here: "desk", problem: "local"},
	} {
		text := fmt.Sprintf(`{"version": 1, "nodes": {%q: {"nixos_conf": "x.nix", %s}%s}}`, c.name, c.entry, c.more)
		s, err := setup.Load(t.Context(), setup.Options{Path: "tf-hosts.json", Text: []byte(text), Here: c.here})
		if err != nil || c.problem != "" {
			if err == nil || c.problem == "" || !strings.Contains(err.Error(), c.problem) {
				t.Errorf("%+v: %v", c, err)
			}
			continue
		}
		if (s.LocalNode() == c.name) != c.isHere || s.MayBeOff(c.name, nil) != c.mayBeOff || s.MayBeOff(c.name, []string{c.name}) {
			t.Errorf("%+v: the local node is %q, and MayBeOff = %t", c, s.LocalNode(), s.MayBeOff(c.name, nil))
		}
		if host := s.Nodes[c.name].Host; tfhosts.IsNoAddress(host) == strings.Contains(c.entry, "host") { // the same on every machine
			t.Errorf("%+v: the host is %q", c, host)
		}
	}
}

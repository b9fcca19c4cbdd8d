package runner

import (
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/nix"
)

func TestHostChoosesOnlyAmongItsClosure(t *testing.T) {
	a, b := nix.Path{Path: "/nix/store/a", NarSize: 1}, nix.Path{Path: "/nix/store/b", NarSize: 2}
	for _, row := range []struct {
		asked  string
		chosen []nix.Path
		others string
	}{
		{"", nil, ""},
		{"/nix/store/b /nix/store/a", []nix.Path{b, a}, ""},
		{"/nix/store/a /nix/store/a", []nix.Path{a}, ""},
		{"/nix/store/other /nix/store/a", []nix.Path{a}, "/nix/store/other"},
		{"--store .#other /nix/store/a/../other", nil, "--store .#other /nix/store/a/../other"},
	} {
		chosen, others := choose([]nix.Path{a, b}, strings.Fields(row.asked))
		if !slices.Equal(chosen, row.chosen) || strings.Join(others, " ") != row.others {
			t.Errorf("asked for %q: chose %v and left %q, want %v and %q", row.asked, chosen, others, row.chosen, row.others)
		}
	}
}

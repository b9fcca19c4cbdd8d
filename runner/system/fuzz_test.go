package system

import (
	"encoding/json"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/runner/host"
)

var somePath = "/nix/store/" + strings.Repeat("a", 32) + "-system"

func FuzzParseState(f *testing.F) {
	for _, line := range []string{
		"running " + somePath + "\nunits yes\nboot_id b\nuptime 1\nunit a\ngeneration system-1-link\nfree 1",
		"running --store", "booted /etc", "profile " + somePath + "/../other", "unwrapped .#other",
		"since 999999999999999", // JSON has no such year, so status --json would fail for all nodes
	} {
		f.Add(line + "\nend yes\n")
	}
	f.Fuzz(func(t *testing.T, answer string) {
		s, err := parseState(host.Answer(answer))
		if err != nil {
			return
		}
		for _, path := range []string{s.Running, s.Booted, s.Profile, s.Unwrapped} {
			if path != "" && !nix.IsStorePath(path) {
				t.Errorf("%q counts as a system", path)
			}
		}
		if _, err := json.Marshal(s); err != nil {
			t.Error(err)
		}
		s.RebootFor()
	})
}

func FuzzParseClosures(f *testing.F) {
	for _, lines := range []string{"path " + somePath + "\nsize 1", "path --store\nsize 1", "path " + somePath + "\nsize -1", "size 1", "system .#other"} {
		f.Add("system " + somePath + "\n" + lines + "\nend yes\n")
	}
	f.Fuzz(func(t *testing.T, answer string) {
		closures, _ := parseClosures(host.Answer(answer))
		for _, c := range closures {
			for _, p := range append(c.Paths, nix.Path{Path: c.System}) {
				if !nix.IsStorePath(p.Path) || p.NarSize < 0 {
					t.Errorf("%+v counts as a part of a closure", p)
				}
			}
			nix.Diff(closures[0].Paths, c.Paths)
		}
	})
}

package nix

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestEdits(t *testing.T) {
	t.Parallel()
	a := DefaultStore + "/" + strings.Repeat("a", 32) + "-"
	b := DefaultStore + "/" + strings.Repeat("b", 32) + "-"
	for name, c := range map[string]struct {
		before, after Texts
		want          []string
	}{
		"a port": {
			Texts{a + "firewall-start/bin/firewall-start": "open 22\n"},
			Texts{b + "firewall-start/bin/firewall-start": "open 22\n\nopen 5432\n"},
			[]string{"firewall-start", "+ open 5432"},
		},
		"a mass rebuild with new versions": {
			Texts{a + "unit-a.service/a.service": "PATH=" + a + "coreutils-9.7/bin:" + a + "sed-4.9/bin"},
			Texts{b + "unit-a.service/a.service": "PATH=" + b + "coreutils-9.8/bin:" + b + "sed-4.9/bin"},
			nil,
		},
		"another package": {
			Texts{a + "etc-shell": a + "bash-5.3/bin/sh"},
			Texts{b + "etc-shell": b + "dash-0.5/bin/sh"},
			[]string{"shell", "- …-bash/bin/sh", "+ …-dash/bin/sh"},
		},
		"JSON in one line": {Texts{a + "users.json": `["root"]`}, Texts{b + "users.json": `["bob","root"]`}, []string{"users.json", `+   "bob",`}},
		"a removed file":   {Texts{a + "nixos-system-a-1/etc/motd": "hello"}, nil, []string{"/etc/motd", "- hello"}},
		"a binary":         {nil, Texts{b + "wrapper": "ELF\x00"}, nil},
	} {
		var got []string
		for _, e := range Edits(c.before, c.after) {
			got = append(append(got, e.File), e.Lines...)
		}
		if diff := cmp.Diff(c.want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}

	shared := Path{Path: a + "etc-hosts"}
	closure := []Path{shared, {Path: b + "nixos-system-a-2"}, {Path: b + "htop-3.5"}, {Path: b + "source", NarSize: 1 << 20}, {Path: b + "unit-script-a-start"}}
	want := []string{b + "nixos-system-a-2/etc", b + "unit-script-a-start"}
	if diff := cmp.Diff(want, OwnFiles(b+"nixos-system-a-2", closure, []Path{shared})); diff != "" {
		t.Errorf("OwnFiles (-want +got):\n%s", diff)
	}
}

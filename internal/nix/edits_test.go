package nix

import (
	"errors"
	"fmt"
	"os"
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
		"JSON in one line": {Texts{a + "users.json": `["root"]`}, Texts{b + "users.json": `["bob","root"]`}, []string{"users.json", `+   "bob"`}},
		"a member of a group": {
			Texts{a + "users.json": `{"groups":[{"members":[],"name":"wheel"}]}`},
			Texts{b + "users.json": `{"groups":[{"members":["bob"],"name":"wheel"}]}`},
			[]string{"users.json", `-     {"members":[],"name":"wheel"}`, `+     {"members":["bob"],"name":"wheel"}`},
		},
		"a new unit": {
			nil,
			Texts{b + "unit-a.service/a.service": "[Unit]", b + "unit-script-a-start/bin/a-start": "true", b + "system-units/(links)": "a.service -> x/a.service"},
			[]string{"a.service", "+ (a new unit)"},
		},
		"a new script of an old unit": {nil, Texts{b + "unit-script-a-pre-start/bin/a-pre-start": "rm"}, []string{"a-pre-start", "+ rm"}},
		"kernel parameters":           {Texts{a + "nixos-system-a-1/kernel-params": ""}, Texts{b + "nixos-system-a-2/kernel-params": "quiet"}, []string{"/kernel-params", "+ quiet"}},
		"a mode":                      {Texts{a + "etc/etc/key.mode": "0400"}, Texts{b + "etc/etc/key.mode": "0444"}, []string{"/etc/key.mode", "- 0400", "+ 0444"}},
		"a removed file":              {Texts{a + "nixos-system-a-1/etc/motd": "hello"}, nil, []string{"/etc/motd", "- hello"}},
		"a binary":                    {nil, Texts{b + "wrapper": "ELF\x00"}, nil},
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
	closure = append(closure, Path{Path: b + "etc", NarSize: 1 << 20}, Path{Path: b + "activate"}, Path{Path: b + "system-path"})
	want := []string{b + "nixos-system-a-2", b + "unit-script-a-start", b + "etc", b + "activate", b + "system-path/bin"}
	if diff := cmp.Diff(want, OwnFiles(b+"nixos-system-a-2", closure, []Path{shared})); diff != "" {
		t.Errorf("OwnFiles (-want +got):\n%s", diff)
	}
}

func TestLinksAndModesAreRead(t *testing.T) {
	dir := t.TempDir()
	if err := errors.Join(os.Symlink("Asia/Tokyo", dir+"/localtime"), os.WriteFile(dir+"/hook", nil, 0o700)); err != nil {
		t.Fatal(err)
	}
	texts, err := ReadTexts([]string{dir})
	if edits := fmt.Sprint(Edits(nil, texts)); err != nil || !strings.Contains(edits, "localtime -> Asia/Tokyo") || !strings.Contains(edits, "executable") {
		t.Errorf("%s, %v", edits, err)
	}
}

func TestNestedJSONStaysSmall(t *testing.T) {
	text := strings.Repeat("[", 9000) + strings.Repeat("]", 9000)
	if size := len(withoutNoise(text)); size > 2*len(text) {
		t.Errorf("%d bytes become %d", len(text), size)
	}
}

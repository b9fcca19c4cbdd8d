package tfhosts

import (
	"errors"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func fleet() map[string]SetupNode {
	return map[string]SetupNode{
		"prod.app1": {Tags: []string{"web", "canary"}}, "prod.app2": {Tags: []string{"web"}},
		"prod.db": {Tags: []string{"data"}}, "test.app1": {Tags: []string{"web-test"}}, "builder": {},
	}
}

func TestSelect(t *testing.T) {
	tests := []struct {
		selectors string // separated by spaces if the flag is repeated
		want      string
	}{
		{"prod.db", "prod.db"},
		{"test.app1 builder", "builder test.app1"},
		{"prod.db,prod.db", "prod.db"},
		{"prod.*", "prod.app1 prod.app2 prod.db"},
		{"*", "builder prod.app1 prod.app2 prod.db test.app1"},
		{"*.app[12]", "prod.app1 prod.app2 test.app1"},
		{"?rod.app?", "prod.app1 prod.app2"},
		{"@web", "prod.app1 prod.app2"},
		{"@web*", "prod.app1 prod.app2 test.app1"},
		{"@*", "prod.app1 prod.app2 prod.db test.app1"},
		{"prod.*,!@canary", "prod.app2 prod.db"},
		{"!@canary prod.*", "prod.app2 prod.db"},
		{"!prod.*", "builder test.app1"},
		{"!prod.*,!builder", "test.app1"},
		{"@web,builder,!prod.app2", "builder prod.app1"},
	}
	for _, tt := range tests {
		got, err := Select(fleet(), strings.Fields(tt.selectors))
		if err != nil {
			t.Errorf("Select(%q): %v", tt.selectors, err)
		}
		if d := cmp.Diff(strings.Fields(tt.want), got); d != "" {
			t.Errorf("Select(%q) (-want +got):\n%s", tt.selectors, d)
		}
	}
}

func TestSelectRefuses(t *testing.T) {
	for selectors, hint := range map[string]string{
		"prod.app3": `"prod.app1"`, "@wep": `"@web"`, "!!builder": `"builder"`, // did you mean …?
		"builder,stage.*": "prod.app1", "web": "prod.app1", "!@nothing": "canary", // lists all
		"!*": "", "builder,!b*": "", "prod.[": "", "builder,": "", "@": "", "!": "", "": "",
	} {
		got, err := Select(fleet(), strings.Fields(selectors))
		var exit *ExitError
		if !errors.As(err, &exit) || exit.Code != ExitUsage || !strings.Contains(exit.Hint.String(), hint) {
			t.Errorf("Select(%q) = %q, %v; want a usage error with the hint %q", selectors, got, err, hint)
		}
	}
}

// FuzzSelect compares Select with its definition, and requires that the order of selectors does not
// matter.
func FuzzSelect(f *testing.F) {
	for _, seed := range []string{"prod.*", "@web,!prod.app2", "!*", "[", "\\", ",", "*.app[^1]", "!@*"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		nodes := fleet()
		got, err := Select(nodes, []string{text})
		if err != nil {
			if ExitCodeOf(err) != ExitUsage || got != nil {
				t.Fatalf("Select(%q) = %q, exit %d", text, got, ExitCodeOf(err))
			}
			return
		}
		if len(got) == 0 || !slices.IsSorted(got) {
			t.Fatalf("Select(%q) = %q", text, got)
		}
		words := strings.Split(text, ",")
		slices.Reverse(words)
		again, err := Select(nodes, words)
		if err != nil || !slices.Equal(again, got) {
			t.Fatalf("Select(%q) = %q, %v; in the other order it was %q", words, again, err, got)
		}
		// By the definition, node by node.
		hit := func(pattern, name string) bool {
			glob, tag := strings.CutPrefix(pattern, "@")
			return slices.ContainsFunc(nodes[name].Tags, func(w string) bool { ok, _ := path.Match(glob, w); return ok && tag }) ||
				func() bool { ok, _ := path.Match(glob, name); return ok && !tag }()
		}
		for _, name := range SortedNames(nodes) {
			in, only := false, true
			out := false
			for _, w := range words {
				w = strings.TrimSpace(w)
				if p, exclude := strings.CutPrefix(w, "!"); exclude {
					out = out || hit(p, name)
				} else {
					only, in = false, in || hit(w, name)
				}
			}
			if want := (in || only) && !out; want != slices.Contains(got, name) {
				t.Fatalf("Select(%q) = %q; %q: want %v", text, got, name, want)
			}
		}
	})
}

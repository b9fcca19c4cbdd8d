package terminal

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestDiff(t *testing.T) {
	type change = tfhosts.PackageChange
	var many []change
	for i := range 30 {
		many = append(many, change{Name: fmt.Sprintf("p%02d", i), New: []string{"1"}, SizeDelta: 1 << 10})
	}
	for name, row := range map[string]struct {
		diff tfhosts.Diff
		want []string
	}{
		"all kinds": {
			tfhosts.Diff{
				Old: "/o", New: "/n", Rebuilt: 3, OldSize: 5 << 20, NewSize: 4 << 20, SizeDelta: -1 << 20,
				Changed: []change{{Name: "lib", Old: []string{"1.0"}, New: []string{"2.0", "3.0"}, SizeDelta: -2048}, {Name: "big", SizeDelta: 9 << 10}},
				Added:   []change{{Name: "etc", SizeDelta: 5}},
				Removed: []change{{Name: "old", Old: []string{"7"}, SizeDelta: -1}},
			},
			[]string{
				"2 changed, 1 added, 1 removed, 3 rebuilt; -1.0 MiB to 4.0 MiB",
				"~ lib: 1.0 → 2.0, 3.0, -2.0 KiB",
				"~ big, +9.0 KiB",
				"+ etc, +5 B",
				"- old: 7, -1 B",
			},
		},
		"a version that comes": {
			tfhosts.Diff{Old: "/o", New: "/n", Changed: []change{{Name: "a", New: []string{"1"}}}},
			[]string{"1 changed, 0 added, 0 removed, 0 rebuilt; +0 B to 0 B", "~ a: none → 1, +0 B"},
		},
		"nothing to compare": {tfhosts.Diff{Unavailable: "it is not built here"}, []string{"cannot list the changed packages: it is not built here"}},
		"the same":           {tfhosts.Diff{Old: "/n", New: "/n"}, []string{"the same system"}},
	} {
		var b bytes.Buffer
		p := NewPrinter(&b)
		p.Event(tfhosts.Event{Kind: tfhosts.EventDiff, Group: "prod", Node: "prod.a", Op: "plan", Message: "o -> n", Diff: &row.diff})
		want := "[prod] tf-hosts: prod.a: o -> n\n"
		for _, line := range row.want {
			want += "[prod] tf-hosts: prod.a:   " + line + "\n"
		}
		if diff := cmp.Diff(want, b.String()); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
	lines := Diff(&tfhosts.Diff{Old: "/o", New: "/n", Added: many})
	if len(lines) != len(many)+1 {
		t.Errorf("a long diff has %d lines:\n%s", len(lines), strings.Join(lines, "\n"))
	}
}

func TestPlanListsVersionsOrWhyItCannot(t *testing.T) {
	lib := tfhosts.PackageChange{Name: "lib", Old: []string{"1.0"}, New: []string{"2.0"}}
	var many []tfhosts.PackageChange
	for i := range 100 {
		many = append(many, tfhosts.PackageChange{Name: fmt.Sprintf("p%02d", i), New: []string{"1"}})
	}
	var b strings.Builder
	err := Tables{Columns: func() int { return 60 }}.Plan(&b, tfhosts.Plan{Nodes: []tfhosts.PlannedNode{
		{Name: "a", Diff: tfhosts.Diff{Old: "/o", New: "/n", Changed: []tfhosts.PackageChange{lib}}},
		{Name: "b", Diff: tfhosts.Diff{Old: "/o", New: "/n", Changed: []tfhosts.PackageChange{lib}, Added: many}},
		{Name: "c", Diff: tfhosts.Diff{New: "/n", Unavailable: "reason-c"}},
		{Name: "d", Diff: tfhosts.Diff{Old: "/o", New: "/n", Unavailable: "reason-d"}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{"1.0 → 2.0   a, b\n", "c: reason-c", "d: reason-d"} {
		if strings.Count(b.String(), text) != 1 {
			t.Errorf("want %q once:\n%s", text, b.String())
		}
	}
	if n := strings.Count(b.String(), "\n"); n > diffShown+10 {
		t.Errorf("the plan has %d lines:\n%s", n, b.String())
	}
}

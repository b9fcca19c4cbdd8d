package terminal

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestObservedTable(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 0, 0, time.Local)
	const one, two = "/nix/store/0123456789abcdefghijklmnopqrstuv-one", "/nix/store/zyxwvutsrqponmlkjihgfedcba987654-two"
	seen := []tfhosts.NodeStatus{
		{
			Observed:  tfhosts.Observed{Node: "a", Running: one, Profile: one, Generation: 7, Default: one, Booted: two, NeedsReboot: true, RebootFor: []string{"kernel"}, Since: at},
			Condition: tfhosts.ConditionRebootPending, Deployed: one,
		},
		{
			Observed:  tfhosts.Observed{Node: "b", Running: two, Profile: one, Generation: 7, Booted: two, FailedUnits: []string{"x.service", "y\x1b.service"}},
			Condition: tfhosts.ConditionDrifted, Deployed: one, Drift: []string{"running", "units"}, Pending: two,
		},
		{
			Observed:  tfhosts.Observed{Node: "c", Status: tfhosts.AuthFailed, Error: "refused", Hint: tfhosts.Say("do this")},
			Condition: tfhosts.ConditionUnreachable,
		},
		{
			Observed:  tfhosts.Observed{Node: "d"},
			Condition: tfhosts.ConditionTainted, Tainted: true, Pending: one, Reason: tfhosts.ReasonTainted,
		},
		{
			Observed:  tfhosts.Observed{Node: "e"},
			Condition: tfhosts.ConditionUnknown, Pending: one,
		},
		{
			Observed:  tfhosts.Observed{Node: "f", Running: one},
			Condition: tfhosts.ConditionPending, Deployed: one, Pending: two,
		},
		{
			Observed:  tfhosts.Observed{Node: "g"},
			Condition: tfhosts.ConditionUnknown,
		},
	}
	var b bytes.Buffer
	if err := (Tables{Verbose: true}).Status(&b, tfhosts.StatusResult{Nodes: seen}); err != nil {
		t.Fatal(err)
	}
	want := `NODE  STATE                           RUNNING        GEN DEFAULT  BOOTED                       SINCE
a     reboot_pending                  01234567…-one  7   same     zyxwvuts…-two, needs reboot: kernel  2026-01-02 03:04
e     unknown; pending                -              -   -        -                            -
f     pending                         01234567…-one  -   -        -                            -
g     unknown                         -              -   -        -                            -
b     drifted; pending                zyxwvuts…-two  -   -        same                         -
c     unreachable                     -              -   -        -                            -
d     tainted                         -              -   -        -                            -
`
	table, _, _ := strings.Cut(b.String(), "\na: needs a reboot for: kernel")
	if diff := cmp.Diff(strings.Fields(want), strings.Fields(table)); diff != "" || strings.Contains(b.String(), "\x1b") {
		t.Errorf("(-want +got):\n%s\n%s", diff, b.String())
	}
	if lines := strings.Split(b.String(), "\n"); strings.Index(lines[0], "RUNNING") != len("b      drifted; pending   ") {
		t.Errorf("the columns are not aligned:\n%s", b.String())
	}
	for _, c := range []struct {
		of   []tfhosts.NodeStatus
		want int
	}{
		{seen, tfhosts.ExitNodesFailed},
		{seen[:2], tfhosts.ExitChanges},
		{seen[3:4], tfhosts.ExitChanges},
		{seen[4:], tfhosts.ExitNodesFailed},
		{seen[5:6], tfhosts.ExitOK},
		{[]tfhosts.NodeStatus{{
			Observed:  tfhosts.Observed{Running: one, OnTrial: true},
			Condition: tfhosts.ConditionOnTrial, Deployed: one,
		}}, tfhosts.ExitChanges},
		{nil, tfhosts.ExitOK},
	} {
		if got := (tfhosts.StatusResult{Nodes: c.of}).Code(); got != c.want {
			t.Errorf("Code of %d nodes = %d, want %d", len(c.of), got, c.want)
		}
	}
	b.Reset()
	if err := tfhosts.WriteJSON(&b, tfhosts.StatusResult{Nodes: seen}, ""); err != nil || !json.Valid(b.Bytes()) || strings.Count(b.String(), "\n") != 1 {
		t.Errorf("as JSON: %v\n%s", err, b.String())
	}
}

func TestNarrowStatusKeepsUnitsAndCommands(t *testing.T) {
	units := []string{"nginx.service", "postgresql.service", "acme-example.org.service"}
	var b strings.Builder
	err := Tables{Columns: func() int { return 40 }, HintFlags: tfhosts.HintFlags{Setup: "a.json"}}.Status(&b, tfhosts.StatusResult{Nodes: []tfhosts.NodeStatus{
		{
			Observed:  tfhosts.Observed{Node: "a", FailedUnits: units},
			Condition: tfhosts.ConditionDrifted, Group: "web", Deployed: "/w", Drift: []string{"default", "profile", "running", "units"},
		},
	}})
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range append(units, "tf-hosts --setup a.json all --group web apply --on a --redeploy a\n") {
		if !strings.Contains(b.String(), text) {
			t.Errorf("no %q in:\n%s", text, b.String())
		}
	}
}

func TestObservedSteps(t *testing.T) {
	seen := tfhosts.StatusResult{Nodes: []tfhosts.NodeStatus{{
		Observed:  tfhosts.Observed{Node: "a"},
		Condition: tfhosts.ConditionPending, New: true,
	}}, Steps: []tfhosts.ObservedStep{
		{Address: `conn3x_file.web__x["deb1/a"]`, Host: "h1", Drift: []string{"mode", "sha256"}, Summary: "/etc/x: content and mode have changed"},
		{Address: "conn3x_file.y\x1b", Host: "h2"},
		{Address: "conn3x_file.z", Host: "h1", Error: "nobody answers"},
		{Address: "conn3x_file.u", Host: "h1", Error: "nobody answers"},
	}}
	var b bytes.Buffer
	if err := (Tables{}).Status(&b, seen); err != nil {
		t.Fatal(err)
	}
	_, got, _ := strings.Cut(b.String(), "HOST")
	want := `   ADDRESS   STEPS   STATE
h2     h2        1       ok
deb1   h1        3       1 drifted; 2 not checked
deb1: /etc/x: content and mode have changed
To see the differences: tf-hosts plan
`
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	var reported []string
	seen.ReportErrors(func(e tfhosts.Event) { reported = append(reported, e.Message) })
	if diff := cmp.Diff([]string{"steps on h1: conn3x_file.z: nobody answers"}, reported); diff != "" {
		t.Errorf("reported (-want +got):\n%s", diff)
	}
	for n, want := range []int{tfhosts.ExitOK, tfhosts.ExitChanges, tfhosts.ExitChanges, tfhosts.ExitNodesFailed} {
		if got := (tfhosts.StatusResult{Steps: seen.Steps[:n]}).Code(); got != want {
			t.Errorf("Code of %d steps = %d, want %d", n, got, want)
		}
	}
	b.Reset()
	if err := (Tables{}).Status(&b, tfhosts.StatusResult{Steps: seen.Steps[:1]}); err != nil || strings.Contains(b.String(), "NODE") {
		t.Errorf("a fleet without nodes (%v):\n%s", err, b.String())
	}
}

func TestTwoSystemsOfOneVersionAreToldApart(t *testing.T) {
	t.Parallel()
	const running = "/nix/store/a-nixos-system-web-26.05"
	for system, want := range map[string]string{
		running:                               "26.05",
		"/nix/store/b-nixos-system-web-26.05": "another build of 26.05",
		"/nix/store/c-nixos-system-web-26.11": "26.11",
	} {
		row := planRow(tfhosts.PlannedNode{Returns: true, Diff: tfhosts.Diff{Old: running, New: system}})
		if got := row[1].text; got != "26.05 → "+want {
			t.Errorf("a return to %s: %q, want %q", system, got, want)
		}
		var status tfhosts.NodeStatus
		status.Running = running
		status.Default = system
		if got := notes(status); system != running && got != "boots "+want {
			t.Errorf("a host that boots %s: %q, want %q", system, got, want)
		}
	}
}

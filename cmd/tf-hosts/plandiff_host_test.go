package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A plan shows which packages change, also if this machine no longer has the old system.
func TestSlowPlanShowsTheClosureDiff(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	r := newRig(t, fleet)
	h := fleet.Hosts[0]
	r.onHost("prod.app1", h)
	marker := fmt.Sprint(time.Now().UnixNano()) // no earlier test has built it
	withPort := func(port int) map[string]string {
		return map[string]string{"port.service": fmt.Sprintf("[Service]\nType=oneshot\nExecStart=/bin/true\nEnvironment=PORT=%d\n", port)}
	}
	one := r.system("prod.app1", fleettest.ClosureSpec{Version: "1.0", Marker: marker, Units: withPort(5431)})

	first := r.want(0, "plan", "--verbose")
	wantInOrder(t, first.stderr, "prod.app1: ", "-nixos-system-base-0 -> ", "-nixos-system-prod-app1-1.0\n",
		"prod.app1:   ")
	wantInOrder(t, first.stdout, "tf-hosts plan --build")
	if !strings.Contains(first.stdout, "\nPlan: 1 to add") || strings.Contains(first.stdout, "planned_change") {
		t.Errorf("OpenTofu's text is not for a person:\n%s", first.stdout)
	}
	r.want(0, "apply")
	r.wantRuns(h, one, marker)
	deploy := r.sshCount(h)
	if res := r.want(0, "plan"); strings.Contains(res.stdout+res.stderr, "prod.app1") {
		t.Errorf("a plan without changes prints:\n%s", res.stderr)
	}

	two := r.system("prod.app1", fleettest.ClosureSpec{Version: "2.0", Marker: marker, Units: withPort(5432), PayloadPaths: 3, PayloadBytes: 100 << 10})
	collect := exec.Command("nix-store", "--delete", one.Out)
	collect.Env = append(os.Environ(), fleettest.NixEnv()...)
	if out, err := collect.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	arrow := "-nixos-system-prod-app1-1.0 -> "
	wantInOrder(t, r.want(2, "plan", "--verbose", "-detailed-exitcode").stderr, arrow, "prod.app1:   ")
	if _, err := os.Stat(two.Out); err == nil {
		t.Fatal("a plan built")
	}

	markdown := filepath.Join(t.TempDir(), "plan.md")
	verbose := r.want(0, "plan", "--verbose", "--build", "--markdown", markdown)
	wantInOrder(t, verbose.stdout, "port.service:", "- Environment=PORT=5431", "+ Environment=PORT=5432")
	planned := diffText(verbose.stderr)
	wantInOrder(t, planned, arrow, "-nixos-system-prod-app1-2.0\n",
		"2 changed, 1 added, 0 removed, 0 rebuilt; +301 KiB to ",
		"  ~ nixos-system-prod-app1: 1.0 → 2.0, +", "  ~ tf-hosts-demo: 1.0 → 2.0, +0 B\n",
		"  + payload-prod-app1: 0, 1, 2, +301 KiB\n")
	if n := r.sshCount(h); n.Connections != deploy.Connections+3 {
		t.Errorf("connections after plans = %+v, want %+v and one for each plan", n, deploy)
	}

	asJSON := r.want(0, "plan", "--build", "--json", "-json")
	if got := gjson.Get(asJSON.stdout, `..#(type=="planned_change").change.action`).Str; got != "replace" {
		t.Errorf("stdout of plan -json has action %q:\n%s", got, asJSON.stdout)
	}
	if text := readFile(t, markdown) + asJSON.stdout + asJSON.stderr; strings.Contains(text, "PORT=") {
		t.Errorf("the content of a file is in:\n%s", text)
	}
	var found []tfhosts.Diff
	for line := range strings.Lines(asJSON.stderr) {
		var e tfhosts.Event
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		if e.Kind == tfhosts.EventDiff {
			found = append(found, *e.Diff)
		}
	}
	if len(found) != 1 {
		t.Fatalf("%d diffs, want one:\n%s", len(found), asJSON.stderr)
	}
	d := found[0]
	if d.Old != one.Out || d.New != two.Out || d.SizeDelta < 300<<10 || d.NewSize-d.OldSize != d.SizeDelta {
		t.Errorf("diff = %+v, want from %s to %s and 300 KiB more", d, one.Out, two.Out)
	}
	demo := tfhosts.PackageChange{Name: "tf-hosts-demo", Old: []string{"1.0"}, New: []string{"2.0"}}
	if len(d.Changed) != 2 || !cmp.Equal(d.Changed[1], demo) {
		t.Errorf("changed = %+v, want %+v as the second", d.Changed, demo)
	}

	if diff := cmp.Diff(planned, diffText(r.want(0, "apply", "--verbose").stderr)); diff != "" {
		t.Errorf("diff of the apply (-plan +apply):\n%s", diff)
	}
	r.wantRuns(h, two, marker)
	delete(r.nodes, "prod.app1")
	r.onHost("prod.app2", h)
	r.system("prod.app2", fleettest.ClosureSpec{})
	if res := r.want(0, "plan", "--verbose"); !strings.Contains(res.stderr, "tf-hosts: prod.app1: ") {
		t.Errorf("the node that leaves is not named:\n%s", res.stderr)
	}
}

// diffText returns the package diff of the node in stderr.
func diffText(stderr string) string {
	var lines []string
	for line := range strings.Lines(stderr) {
		if strings.HasPrefix(line, "tf-hosts: prod.app1: ") && (strings.Contains(line, " -> ") || strings.HasPrefix(line, "tf-hosts: prod.app1:   ")) {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines, "")
}

// --what-restarts lists what an apply would restart. Nothing is deployed unless the answer is "yes".
func TestSlowWhatRestarts(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	r := newRig(t, fleet)
	h := fleet.Hosts[0]
	r.onHost("prod.app1", h)
	r.system("prod.app1", fleettest.ClosureSpec{Version: "1"})
	r.want(0, "apply")
	before, err := h.System(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	said := "would restart the following units: tf-hosts-demo.service"
	two := r.system("prod.app1", fleettest.ClosureSpec{Version: "2", Behaviour: map[string]fleettest.Behaviour{
		"dry-activate": {Shell: "echo " + said},
	}})
	wantInOrder(t, r.want(0, "plan", "--verbose", "--what-restarts").stderr, "1 -> ", "prod.app1: "+said)
	if after, err := h.System(t.Context()); err != nil || after != before {
		t.Errorf("the host has %+v, %v, want it as it was: %+v", after, err, before)
	}
	refused := r.want(tfhosts.ExitUsage, "apply", "--what-restarts") // there is no terminal for the question
	_, command, _ := strings.Cut(refused.stderr, ": tf-hosts plan ")
	r.want(0, "plan", strings.TrimSpace(command))
	if code, said := r.onTerminal("no", "apply", "--what-restarts"); code != tfhosts.ExitFailed {
		t.Fatalf("answered with no: exit %d\n%s", code, said)
	}
	if after, err := h.System(t.Context()); err != nil || after != before {
		t.Errorf("after a no the host has %+v, %v, want it as it was: %+v", after, err, before)
	}
	code, text := r.onTerminal("yes", "apply", "--what-restarts")
	if code != 0 {
		t.Fatalf("answered with yes: exit %d\n%s", code, text)
	}
	wantInOrder(t, text, "prod.app1: "+said, "deployed")
	r.wantRuns(h, two, "2")
	if err := h.Cut(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.runner["limits"] = map[string]int{"connect": 2}
	r.system("prod.app1", fleettest.ClosureSpec{Version: "3"})
	if res := r.want(0, "plan", "--what-restarts"); !strings.Contains(res.stderr, "warning: prod.app1: ") {
		t.Errorf("stderr of a plan for a host that does not answer:\n%s", res.stderr)
	}
}

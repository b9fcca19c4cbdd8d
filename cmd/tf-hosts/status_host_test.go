package main

import (
	"encoding/json"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// files lists the files that status could change on a host. Nix's database is left out, because
// reading it changes it.
func (r *rig) files(h *fleettest.Host) string {
	r.t.Helper()
	out, err := h.Shell(r.t.Context(), `
		find /nix/var /etc /root /boot /var/lib/tf-hosts /run/tf-hosts -path /nix/var/nix/db -prune -o -printf '%p %l %T@\n' 2>/dev/null | sort`)
	if err != nil {
		r.t.Fatal(err)
	}
	return out
}

// ownFiles lists the working directories of the deployer.
func (r *rig) ownFiles() string {
	r.t.Helper()
	out, err := exec.Command("find", r.dir+"/work", r.dir+"/states", "-printf", `%p %l %s %T@\n`).Output()
	if err != nil {
		r.t.Fatal(err)
	}
	return string(out)
}

// observed returns the nodes of status --json.
func (r *rig) observed(code int, args ...string) map[string]tfhosts.NodeStatus {
	r.t.Helper()
	res := r.want(code, append([]string{"status", "--json"}, args...)...)
	var doc struct{ Nodes []tfhosts.NodeStatus }
	if err := json.Unmarshal([]byte(res.stdout), &doc); err != nil {
		r.t.Fatalf("stdout of status --json: %v\n%s", err, res.stdout)
	}
	seen := map[string]tfhosts.NodeStatus{}
	for _, o := range doc.Nodes {
		seen[o.Node] = o
	}
	return seen
}

// profileByHand sets the profile of a host without tf-hosts.
func profileByHand(t *testing.T, h *fleettest.Host, system string) {
	t.Helper()
	if _, err := h.Exec(t.Context(), "nix-env", "-p", "/nix/var/nix/profiles/system", "--set", system); err != nil {
		t.Fatal(err)
	}
}

// One host is unchanged, the profile of one was changed by hand, and one does not answer. status
// changes nothing on the hosts or on this machine.
func TestStatus(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Name: "good"}, {Name: "byhand"}, {Name: "cut"}}})
	good, byHand, cut := fleet.Host("good"), fleet.Host("byhand"), fleet.Host("cut")
	ctx := t.Context()
	r := newRig(t, fleet)
	r.runner["limits"] = map[string]any{"connect": 3}
	r.more = map[string]any{"http_backend": map[string]any{
		"address": r.address, "username": testUser, "password_file": "password", "retry_max": 0,
	}}
	old, err := byHand.System(ctx)
	if err != nil {
		t.Fatal(err)
	}
	closures := map[string]*fleettest.Closure{}
	for _, h := range fleet.Hosts {
		node := "prod." + h.Name
		r.onHost(node, h)
		closures[node] = r.system(node, fleettest.ClosureSpec{Version: "1"})
	}

	// Before the first apply, tf-hosts does not know which system is wanted, so nothing has
	// drifted.
	seen := r.observed(0, "--on", "prod.good")["prod.good"]
	if seen.Deployed != "" || seen.Pending != closures["prod.good"].Out && seen.Pending != closures["prod.good"].Drv || len(seen.Drift) > 0 {
		t.Errorf("before the first apply: %+v", seen)
	}
	r.want(0, "apply")
	began := time.Now()
	for node, c := range closures {
		if err := c.Build(ctx); err != nil { // sets Out
			t.Fatalf("%s: %v", node, err)
		}
	}
	profileByHand(t, byHand, old.Running)
	if err := cut.Cut(ctx); err != nil {
		t.Fatal(err)
	}
	before := map[*fleettest.Host]string{good: r.files(good), byHand: r.files(byHand)}
	own, ssh := r.ownFiles(), r.sshCount(good)

	res := r.want(tfhosts.ExitNodesFailed, "status")
	lines := strings.Split(strings.TrimSpace(res.stdout), "\n")
	if len(lines) != 5 || !strings.HasPrefix(lines[0], "NODE ") {
		t.Fatalf("stdout is not a table of three nodes, and a line about the drift:\n%s", res.stdout)
	}
	for i, want := range []string{"prod.good     ok ", "prod.byhand   drifted ", "prod.cut      unreachable "} {
		if !strings.HasPrefix(lines[i+1], want) {
			t.Errorf("line %d of the table is %q, want %q…", i+1, lines[i+1], want)
		}
	}
	if strings.Contains(res.stdout, "\x1b") || !strings.Contains(res.stderr, "prod.cut") || !strings.Contains(res.stderr, "hint: ") {
		t.Errorf("stdout:\n%s\nstderr:\n%s", res.stdout, res.stderr)
	}
	if n := r.sshCount(good); n.Connections != ssh.Connections+1 {
		t.Errorf("%d SSH connections for one look, want one", n.Connections-ssh.Connections)
	}

	all := r.observed(tfhosts.ExitNodesFailed)
	out := closures["prod.good"].Out
	want := tfhosts.NodeStatus{
		Observed:  tfhosts.Observed{Node: "prod.good", Running: out, Profile: out, Default: all["prod.good"].Default, Booted: old.Booted, Generation: all["prod.good"].Generation, NeedsReboot: false},
		Condition: tfhosts.ConditionOK, Deployed: out,
	}
	if diff := cmp.Diff(want, all["prod.good"], cmpopts.IgnoreFields(tfhosts.Observed{}, "Since", "BootedAt", "Last")); diff != "" {
		t.Errorf("prod.good (-want +got):\n%s", diff)
	}
	if o := all["prod.good"]; began.Sub(o.Since).Abs() > 5*time.Minute || o.BootedAt.After(o.Since) || began.Sub(o.BootedAt) > time.Hour {
		t.Errorf("prod.good runs since %s, booted at %s; the apply ended at %s", o.Since, o.BootedAt, began)
	}
	if o := all["prod.byhand"]; cmp.Diff([]string{"profile"}, o.Drift) != "" || o.Profile != old.Running || o.Running != closures["prod.byhand"].Out {
		t.Errorf("prod.byhand: %+v", o)
	}
	if o := all["prod.cut"]; o.Status != tfhosts.Unreachable || o.Error == "" || o.Hint == nil || o.Running != "" {
		t.Errorf("prod.cut: %+v", o)
	}
	r.observed(tfhosts.ExitChanges, "--on", "!prod.cut")
	r.observed(0, "--on", "prod.good")
	for h, files := range before {
		if diff := cmp.Diff(files, r.files(h)); diff != "" {
			t.Errorf("host %q changed (-before +after):\n%s", h.Name, diff)
		}
	}
	if diff := cmp.Diff(own, r.ownFiles()); diff != "" {
		t.Errorf("the working dir or the state changed (-before +after):\n%s", diff)
	}

	// Another system in the setup is pending and does not count as drift. Neither does a failed unit.
	r.system("prod.good", fleettest.ClosureSpec{Version: "2"})
	if o := r.observed(0, "--on", "prod.good")["prod.good"]; o.Pending == "" || o.Deployed != out {
		t.Errorf("a change of the setup: %+v", o)
	}
	if _, err := good.Shell(ctx, "systemd-run --quiet --unit=bad.service false; while ! systemctl is-failed --quiet bad.service; do sleep 0.1; done"); err != nil {
		t.Fatal(err)
	}
	if o := r.observed(tfhosts.ExitChanges, "--on", "prod.good")["prod.good"]; len(o.Drift) > 0 || cmp.Diff([]string{"bad.service"}, o.FailedUnits) != "" {
		t.Errorf("a failed unit: %+v", o)
	}
	if _, err := good.Exec(ctx, "systemctl", "reset-failed"); err != nil {
		t.Fatal(err)
	}

	// A tainted node: the state does not say what its host should run.
	r.want(0, "taint", "prod.good")
	if o := r.observed(tfhosts.ExitChanges, "--on", "prod.good")["prod.good"]; !o.Tainted || o.Deployed != "" || o.Pending == "" {
		t.Errorf("a tainted node: %+v", o)
	}

	// Without the backend, nothing shows what the hosts should run.
	r.server.Close()
	res = r.want(tfhosts.ExitUnreachable, "status", "--on", "prod.byhand,prod.good")
	if strings.Count(res.stdout, "unknown") < 2 {
		t.Errorf("without a backend, stdout:\n%s\nstderr:\n%s", res.stdout, res.stderr)
	}
}

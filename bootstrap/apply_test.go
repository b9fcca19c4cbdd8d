package bootstrap

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

func TestApplyDeploysOnlyWhatChanged(t *testing.T) {
	t.Parallel()
	r := newRig(t, 3)
	r.want(2, "plan", "-detailed-exitcode")
	first := r.want(0, "apply")
	if len(first.deployed) != 3 {
		t.Errorf("first apply deployed %q, want all three", first.deployed)
	}
	again := r.want(0, "apply")
	if len(again.deployed) != 0 {
		t.Errorf("second apply deployed %q, want none", again.deployed)
	}
	if diff := cmp.Diff(first.stdout, again.stdout); diff != "" {
		t.Errorf("the outputs of an apply without changes differ:\n%s", diff)
	}
	if !json.Valid([]byte(first.stdout)) || !strings.Contains(first.stdout, `"prod.app2"`) {
		t.Errorf("stdout = %s, want the outputs", first.stdout)
	}
	r.want(0, "plan", "-detailed-exitcode")
	r.changeNode("prod.app1", func(n *tfhosts.SetupNode) { n.ConfigIdentity = "/nix/store/other-app.drv" })
	if out := r.want(2, "apply", "-detailed-exitcode"); !cmp.Equal(out.deployed, []string{"prod.app1"}) {
		t.Errorf("after a change of one: deployed %q", out.deployed)
	}
}

func TestFailedNodeIsTaintedAndOthersAreDeployed(t *testing.T) {
	t.Parallel()
	r := newRig(t, 3)
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		status := tfhosts.Deployed
		if req.Name == "prod.app1" {
			status = tfhosts.CopyFailed
		}
		return tfhosts.Verdict{Node: req.Name, Status: status, Message: "as the test wants it"}
	}
	out := r.want(tfhosts.ExitNodesFailed, "apply")
	if len(out.deployed) != 3 {
		t.Errorf("deployed %q, want all three tried", out.deployed)
	}
	if out.stdout == "" {
		t.Error("no outputs; the other nodes' are known")
	}
	rec, err := workdir.ReadRecord(r.workDir())
	if err != nil {
		t.Fatal(err)
	}
	if got := rec.Nodes["prod.app1"].Status; got != tfhosts.CopyFailed || rec.ExitCode != tfhosts.ExitNodesFailed {
		t.Errorf("verdict.json: %q, exit %d", got, rec.ExitCode)
	}
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed}
	}
	if out := r.want(0, "apply"); !cmp.Equal(out.deployed, []string{"prod.app1"}) {
		t.Errorf("next apply deployed %q, want the failed one", out.deployed)
	}
}

func TestFailedBuildFailsOnlyItsNode(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.build = func(ids []string) (map[string]nix.BuildResult, error) {
		return map[string]nix.BuildResult{ids[0]: {Err: errors.New("does not build")}, ids[1]: {Out: "/nix/store/x"}}, nil
	}
	seen := map[string]error{}
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		r.mu.Lock()
		defer r.mu.Unlock()
		seen[req.Name] = req.BuildErr
		if req.BuildErr != nil {
			return tfhosts.Verdict{Node: req.Name, Status: tfhosts.BuildFailed}
		}
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed}
	}
	r.want(tfhosts.ExitNodesFailed, "apply")
	if seen["prod.app0"] == nil || seen["prod.app1"] != nil {
		t.Errorf("build errors that reached the deploys: %v", seen)
	}
}

func TestEvaluationErrorStopsThePlan(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.changeNode("prod.app1", func(n *tfhosts.SetupNode) { n.ConfigIdentity = "" })
	out := r.want(tfhosts.ExitFailed, "apply")
	if !strings.Contains(out.err.Error(), `evaluating "prod.app1"`) || len(out.deployed) != 0 {
		t.Errorf("err = %v, deployed %q", out.err, out.deployed)
	}
	r.want(0, "validate") // needs no identity

	// Without a daemon, the configuration is not the problem.
	r.changeNode("prod.app1", func(n *tfhosts.SetupNode) {
		n.ConfigIdentity = "error: cannot connect to socket at '/nix/var/nix/daemon-socket/socket': No such file or directory"
	})
	var exit *tfhosts.ExitError
	if out := r.want(tfhosts.ExitFailed, "apply"); !errors.As(out.err, &exit) || !strings.Contains(exit.Hint.String(), "systemctl start nix-daemon.socket") {
		t.Errorf("without a Nix daemon: %v, hint %q", out.err, exit.Hint.String())
	}
}

func TestSavedPlan(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.want(0, "plan", "-out=reviewed")
	if _, err := os.Stat(filepath.Join(r.dir, "reviewed")); err != nil {
		t.Fatalf("-out is relative to the caller: %v", err)
	}
	if out := r.want(0, "apply", "reviewed"); len(out.deployed) != 2 {
		t.Errorf("apply of the plan deployed %q", out.deployed)
	}
	// Applying the same plan again is stale: tf-hosts makes a new plan, which changes nothing.
	if out := r.want(0, "apply", "reviewed"); len(out.deployed) != 0 {
		t.Errorf("apply of the stale plan deployed %q", out.deployed)
	}
	if shown := r.onTerminal(t, 0, 100, 40, "apply", "reviewed"); !strings.Contains(shown, "tf-hosts status") {
		t.Errorf("the output does not say that nothing was deployed:\n%s", shown)
	}
}

func TestDestroyForgetsTheNodes(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.want(0, "apply")
	if out := r.want(0, "destroy"); len(out.deployed) != 0 {
		t.Errorf("destroy deployed %q", out.deployed)
	}
	if out := r.want(0, "state-pull"); !strings.Contains(out.stdout, `"resources":[]`) {
		t.Errorf("state after destroy: %s", out.stdout)
	}
}

func TestInterruptDuringTheApply(t *testing.T) {
	t.Parallel()
	r := newRig(t, 3)
	var started atomic.Int32
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		switch started.Add(1) {
		case 1: // the canary
			return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed}
		case 3: // both others are running
			r.interrupt()
		}
		<-ctx.Done()
		if req.Name == "prod.app2" { // its activation has begun, so it is finished
			return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed}
		}
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.NotStarted}
	}
	out := r.run("apply")
	if out.code != tfhosts.ExitInterrupted {
		t.Fatalf("code %d (%v), want 130", out.code, out.err)
	}
	if len(out.deployed) != 3 {
		t.Errorf("finished deploys: %q, want all", out.deployed)
	}
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Unchanged}
	}
	// The lock is free. The dropped node is tainted. So is the finished one, unless its provisioner
	// answered before tofu killed it.
	if out := r.want(0, "apply"); !slices.Contains(out.deployed, "prod.app1") {
		t.Errorf("next apply deployed %q, want the dropped one", out.deployed)
	}
}

func TestWorkingDirectoryHasOneWriter(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.want(0, "apply")
	r.want(0, "taint", "prod.app0")
	release, running := make(chan struct{}), make(chan struct{})
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		close(running)
		<-release
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed}
	}
	done := make(chan outcome)
	go func() { done <- r.run("apply") }()
	<-running
	other := *r.setup
	second := &rig{tb: t, dir: r.dir, setup: &other, find: r.find, deploy: r.deploy, build: r.build}
	out := second.run("apply", "-lock-timeout=0s")
	if out.code != tfhosts.ExitLocked || !strings.Contains(out.err.Error(), "apply of ") {
		t.Errorf("second writer: code %d, %v; want 4 with the holder", out.code, out.err)
	}
	// Commands that only read do not wait.
	if out := second.run("state-list"); out.code != 0 {
		t.Errorf("state-list beside an apply: %d, %v", out.code, out.err)
	}
	if out := second.run("plan"); out.code != 0 {
		t.Errorf("plan beside an apply: %d, %v", out.code, out.err)
	}
	close(release)
	if out := <-done; out.code != 0 {
		t.Errorf("first writer: code %d, %v", out.code, out.err)
	}
}

func TestBackendFailuresHaveTheirExitCodes(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.setup.Backend.Address = "http://127.0.0.1:1/state/test/graph"
	r.want(tfhosts.ExitUnreachable, "apply")
	r.want(tfhosts.ExitUnreachable, "plan")
}

package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestStaleSavedPlanIsPlannedAgain(t *testing.T) {
	r := newRig(t, 2)
	r.want(0, "plan", "-out=reviewed")
	r.want(0, "apply", "-target=prod.app0")
	if out := r.want(0, "apply", "reviewed"); !cmp.Equal(out.deployed, []string{"prod.app1"}) {
		t.Errorf("deployed %q, want what is left of the plan", out.deployed)
	}
}

func TestSlowStaleSavedPlanDoesOnlyWhatWasReviewed(t *testing.T) {
	site := func(a, b string) string {
		return fmt.Sprintf("resource \"terraform_data\" \"a\" { input = %s }\nresource \"terraform_data\" \"b\" { input = %s }\n", a, b)
	}
	t.Run("it was targeted", func(t *testing.T) {
		r := newRig(t, 3)
		r.want(0, "plan", "-out=reviewed", "-target=prod.app0")
		r.want(0, "apply", "-target=prod.app1")
		if out := r.want(0, "apply", "reviewed"); !cmp.Equal(out.deployed, []string{"prod.app0"}) {
			t.Errorf("deployed %q, want only the target", out.deployed)
		}
	})
	t.Run("it was a destroy", func(t *testing.T) {
		r := newRig(t, 2)
		r.want(0, "apply", "-target=prod.app0")
		r.want(0, "plan", "-out=reviewed", "-destroy")
		r.want(0, "apply")
		if out := r.want(tfhosts.ExitFailed, "apply", "reviewed"); len(out.deployed) != 0 || !strings.Contains(out.err.Error(), "prod.app1") {
			t.Errorf("deployed %q, %v; want the further node named", out.deployed, out.err)
		}
	})
	t.Run("a node has changed", func(t *testing.T) {
		r := newRig(t, 2)
		r.want(0, "plan", "-out=reviewed")
		r.want(0, "apply", "-target=prod.app0")
		r.changeNode("prod.app1", func(n *tfhosts.SetupNode) { n.ConfigIdentity = "/nix/store/new-app.drv" })
		if out := r.want(tfhosts.ExitFailed, "apply", "reviewed"); len(out.deployed) != 0 || !strings.Contains(out.err.Error(), "prod.app1") {
			t.Errorf("deployed %q, %v; want the node named", out.deployed, out.err)
		}
	})
	t.Run("another resource has changed", func(t *testing.T) {
		r := newRig(t, 1)
		r.circuits(t, site("1", "1"))
		r.want(0, "plan", "-out=reviewed")
		r.want(0, "apply", "-target=terraform_data.a")
		r.circuits(t, site("1", "2"))
		if out := r.want(tfhosts.ExitFailed, "apply", "reviewed"); !strings.Contains(out.err.Error(), "terraform_data.b") {
			t.Errorf("%v; want the resource named", out.err)
		}
	})
	t.Run("a node has changed before any apply", func(t *testing.T) {
		r := newRig(t, 1)
		r.want(0, "plan", "-out=reviewed")
		r.changeNode("prod.app0", func(n *tfhosts.SetupNode) { n.ConfigIdentity = "/nix/store/new-app.drv" })
		var exit *tfhosts.ExitError
		if out := r.want(tfhosts.ExitFailed, "apply", "reviewed"); len(out.deployed) != 0 || !errors.As(out.err, &exit) || !strings.Contains(exit.Hint.String(), "a new plan") {
			t.Errorf("deployed %q, %v; want a hint with the way on", out.deployed, out.err)
		}
	})
	t.Run("a value that was not known yet", func(t *testing.T) {
		r := newRig(t, 1)
		r.circuits(t, site("1", "terraform_data.a.id"))
		r.want(0, "plan", "-out=reviewed")
		r.want(0, "apply", "-target=terraform_data.a")
		r.want(0, "apply", "reviewed")
	})
}

func TestApplyFailsIfProvisionersDoNotStart(t *testing.T) {
	r := newRig(t, 1)
	r.setup.Bash = "/nonexistent/sh"
	out := r.want(tfhosts.ExitFailed, "apply")
	if slices.ContainsFunc(out.eventsOfTheRun, func(e tfhosts.Event) bool { return strings.Contains(e.Message, "planning again") }) {
		t.Error("it was taken for a stale plan")
	}
}

func TestNoStateIsExplained(t *testing.T) {
	r := newRig(t, 1)
	var exit *tfhosts.ExitError
	if out := r.want(tfhosts.ExitFailed, "state-list"); !errors.As(out.err, &exit) || exit.Hint.String() == "" {
		t.Errorf("%v, without a hint", out.err)
	}
	r.want(0, "apply")
	if out := r.want(tfhosts.ExitFailed, "taint", tfhosts.NodeAddress("prod.app7")); errors.As(out.err, &exit) && exit.Hint.String() != "" {
		t.Errorf("%v has the hint %q, but there is a state", out.err, exit.Hint.String())
	}
}

func TestPlanFlagsWithASavedPlanAreRefused(t *testing.T) {
	r := newRig(t, 2)
	r.want(0, "plan", "-out=reviewed")
	if out := r.want(tfhosts.ExitUsage, "apply", "-target=prod.app0", "reviewed"); len(out.deployed) != 0 {
		t.Errorf("deployed %q", out.deployed)
	}
}

func TestOnlyDestroyRemovesTheBackendNode(t *testing.T) {
	s := newSelfRig(t, 1)
	s.bootstrap(0)
	s.want(tfhosts.ExitUsage, "apply", "-destroy")
	s.want(0, "plan", "-destroy", "-out=reviewed")
	s.want(tfhosts.ExitUsage, "apply", "reviewed")
	if s.onBackend().Get("resources.#").Int() == 0 {
		t.Error("the backend's state was emptied in place")
	}
}

// The state must not leave the server for a destroy that cannot begin.
func TestDestroyWhosePlanFails(t *testing.T) {
	r := newSelfRig(t, 1)
	r.bootstrap(0)
	r.inProject("main.tf", `output "broken" { value = local.missing }`)
	r.want(tfhosts.ExitFailed, "destroy")
	if mode := r.ledger(t).Mode; mode != state.ModeRemote {
		t.Errorf("the state is %s", mode)
	}
}

func TestSlowDeclinedDestroyKeepsTheStateOnTheBackend(t *testing.T) {
	s := newSelfRig(t, 1)
	s.bootstrap(0)
	v, _ := tfhosts.LookupVerb("destroy")
	cfg := s.config(v, nil, nil, nil)
	cfg.Ask = func(string) (bool, error) { return false, nil }
	if err := Run(context.Background(), cfg); tfhosts.ExitCodeOf(err) != tfhosts.ExitFailed || !errors.Is(err, approval.ErrDeclined) {
		t.Fatalf("declined destroy: %v", err)
	}
	if s.has("terraform.tfstate") || !s.has("terraform.tfstate.migrated") {
		t.Error("the local copy stayed the state")
	}
	if out := s.want(0, "apply"); len(out.deployed) != 0 {
		t.Errorf("apply after it deployed %q", out.deployed)
	}
}

func TestLedgerRecordsTheEndOfTheMigration(t *testing.T) {
	s := newSelfRig(t, 0)
	s.bootstrap(0)
	if l := s.ledger(t); l.Mode != state.ModeRemote || l.Sent != nil {
		t.Errorf("ledger: mode %q, sent %v; want remote and nothing", l.Mode, l.Sent)
	}
}

func TestSlowALostDetachedStateCanBeGivenUp(t *testing.T) {
	s := newSelfRig(t, 1)
	s.bootstrap(0)
	s.want(0, "destroy")
	s.host.Stop()
	for _, path := range []string{filepath.Join(s.workDir(), "terraform.tfstate"), s.statesDir()} {
		if err := os.RemoveAll(path); err != nil {
			t.Fatal(err)
		}
	}
	s.bootstrap(tfhosts.ExitLostState)
	s.allowLost = true
	if out := s.bootstrap(0); len(out.deployed) != 2 {
		t.Errorf("deployed %q, want all", out.deployed)
	}
}

func TestValidateNeedsNoBackend(t *testing.T) {
	r := newRig(t, 1)
	r.setup.Backend.Address = "http://127.0.0.1:1/state/test/graph"
	r.want(0, "validate")
}

func TestVariablesThatTerraformExecRefuses(t *testing.T) {
	r := newRig(t, 1)
	t.Setenv("TF_WORKSPACE", "") // exported, and empty
	t.Setenv("TF_SKIP_PROVIDER_VERIFY", "1")
	r.want(0, "apply")
}

// A server accepts the connection and sends nothing. The run waits for it for minutes; an interrupt
// ends that.
func TestAnInterruptEndsTheWaitForASilentBackend(t *testing.T) {
	r := newRig(t, 1)
	ended := make(chan struct{})
	silent := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		r.interrupt()
		<-ended
	}))
	defer silent.Close()
	defer close(ended)
	r.setup.Backend = tfhosts.HTTPBackend{Address: silent.URL + "/state/test/graph", Pinned: true}
	if out := r.run("plan"); out.code != tfhosts.ExitInterrupted {
		t.Errorf("plan = %d (%v), want %d", out.code, out.err, tfhosts.ExitInterrupted)
	}
}

// If somebody cleans up in the working directory, or a CI cache is restored only in part, later
// runs must still work.
func TestDamagedInitIsRepeated(t *testing.T) {
	r := newRig(t, 1)
	r.want(0, "apply")
	kept := filepath.Join(r.workDir(), "init", "backend-*")
	for name, damage := range map[string]func(data string) error{
		"removed": os.RemoveAll,
		"empty":   func(data string) error { return os.Truncate(data, 0) },
	} {
		found, err := filepath.Glob(kept)
		if err != nil || len(found) != 1 {
			t.Fatalf("inits: %q, %v", found, err)
		}
		if err := damage(found[0]); err != nil {
			t.Fatal(err)
		}
		t.Log(name)
		r.want(0, "plan")
	}
}

// TestPlanIntoAPipe: tf-hosts waited forever to read the plan from the pipe again.
func TestPlanIntoAPipe(t *testing.T) {
	r := newRig(t, 1)
	r.circuits(t, "resource \"terraform_data\" \"a\" {}\n")
	pipe := filepath.Join(r.dir, "pipe")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	read := make(chan int, 1)
	go func() {
		text, err := os.ReadFile(pipe)
		if err != nil {
			t.Error(err)
		}
		read <- len(text)
	}()
	r.want(0, "plan", "-out="+pipe)
	if n := <-read; n == 0 {
		t.Error("the pipe got no plan")
	}
}

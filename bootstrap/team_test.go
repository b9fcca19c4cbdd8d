package bootstrap

import (
	"context"
	"errors"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// serveToUsers moves the rig to a server with the users ci, which it uses, and ann. Neither is an admin.
func (r *rig) serveToUsers(t *testing.T) {
	t.Helper()
	files, err := store.OpenFiles(filepath.Join(r.dir, "users"), store.FilesConfig{Init: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = files.Close() })
	handler, err := server.New(server.Config{Store: files, Users: []server.User{{Name: "ci", Password: "pw"}, {Name: "ann", Password: "pw"}}})
	if err != nil {
		t.Fatal(err)
	}
	srv := httptest.NewServer(handler)
	t.Cleanup(srv.Close)
	r.setup.Backend = tfhosts.HTTPBackend{Address: srv.URL + statePath, Username: "ci", Password: "pw"}
}

// While a CI job deploys, a colleague sees the job, and cannot release its lock.
func TestLockOfACIJob(t *testing.T) {
	t.Parallel()
	const job = "https://ci.example.org/jobs/7"
	r := newRig(t, 1)
	r.serveToUsers(t)
	ann, setup := r.onMachine("ann"), *r.setup
	ann.setup, setup.Backend.Username = &setup, "ann"
	ann.looking(nil)
	c, err := client.New(client.Config{Address: setup.Backend.Address, Username: "ann", Password: "pw"})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	var status, unlock outcome
	deploy := r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		status = ann.runAny("status")
		if holder, _ := c.Holder(ctx); holder != nil {
			unlock = ann.run("force-unlock", holder.ID)
		}
		return deploy(ctx, req)
	}
	r.configure = func(c *Config) { c.Origin.Link = job }
	r.want(0, "apply")
	if !status.says(job) {
		t.Errorf("status does not name the job: %+v", status.eventsOfTheRun)
	}
	if hint := hintOf(unlock.err); !errors.Is(unlock.err, api.ErrForbidden) || !strings.Contains(hint, "admin") {
		t.Errorf("force-unlock: %v, with the hint %q", unlock.err, hint)
	}
	if ann.runAny("status").warns() {
		t.Error("status warns after the job has ended")
	}
}

// The server has lost the state, but its versions show that there was a newer one.
func TestRestoreFromAnOlderCopy(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.serveToUsers(t)
	r.want(0, "apply")
	colleague := r.onMachine("colleague")
	colleague.want(0, "taint", "prod.app0")
	if err := os.Remove(filepath.Join(r.dir, "users", "prod", "fleet", "head")); err != nil {
		t.Fatal(err)
	}
	if _, err := r.restore(false); !errors.Is(err, api.ErrStale) || !strings.Contains(hintOf(err), "state restore") {
		t.Fatalf("%v, with the hint %q", err, hintOf(err))
	}
	if _, err := colleague.restore(false); err != nil {
		t.Error(err)
	}
}

func TestSavedPlanInAnotherCheckout(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.want(0, "plan", "-out=saved")
	r.change()
	if out := r.onMachine("runner").want(tfhosts.ExitFailed, "apply", "saved"); len(out.deployed) > 0 || !strings.Contains(hintOf(out.err), "commit") {
		t.Errorf("deployed %q: %v, with the hint %q", out.deployed, out.err, hintOf(out.err))
	}
}

// A colleague moves the state while an apply evaluates.
func TestStateIsMovedDuringAnApply(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.want(0, "apply")
	ann := r.onMachine("ann")
	ann.setup = setupAt(t, r.setup, r.setup.Backend.Address+"-new")
	ann.configure = func(c *Config) { c.MoveFrom = r.setup }
	r.change()
	r.fault = func(op string) error {
		if op == "plan" {
			return ann.runBy(VerbMigrate(), nil, Migrate).err
		}
		return nil
	}
	if out := r.want(tfhosts.ExitLostState, "apply"); len(out.deployed) > 0 || !strings.Contains(hintOf(out.err), ann.setup.Backend.Address) {
		t.Errorf("deployed %q: %v, with the hint %q", out.deployed, out.err, hintOf(out.err))
	}
}

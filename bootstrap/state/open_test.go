package state

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// with returns a state with another value.
func with(t *testing.T, state []byte, path string, value any) []byte {
	t.Helper()
	changed, err := sjson.SetBytes(state, path, value)
	if err != nil {
		t.Fatal(err)
	}
	return changed
}

// Somebody restored the server from a backup, emptied it, or entered another address.
func TestLostStateIsNotReplaced(t *testing.T) {
	for name, lost := range map[string]struct {
		lose func(r *rig, last []byte)
		// plan is the exit code of a plan, which warns if it runs.
		plan int
	}{
		"no state":        {lose: func(r *rig, _ []byte) { r.replace(nil) }},
		"an older state":  {lose: func(r *rig, last []byte) { r.replace(with(r.T, last, "serial", 1)) }},
		"another lineage": {lose: func(r *rig, last []byte) { r.replace(with(r.T, last, "lineage", "other")) }},
		"the same serial without resources": {lose: func(r *rig, last []byte) {
			r.replace(with(r.T, last, "resources", []any{}))
		}},
		"the server knows that it is lost": {plan: tfhosts.ExitLostState, lose: func(r *rig, _ []byte) {
			if code, answer := r.host.Direct(http.MethodDelete, statePath, ""); code != http.StatusOK {
				r.Fatalf("deleting the state: status %d: %s", code, answer)
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newDeployedRig(t)
			r.want(tfhosts.ExitOK, r.run("apply", r.apply, nil))
			lost.lose(r, r.onServer())
			left := r.onServer()

			r.want(tfhosts.ExitLostState, r.run("apply", r.apply, nil))
			r.want(tfhosts.ExitLostState, r.run("apply", r.apply, func(cfg *Config) { cfg.Bootstrap = true }))
			r.want(tfhosts.ExitLostState, r.run("plan", read, func(cfg *Config) { cfg.ExitCodeMatters = true }))
			r.want(lost.plan, r.run("plan", read, nil))
			if !r.warned() {
				t.Error("the plan did not warn")
			}
			if got := r.onServer(); string(got) != string(left) {
				t.Errorf("the server has %s, want %s", got, left)
			}
			r.want(tfhosts.ExitOK, r.run("apply", r.apply, func(cfg *Config) { cfg.AllowLost = true }))
			r.want(tfhosts.ExitOK, r.run("plan", read, func(cfg *Config) { cfg.ExitCodeMatters = true }))
			kept, err := filepath.Glob(filepath.Join(r.workDir(), "salvage", "lost-*", "journal", "*.tfstate"))
			if err != nil || len(kept) == 0 {
				t.Errorf("the lost state was not kept: %q, %v", kept, err)
			}
		})
	}
}

// The server refused the last state of a run. Meanwhile, another machine may have stored one.
func TestNextRunStoresWhatWaits(t *testing.T) {
	for name, row := range map[string]struct {
		// meanwhile changes the state on the server.
		meanwhile func(r *rig, stored, waits []byte) []byte
		code      int
	}{
		"nothing has changed":              {},
		"the state had arrived":            {meanwhile: func(_ *rig, _, waits []byte) []byte { return waits }},
		"a newer state replaces it":        {meanwhile: func(r *rig, _, waits []byte) []byte { return with(r.T, waits, "serial", 9) }},
		"another run used the same serial": {meanwhile: func(r *rig, _, waits []byte) []byte { return with(r.T, waits, "resources.1.name", "theirs") }, code: tfhosts.ExitSalvage},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRefusedRig(t)
			if row.meanwhile != nil {
				last, err := os.ReadFile(r.lastInJournal())
				if err != nil {
					t.Fatal(err)
				}
				r.replace(row.meanwhile(r, r.onServer(), last))
			}
			stored := string(r.onServer())
			r.want(row.code, r.run("apply", r.apply, nil))
			if row.code == tfhosts.ExitOK {
				r.whole()
				return
			}
			if got := string(r.onServer()); got != stored {
				t.Errorf("the server has %s, want %s", got, stored)
			}
			report, err := ExamineWorkDir(r.workDir(), r.setup.Backend.Address)
			if err != nil || len(report.Waiting) != 1 {
				t.Errorf("the state does not wait any more: %q, %v", report.Waiting, err)
			}
		})
	}
}

// lastInJournal returns the path of the last state in the journal.
func (r *rig) lastInJournal() string {
	r.Helper()
	paths, err := filepath.Glob(filepath.Join(r.workDir(), "journal", "*.tfstate"))
	if err != nil || len(paths) == 0 {
		r.Fatalf("the journal has %q, %v", paths, err)
	}
	return paths[len(paths)-1]
}

// TF_RECLAIM_OWN_LOCK=1 releases the lock of a run of this user and machine that is dead, and no other one.
func TestOnlyADeadRunLosesItsLock(t *testing.T) {
	for name, row := range map[string]struct {
		change func(*api.LockInfo, *workdir.Run)
		code   int
	}{
		"dead":                                   {change: func(_ *api.LockInfo, run *workdir.Run) { run.StartTime++ }},
		"alive":                                  {change: func(*api.LockInfo, *workdir.Run) {}, code: tfhosts.ExitLocked},
		"on another machine, or before a reboot": {change: func(_ *api.LockInfo, run *workdir.Run) { run.BootID = "other" }, code: tfhosts.ExitLocked},
		"in another container":                   {change: func(_ *api.LockInfo, run *workdir.Run) { run.StartTime++; run.PIDNamespace = "other" }, code: tfhosts.ExitLocked},
		"of somebody else":                       {change: func(holder *api.LockInfo, run *workdir.Run) { run.StartTime++; holder.Who = "eve@elsewhere" }, code: tfhosts.ExitLocked},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newDeployedRig(t)
			run, err := workdir.ThisRun("earlier")
			if err != nil {
				t.Fatal(err)
			}
			holder := client.NewLockInfo("OperationTypeApply", "")
			row.change(&holder, &run)
			holder.Info = run.Encode()
			body, err := json.Marshal(holder)
			if err != nil {
				t.Fatal(err)
			}
			if code, answer := r.host.Direct("LOCK", statePath, string(body)); code != http.StatusOK {
				t.Fatalf("locking: status %d: %s", code, answer)
			}
			r.want(tfhosts.ExitLocked, r.run("apply", r.apply, func(cfg *Config) { cfg.ReclaimOwnLock = false }))
			r.want(row.code, r.run("apply", r.apply, nil))
			if row.code == tfhosts.ExitOK {
				r.whole()
			}
		})
	}
}

// The server did not answer when a run released its lock.
func TestNextRunReleasesALeftLock(t *testing.T) {
	r := newDeployedRig(t)
	r.host.Fault(foreigntest.Unlock, foreigntest.Times(20, foreigntest.Fault{Status: http.StatusInternalServerError})...)
	if err := r.run("apply", r.apply, nil); err == nil {
		t.Error("the lock was left, and the run succeeded")
	}
	r.host.Calm()
	r.want(tfhosts.ExitOK, r.run("apply", r.apply, func(cfg *Config) { cfg.ReclaimOwnLock = false }))
	r.whole()
}

// A second first cycle would deploy everything again, and leave two states.
func TestServerStopsWhileItGetsTheState(t *testing.T) {
	r := newRig(t)
	r.fault = func(op string) error {
		if op == "migrate.verify" {
			r.host.Stop()
		}
		return nil
	}
	if err := r.bootstrap(); err == nil {
		t.Fatal("the server has stopped, and the bootstrap succeeded")
	}
	r.fault = nil
	r.want(tfhosts.ExitUnreachable, r.run("apply", r.apply, func(cfg *Config) { cfg.Bootstrap, cfg.Wait = true, 100*time.Millisecond }))
	r.host.Start()
	r.want(tfhosts.ExitOK, r.bootstrap())
	r.whole()
}

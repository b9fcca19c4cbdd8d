package bootstrap

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// codes has the exit code for each server. It is 0 for servers that are not in the map.
type codes map[string]int

func always(code int) codes { return codes{ours: code, gitlab: code, nimbolus: code} }

// during changes a node and applies, while one kind of request has faults. The apply must end with
// the code for the server. The next apply must end with 0 and deploy nothing, because no deploy was
// forgotten.
func during(op foreigntest.Op, want codes, faults ...foreigntest.Fault) func(*testing.T, *rig) string {
	return func(t *testing.T, r *rig) string {
		r.change()
		stored := len(r.host.Stored())
		r.host.Fault(op, faults...)
		first := r.run("apply")
		left := r.host.Left()
		r.host.Calm()
		if first.code != want[r.kind] || len(first.deployed) != 1 {
			t.Fatalf("apply: code %d (%v), deployed %q, want %d and the changed node\n%s", first.code, first.err, first.deployed, want[r.kind], tail(first.stderr))
		}
		if left == len(faults) {
			t.Error("no fault was reached")
		}
		next := r.wantCode(t, 0, "apply")
		if len(next.deployed) != 0 {
			t.Errorf("the next apply deployed %q", next.deployed)
		}
		all := r.host.Stored()
		if n := len(distinct(all[stored:])); n != 1 {
			t.Errorf("%d states were stored, want one", n)
		}
		// A failed save uses up a serial: tofu raises it for errored.tfstate.
		if was, is := all[stored-1].Meta.Serial, all[len(all)-1].Meta.Serial; first.code == 0 && is != was+1 {
			t.Errorf("serial %d was stored after %d", is, was)
		}
		return fmt.Sprintf("%d -> 0", first.code)
	}
}

func distinct(all []foreigntest.Stored) map[string]bool {
	seen := map[string]bool{}
	for _, s := range all {
		seen[string(s.Body)] = true
	}
	return seen
}

// refused applies while the server gives wrong responses. The apply must end with the code, and
// deploy and store nothing. When the server works again, the next apply must deploy the change.
func refused(code int, says string, answer func(state []byte) foreigntest.Fault, times int) func(*testing.T, *rig) string {
	return func(t *testing.T, r *rig) string {
		r.change()
		stored := len(r.host.Stored())
		r.host.Fault(foreigntest.Get, foreigntest.Times(times, answer(r.state(t)))...)
		first := r.run("apply")
		r.host.Calm()
		if first.code != code || len(first.deployed) != 0 || len(r.host.Stored()) != stored {
			t.Fatalf("apply: code %d (%v), deployed %q, %d states stored; want %d and none", first.code, first.err, first.deployed, len(r.host.Stored())-stored, code)
		}
		if !strings.Contains(first.err.Error(), says) {
			t.Errorf("apply says %q, want something about %q", first.err, says)
		}
		if next := r.wantCode(t, 0, "apply"); len(next.deployed) != 1 {
			t.Errorf("the next apply deployed %q", next.deployed)
		}
		return fmt.Sprintf("%d -> 0", first.code)
	}
}

func status(code int) func([]byte) foreigntest.Fault {
	return func([]byte) foreigntest.Fault {
		if code == http.StatusOK { // with no body
			return foreigntest.Fault{Answer: func([]byte) (int, string) { return code, "" }}
		}
		return foreigntest.Fault{Status: code}
	}
}

// changed returns the state with some other fields.
func changed(fields map[string]any) func([]byte) foreigntest.Fault {
	return func(state []byte) foreigntest.Fault {
		for path, v := range fields {
			if n, ok := v.(int); ok && path == "serial" {
				ref, err := api.ParseMeta(state)
				if err != nil {
					return foreigntest.Fault{}
				}
				v = int(ref.Serial) + n
			}
			if b, err := sjson.SetBytes(state, path, v); err == nil {
				state = b
			}
		}
		return foreigntest.Fault{Status: http.StatusOK, Body: string(state)}
	}
}

func page([]byte) foreigntest.Fault { return foreigntest.Page() }

func truncated([]byte) foreigntest.Fault { return foreigntest.Fault{Truncate: true} }

// killed ends tofu with a signal in the middle of a request or a deploy. The run must end with code 1 and release the lock.
// again is how many nodes the next run deploys.
func killed(where string, again int, signal syscall.Signal) func(*testing.T, *rig) string {
	return func(t *testing.T, r *rig) string {
		r.change()
		kill := func() { r.endTofu(signal) }
		stored := len(r.host.Stored())
		deploy := r.deploy
		switch where {
		case "create":
			r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict { kill(); return deploy(ctx, req) }
		case "lock": // of the plan; the later locks of tofu end at the relay
			r.host.Fault(foreigntest.Lock, foreigntest.Fault{After: kill})
		case "post": // it arrives long after tofu has died
			r.host.Fault(foreigntest.Post, foreigntest.Fault{Before: kill, Delay: 500 * time.Millisecond})
		case "stored":
			r.host.Fault(foreigntest.Post, foreigntest.Fault{After: kill})
		case "unlock":
			r.host.Fault(foreigntest.Unlock, foreigntest.Fault{Before: kill})
		}
		first := r.run("apply")
		r.deploy = deploy
		if arrived := len(r.host.Stored()) - stored; arrived != 1-again {
			t.Errorf("%d states arrived, want %d", arrived, 1-again)
		}
		return r.afterKill(t, first, again, tfhosts.ExitFailed)
	}
}

// interruptedTwice interrupts tofu during a deploy, and again while it stores the state because of that. It then releases its
// lock, and may send one more state. The server refuses that one, so it must be in the journal until the next run.
func interruptedTwice(t *testing.T, r *rig) string {
	r.change()
	r.host.Fault(foreigntest.Post, foreigntest.Fault{Before: func() {
		r.signalTofu(syscall.SIGINT, func() bool { return r.hasPrinted("Two interrupts received") })
	}})
	deploy := r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		r.signalTofu(syscall.SIGINT, func() bool { return ctx.Err() != nil }) // tofu ends its provisioner
		return deploy(ctx, req)
	}
	first := r.run("apply")
	r.deploy = deploy
	return r.afterKill(t, first, 1, tfhosts.ExitFailed, tfhosts.ExitSalvage)
}

// afterKill checks a run whose tofu was killed, which must have one of the exit codes, and the next run, which must deploy the
// given number of nodes.
func (r *rig) afterKill(t *testing.T, first outcome, again int, want ...int) string {
	t.Helper()
	r.host.Calm()
	if !slices.Contains(want, first.code) {
		t.Fatalf("apply: code %d (%v), want one of %d\n%s", first.code, first.err, want, tail(first.stderr))
	}
	if id := r.lockHolder(t); id != "" {
		t.Errorf("the lock is held by %q", id)
	}
	next := r.wantCode(t, 0, "apply")
	if len(next.deployed) != again {
		t.Errorf("the next apply deployed %q, want %d", next.deployed, again)
	}
	return fmt.Sprintf("%d -> 0", first.code)
}

// wrapperKilled kills tf-hosts at an operation and, if both is set, also its tofu. The next run
// adopts a tofu that is still running, and otherwise reclaims the lock of the dead run.
func wrapperKilled(op string, both bool) func(*testing.T, *rig) string {
	return func(t *testing.T, r *rig) string {
		r.change()
		r.killApply(t, op)
		if both {
			r.endTofu(syscall.SIGKILL)
		}
		// The state was in the journal before it was sent.
		return "killed -> " + r.reclaimed(t, "apply", 0)
	}
}

// reclaimed runs the verb again with TF_RECLAIM_OWN_LOCK=1. It must deploy at most the given number
// of nodes. If the server reports a login instead of user@host, tf-hosts can only reclaim a lock
// that is in its ledger; it must refuse others, which force-unlock releases.
func (r *rig) reclaimed(t *testing.T, verb string, deploys int) string {
	t.Helper()
	r.reclaim = true
	defer func() { r.reclaim = false }()
	held := r.lockHolder(t)
	ledger, err := state.ReadLedger(r.workDir())
	if err != nil {
		t.Fatal(err)
	}
	next := r.run(verb)
	how := ""
	if r.kind == gitlab && held != "" && !slices.ContainsFunc(ledger.Locks, func(l state.LockRef) bool { return l.ID == held }) && next.code == tfhosts.ExitLocked {
		if r.lockHolder(t) != held {
			t.Error("a lock of somebody else was released")
		}
		boot := r.boot
		r.boot = false
		r.wantCode(t, 0, "force-unlock", held)
		r.boot = boot
		next = r.run(verb)
		how = "4 -> force-unlock 0 -> "
	}
	if next.code != 0 || len(next.deployed) > deploys {
		t.Fatalf("the next %s: code %d (%v), deployed %q\n%s", verb, next.code, next.err, next.deployed, tail(next.stderr))
	}
	return how + "0"
}

// killedHolder kills tf-hosts and its tofu while they have the lock, before anything is done. The
// next run must release the lock, which the server may report as somebody else's.
func killedHolder(t *testing.T, r *rig) string {
	r.change()
	r.killApply(t, "relay.get")
	r.endTofu(syscall.SIGKILL)
	held := r.lockHolder(t)
	if held == "" {
		t.Fatal("no lock is held")
	}
	r.wantCode(t, tfhosts.ExitLocked, "taint", "-lock-timeout=0s", "prod.app0") // not asked to reclaim
	if r.lockHolder(t) != held {
		t.Error("the lock was released without being asked to")
	}
	how := r.reclaimed(t, "apply", 1)
	if how != "0" {
		t.Errorf("a lock of the ledger was not reclaimed: %s", how)
	}
	return "killed -> 4 -> " + how
}

// storeFails makes our server die at an operation of its store, and starts it again.
func storeFails(op string) func(*testing.T, *rig) string {
	return func(t *testing.T, r *rig) string {
		var once sync.Once
		f := func(at string) (err error) {
			if at == op {
				once.Do(func() {
					r.host.Bounce(100*time.Millisecond, nil)
					err = fmt.Errorf("power cut at %s", op)
				})
			}
			return err
		}
		r.storeFault.Store(&f)
		defer r.storeFault.Store(nil)
		r.change()
		if out := r.wantCode(t, 0, "apply"); len(out.deployed) != 1 {
			t.Errorf("deployed %q", out.deployed)
		}
		if out := r.wantCode(t, 0, "apply"); len(out.deployed) != 0 {
			t.Errorf("the next apply deployed %q", out.deployed)
		}
		return "0 -> 0"
	}
}

// restarted stops the server in the middle of an apply, when the state arrives, and starts it
// again, with or without its locks.
func restarted(away time.Duration, forget bool) func(*testing.T, *rig) string {
	return func(t *testing.T, r *rig) string {
		between := func() {}
		if forget {
			between = r.forget
		}
		return during(foreigntest.Post, codes{}, foreigntest.Fault{DropBefore: true, Before: func() { r.host.Bounce(away, between) }})(t, r)
	}
}

// migrationKilled kills a bootstrap during its migration. The same command must complete it, and
// keep the lineage of cycle 1.
func migrationKilled(op string) func(*testing.T, *rig) string {
	return func(t *testing.T, r *rig) string {
		code, out := r.process(t, op, func(o *order) { o.Verb, o.Bootstrap = "apply", true })
		if code != -1 {
			t.Fatalf("bootstrap: code %d, want to be killed at %s\n%s", code, op, tail(out))
		}
		local, err := os.ReadFile(filepath.Join(r.workDir(), "terraform.tfstate"))
		if err != nil {
			t.Fatal(err)
		}
		r.boot = true
		defer func() { r.boot = false }()
		how := r.reclaimed(t, "apply", 1)
		if _, err := os.Stat(filepath.Join(r.workDir(), "terraform.tfstate")); err == nil {
			t.Error("a local state is left over")
		}
		if first := r.host.Stored()[0].Body; string(first) != string(local) {
			t.Error("what was stored first is not the state of cycle 1")
		}
		return "killed -> " + how
	}
}

// migrationFault bootstraps while one kind of request has faults.
func migrationFault(op foreigntest.Op, faults ...foreigntest.Fault) func(*testing.T, *rig) string {
	return func(t *testing.T, r *rig) string {
		r.host.Fault(op, faults...)
		r.boot = true
		defer func() { r.boot = false }()
		out := r.run("apply")
		r.host.Calm()
		if id := r.lockHolder(t); id != "" {
			t.Errorf("the lock is held by %q after the bootstrap", id)
		}
		if out.code != 0 {
			t.Fatalf("bootstrap: code %d (%v)\n%s", out.code, out.err, tail(out.stderr))
		}
		return "0"
	}
}

// detachFault destroys a graph that serves its own state. Either the server vanishes before the
// lock is released, or tf-hosts is killed at op.
func detachFault(op string) func(*testing.T, *rig) string {
	return func(t *testing.T, r *rig) string {
		r.boot = true
		r.wantCode(t, 0, "apply")
		r.boot = false
		lineage := r.host.Stored()[0].Meta.Lineage
		how := "0"
		switch op {
		case "":
			r.fault = func(at string) error {
				if at == "detach.unlock" {
					r.host.Stop()
				}
				return nil
			}
			r.wantCode(t, 0, "destroy")
			r.fault = nil
		default:
			code, out := r.process(t, op, func(o *order) { o.Verb = "destroy" })
			if code != -1 {
				t.Fatalf("destroy: code %d, want to be killed at %s\n%s", code, op, tail(out))
			}
			how = "killed -> " + r.reclaimed(t, "destroy", 0)
		}
		local, err := os.ReadFile(filepath.Join(r.workDir(), "terraform.tfstate"))
		if err != nil {
			t.Fatal(err)
		}
		ref, err := api.ParseMeta(local)
		if err != nil || ref.Lineage != lineage || ref.Resources != 0 {
			t.Errorf("the local state: %+v, %v; want lineage %s without resources", ref, err, lineage)
		}
		return how
	}
}

// hung makes one request hang while the operator interrupts the run.
func hung(op foreigntest.Op, skip, deployed int) func(*testing.T, *rig) string {
	return func(t *testing.T, r *rig) string {
		r.change()
		faults := append(foreigntest.Times(skip, foreigntest.Fault{}),
			foreigntest.Fault{Before: r.interruptTofu})
		r.host.Fault(op, faults...)
		out := r.run("apply")
		r.host.Calm()
		if len(out.deployed) != deployed || out.code != tfhosts.ExitInterrupted && (out.code != 0 || deployed != 1) {
			t.Errorf("apply: code %d (%v), deployed %q", out.code, out.err, out.deployed)
		}
		if id := r.lockHolder(t); id != "" {
			t.Errorf("the lock is held by %q", id)
		}
		if next := r.wantCode(t, 0, "apply"); len(next.deployed) != 1-deployed {
			t.Errorf("the next apply deployed %q", next.deployed)
		}
		return fmt.Sprintf("%d -> 0", out.code)
	}
}

// notReclaimed refuses a LOCK with a response that proves nothing about the holder.
func notReclaimed(answer func(body []byte) (int, string)) func(*testing.T, *rig) string {
	return func(t *testing.T, r *rig) string {
		r.change()
		r.reclaim = true
		defer func() { r.reclaim = false }()
		unlocks := r.host.Served(foreigntest.Unlock)
		r.host.Fault(foreigntest.Lock, foreigntest.Times(100, foreigntest.Fault{Answer: answer})...)
		out := r.run("apply")
		r.host.Calm()
		if out.code != tfhosts.ExitLocked || len(out.deployed) != 0 || r.host.Served(foreigntest.Unlock) != unlocks {
			t.Errorf("apply: code %d (%v), deployed %q, %d unlocks; want 4 and none", out.code, out.err, out.deployed, r.host.Served(foreigntest.Unlock)-unlocks)
		}
		r.wantCode(t, 0, "apply")
		return "4 -> 0"
	}
}

// foreignHolder takes the lock as another person, who may have the same user name.
func foreignHolder(t *testing.T, r *rig) string {
	c := r.client()
	info := client.NewLockInfo("apply", `{"run_id":"x","machine_id":"another","pid":7}`)
	if err := c.Lock(t.Context(), info); err != nil {
		t.Fatal(err)
	}
	r.reclaim = true
	defer func() { r.reclaim = false }()
	out := r.wantCode(t, tfhosts.ExitLocked, "apply", "-lock-timeout=0s")
	if !strings.Contains(out.err.Error(), info.ID) || r.lockHolder(t) != info.ID {
		t.Errorf("apply says %v and leaves the lock to %q, want %q", out.err, r.lockHolder(t), info.ID)
	}
	if r.kind == gitlab && !strings.Contains(out.err.Error(), "ann") {
		t.Errorf("apply does not name the holder: %v", out.err)
	}
	r.reclaim = false
	r.wantCode(t, 0, "force-unlock", info.ID)
	r.wantCode(t, 0, "apply")
	return "4 -> force-unlock 0 -> 0"
}

// deadHolder takes the lock as a dead run of this machine.
func deadHolder(t *testing.T, r *rig) string {
	info, err := workdir.ThisRun("dead")
	if err != nil {
		t.Fatal(err)
	}
	info.StartTime++ // the process with this PID is a different one
	if err := r.client().Lock(t.Context(), client.NewLockInfo("OperationTypeApply", info.Encode())); err != nil {
		t.Fatal(err)
	}
	r.wantCode(t, tfhosts.ExitLocked, "taint", "-lock-timeout=0s", "prod.app0")
	return "4 -> " + r.reclaimed(t, "apply", 0)
}

// unlockedInTheMiddle releases the lock of a running apply from another machine.
func unlockedInTheMiddle(want codes) func(*testing.T, *rig) string {
	return func(t *testing.T, r *rig) string {
		r.change()
		operator := r.onMachine("other-machine")
		deploy := r.deploy
		defer func() { r.deploy = deploy }()
		r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
			if out := operator.run("force-unlock", r.lockHolder(t)); out.code != 0 {
				t.Errorf("force-unlock: code %d, %v", out.code, out.err)
			}
			return deploy(ctx, req)
		}
		first := r.run("apply")
		if first.code != want[r.kind] || len(first.deployed) != 1 {
			t.Fatalf("apply: code %d (%v), want %d\n%s", first.code, first.err, want[r.kind], tail(first.stderr))
		}
		if next := r.wantCode(t, 0, "apply"); len(next.deployed) != 0 {
			t.Errorf("the next apply deployed %q", next.deployed)
		}
		return fmt.Sprintf("%d -> 0", first.code)
	}
}

// lostBehindTheLook answers the reads of tf-hosts correctly, and gives tofu another state.
func lostBehindTheLook(answer func([]byte) foreigntest.Fault) func(*testing.T, *rig) string {
	return func(t *testing.T, r *rig) string {
		r.change()
		stored := len(r.host.Stored())
		r.host.Fault(foreigntest.Get, append(foreigntest.Times(2, foreigntest.Fault{}), foreigntest.Times(20, answer(r.state(t)))...)...)
		first := r.run("apply")
		r.host.Calm()
		if first.code != tfhosts.ExitLostState || len(first.deployed) != 0 || len(r.host.Stored()) != stored {
			t.Fatalf("apply: code %d (%v), deployed %q; want 3 and none", first.code, first.err, first.deployed)
		}
		r.wantCode(t, 0, "apply")
		return "3 -> 0"
	}
}

// wrongPassword uses a server for which the password is a part of the state's name, so that a wrong
// one leads to an empty state.
func wrongPassword(t *testing.T, r *rig) string {
	r.change()
	stored := len(r.host.Stored())
	r.setup.Backend.Password = "wrong"
	out := r.run("apply")
	r.setup.Backend.Password = foreigntest.NimbolusPassword
	if out.code != tfhosts.ExitLostState || len(out.deployed) != 0 || len(r.host.Stored()) != stored {
		t.Fatalf("apply: code %d (%v), deployed %q; want 3 and none", out.code, out.err, out.deployed)
	}
	r.wantCode(t, 0, "apply")
	return "3 -> 0"
}

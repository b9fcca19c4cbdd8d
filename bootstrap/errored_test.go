package bootstrap

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// The backend refuses the state, the relay cannot write it into the journal, and tofu
// cannot write errored.tfstate.
func TestNeitherTofuNorTheRelayCanWriteTheState(t *testing.T) {
	r := newRig(t, 1)
	r.wantCode(t, 0, "apply")
	r.change()
	deploy := r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		ledger, err := state.ReadLedger(r.workDir())
		if err == nil {
			err = os.Mkdir(filepath.Join(r.workDir(), "runs", ledger.Run.RunID, workdir.ErroredState), 0o700)
		}
		if err != nil {
			t.Error(err)
		}
		return deploy(ctx, req)
	}
	r.fault = func(op string) error {
		if op == "journal.write" {
			return errors.New("no space left on device")
		}
		return nil
	}
	r.host.Fault(foreigntest.Post, foreigntest.Times(5, foreigntest.Fault{Status: 400})...)
	r.wantCode(t, tfhosts.ExitSalvage, "apply")
	r.host.Calm()
	r.deploy, r.fault = deploy, nil
	if out := r.wantCode(t, 0, "apply"); !cmp.Equal(out.deployed, []string{}) {
		t.Errorf("the next apply deployed %q", out.deployed)
	}
	r.whole(t)
}

// A crash or a full disk cuts errored.tfstate off. The journal has the whole state,
// and the damaged file must not prevent the recovery.
func TestSlowADamagedErroredStateIsReplaced(t *testing.T) {
	for name, size := range map[string]int64{"empty": 0, "cut off": 100} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, 1)
			r.wantCode(t, 0, "apply")
			r.change()
			r.host.Fault(foreigntest.Post, foreigntest.Times(5, foreigntest.Fault{Status: 413})...)
			if out := r.wantCode(t, tfhosts.ExitSalvage, "apply"); !strings.Contains(out.err.Error(), "too large") {
				t.Errorf("%q does not say why the state was refused", out.err)
			}
			r.host.Calm()
			// Restore the files as they are if the program dies before it looks for a state that
			// tofu left.
			ledger := r.ledger(t)
			errored := filepath.Join(r.workDir(), "runs", ledger.Run.RunID, workdir.ErroredState)
			if err := os.WriteFile(errored, []byte(strings.Repeat("{", int(size))), 0o600); err != nil {
				t.Fatal(err)
			}
			if out := r.wantCode(t, 0, "apply"); !cmp.Equal(out.deployed, []string{}) {
				t.Errorf("the next apply deployed %q again", out.deployed)
			}
			r.whole(t)
		})
	}
}

// smallDisk puts the working directory on a small disk. fill fills that disk completely, and free
// makes room again.
func (r *rig) smallDisk(t *testing.T) (fill, free func()) {
	t.Helper()
	disk := filepath.Join(r.dir, "work")
	if err := workdir.MakePrivate(disk); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("tmpfs", disk, "tmpfs", 0, "size=16m,mode=0700"); err != nil {
		if os.Getenv("TF_HOSTS_REQUIRE_HOSTS") == "1" {
			t.Fatal(err)
		}
		t.Skip("needs root")
	}
	t.Cleanup(func() {
		if err := unix.Unmount(disk, 0); err != nil {
			t.Error(err)
		}
	})
	filler := filepath.Join(disk, "filler")
	fill = func() {
		f, err := os.Create(filler)
		if err != nil {
			t.Error(err)
			return
		}
		defer f.Close()
		for err == nil {
			_, err = f.Write(make([]byte, 4096))
		}
		if !errors.Is(err, unix.ENOSPC) {
			t.Error(err)
		}
	}
	return fill, func() {
		if err := os.Remove(filler); err != nil {
			t.Error(err)
		}
	}
}

// The disk of the state directory becomes full during an apply, and the backend refuses
// the state.
func TestDiskIsFullAndTheStateIsRefused(t *testing.T) {
	refuse := func(r *rig) {
		r.host.Fault(foreigntest.Post, foreigntest.Times(5, foreigntest.Fault{Status: 413})...)
	}
	t.Run("another disk has room", func(t *testing.T) {
		r := newRig(t, 1)
		fill, free := r.smallDisk(t)
		r.wantCode(t, 0, "apply")
		r.change()
		deploy := r.deploy
		r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict { fill(); return deploy(ctx, req) }
		refuse(r)
		r.wantCode(t, tfhosts.ExitSalvage, "apply")
		r.host.Calm()
		r.deploy = deploy
		left := r.waiting(t)
		if len(left) != 1 {
			t.Fatalf("%q wait, want one state", left)
		}
		saved, err := filepath.EvalSymlinks(left[0])
		if err != nil {
			t.Fatal(err)
		}
		if body, err := os.ReadFile(saved); err != nil || !strings.Contains(string(body), "change1-app0.drv") {
			t.Errorf("%s does not hold the state of the apply: %v, %s", saved, err, body)
		}
		free()
		if out := r.wantCode(t, 0, "apply"); len(out.deployed) > 0 {
			t.Errorf("the next apply deployed %q again", out.deployed)
		}
		r.whole(t)
		if _, err := os.Stat(filepath.Dir(saved)); err == nil {
			t.Errorf("%s is left over", saved)
		}
	})
	t.Run("all disks are full", func(t *testing.T) {
		r := newRig(t, 1)
		fill, free := r.smallDisk(t)
		r.wantCode(t, 0, "apply")
		r.change()
		deploy := r.deploy
		r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict { fill(); return deploy(ctx, req) }
		refuse(r)
		r.wrap = []string{"unshare", "--mount", "sh", "-c", `
			exec 7<"${1%/*}" 8<"${2%/*}" 9<"${0%/work}" # which can be in one of these directories
			for dir in /var/tmp /dev/shm; do mount -t tmpfs -o size=4k tmpfs $dir && echo >$dir/filler || exit 99; done
			mkdir -p "${0%/work}" && mount --no-canonicalize --rbind /proc/self/fd/9 "${0%/work}" || exit 99
			mkdir -p "${1%/*}" && mount --no-canonicalize --rbind /proc/self/fd/7 "${1%/*}" || exit 99
			mkdir -p "${2%/*}" && mount --no-canonicalize --rbind /proc/self/fd/8 "${2%/*}" || exit 99
			TMPDIR=$0 exec "$2"`, filepath.Join(r.dir, "work"), r.find.Explicit}
		code, out := r.process(t, "", func(o *order) { o.Verb = "apply" })
		if code != tfhosts.ExitSalvage {
			t.Fatalf("apply: code %d, want 7\n%s", code, tail(out))
		}
		r.host.Calm()
		r.deploy = deploy
		free()
		printed := filepath.Join(r.dir, "printed.tfstate")
		for line := range strings.Lines(out) {
			if _, err := api.ParseMeta([]byte(line)); err == nil {
				if err := os.WriteFile(printed, []byte(line), 0o600); err != nil {
					t.Fatal(err)
				}
			}
		}
		r.wantCode(t, 0, "state-push", printed)
		if out := r.wantCode(t, 0, "apply"); len(out.deployed) > 0 {
			t.Errorf("the next apply deployed %q again", out.deployed)
		}
		r.whole(t)
	})
}

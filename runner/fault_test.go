package runner_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

func TestSlowHostThatCannotBeReached(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{NoPenalties: true})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "reach"})

	wrongKey := b.node("")
	wrongKey.HostKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHhGgKPiBkYcVn6MU2AnfHUlWZ4CQNjaUD7CKQGkQIYr"
	noKeyFile := b.node("")
	noKeyFile.KeyFile = filepath.Join(t.TempDir(), "absent")
	badOption := b.node("")
	badOption.SSHOpts = `["Frobnicate=yes"]`
	nobody := b.node("")
	nobody.Username = "nobody-here"
	nowhere := b.node("")
	nowhere.Host = b.fleet.Gateway() // nothing listens there on this port
	nowhere.SSHOpts = `["Port=9"]`
	for _, tt := range []struct {
		name string
		node tfhosts.Node
		want tfhosts.Status
		says string
	}{
		{"another host key", wrongKey, tfhosts.HostKeyChanged, "has changed"},
		{"a user without a key", nobody, tfhosts.AuthFailed, "nobody-here"},
		{"no key file", noKeyFile, tfhosts.AuthFailed, noKeyFile.KeyFile},
		{"an unknown ssh option", badOption, tfhosts.Unreachable, "Frobnicate"},
		{"nothing listens", nowhere, tfhosts.Unreachable, b.fleet.Gateway()},
	} {
		t.Run(tt.name, func(t *testing.T) {
			v := b.deploy(runner.Request{Node: tt.node, Built: c.Out})
			b.want(v, tt.want, old)
			if !strings.Contains(v.Message, tt.says) {
				t.Errorf("sentence = %q, want %q in it", v.Message, tt.says)
			}
		})
	}

	t.Run("a build that failed", func(t *testing.T) {
		b.ops()
		v := b.deploy(runner.Request{BuildErr: errors.New("builder failed")})
		b.want(v, tfhosts.BuildFailed, old)
		if ops := b.ops(); len(ops) != 0 {
			t.Errorf("operations = %v, want no connection", ops)
		}
	})

	t.Run("a system that does not build", func(t *testing.T) {
		broken, err := fleettest.NewClosure(filepath.Join(t.TempDir(), "c"), fleettest.ClosureSpec{Name: "broken", BuildFails: true})
		if err != nil {
			t.Fatal(err)
		}
		v := b.deploy(runner.Request{Node: b.node(broken.File)})
		b.want(v, tfhosts.BuildFailed, old)
		if !strings.Contains(v.Message, "this system does not build") {
			t.Errorf("sentence = %q, want the builder's words", v.Message)
		}
	})
}

func TestSlowDiskFull(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{StoreMiB: 16})
	old := b.system().Running
	b.row(t, "it is known before the first byte", func(t *testing.T) {
		c := b.closure(fleettest.ClosureSpec{Name: "big", PayloadPaths: 3, PayloadBytes: 8 << 20})
		v := b.deploy(runner.Request{Built: c.Out})
		b.want(v, tfhosts.CopyFailed, old)
		if v.BytesCopied != 0 || !strings.Contains(v.Message, "24.") {
			t.Errorf("verdict = %+v, want it before the first byte, with the size", v)
		}
	})
	b.row(t, "the copy fails, and the activation goes on", func(t *testing.T) {
		// Something else uses the free space after the check.
		b.cfg.Fault = func(op string) error {
			if op == "copy" {
				b.shell("head -c 9000000 /dev/zero >/nix/store/.fill")
			}
			return nil
		}
		fits := b.closure(fleettest.ClosureSpec{Name: "fits", PayloadPaths: 1, PayloadBytes: 10 << 20})
		b.ops()
		v := b.deploy(runner.Request{Built: fits.Out})
		b.want(v, tfhosts.CopyFailed, old)
		if !strings.Contains(v.Message, "disk is full") {
			t.Errorf("sentence = %q, want the full disk", v.Message)
		}
		if ops := b.ops(); slices.Contains(ops, "activate.start") {
			t.Errorf("operations = %v, want none after the copy", ops)
		}
		if free := b.shell("rm /nix/store/.fill; df -Pk /nix/store | awk 'NR==2 {print $4}'"); len(free) < 5 || free < "13000" {
			t.Errorf("%s KiB are free after the failed copy, want the partial path gone", free)
		}
	})
	b.failAt()
	b.row(t, "no inodes are left", func(t *testing.T) {
		leave := func(n int) {
			b.shell(fmt.Sprintf("mount -o remount,nr_inodes=$(($(df -Pi /nix/store | awk 'NR == 2 {print $3}') + %d)) /nix/store", n))
		}
		defer b.shell("mount -o remount,nr_inodes=100000 /nix/store")
		c := b.closure(fleettest.ClosureSpec{Name: "many", PayloadPaths: 3})
		for _, row := range []struct {
			left int
			says string
		}{{2, "free inodes"}, {12, " inodes free)"}} { // the second copy leaves files behind
			leave(row.left)
			v := b.deploy(runner.Request{Built: c.Out})
			b.want(v, tfhosts.CopyFailed, old)
			if !strings.Contains(v.Message, row.says) || (v.BytesCopied == 0) != (row.left == 2) {
				t.Errorf("with %d inodes: %q after %d bytes, want %q", row.left, v.Message, v.BytesCopied, row.says)
			}
		}
	})
	b.row(t, "the boot partition is full, and services are switched for nothing", func(t *testing.T) {
		b.shell(`default=$(readlink /boot/default); mount -t tmpfs -o size=64k none /boot; ln -s "$default" /boot/default; mkdir /boot/kernels`)
		defer b.shell("umount /boot")
		c := b.closure(fleettest.ClosureSpec{Name: "kernel", Files: map[string]string{"kernel": strings.Repeat("k", 100_000)}})
		b.ops()
		v := b.deploy(runner.Request{Built: c.Out})
		b.want(v, tfhosts.CheckRefused, old)
		if !strings.Contains(v.Message, "/boot/kernels") || slices.Contains(b.ops(), "activate.start") {
			t.Errorf("sentence = %q, want the boot partition, and no activation", v.Message)
		}
	})
	b.row(t, "nothing can be recorded, and the record stays", func(t *testing.T) {
		b.shell("mount --bind /nix/var/nix /nix/var/nix; mount --rbind /nix/var /nix/var; mount -o remount,bind,ro /nix/var")
		c := b.closure(fleettest.ClosureSpec{Name: "unrecorded"})
		v := b.deploy(runner.Request{Built: c.Out})
		b.want(v, tfhosts.CheckRefused, old)
		if !strings.Contains(v.Message, "could not be started") {
			t.Errorf("sentence = %q, want an activation that could not be started", v.Message)
		}
	})
}

func TestSlowSystemThatCannotRun(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "omit", Omit: []string{"nixos-version"}})
	v := b.deploy(runner.Request{Built: c.Out})
	b.want(v, tfhosts.CheckRefused, old)
	if !strings.Contains(v.Message, "nixos-version") {
		t.Errorf("sentence = %q, want nixos-version", v.Message)
	}

	// A system for another processor is refused before the copy.
	const other = "riscv64-linux"
	c = b.closure(fleettest.ClosureSpec{Name: "riscv", Files: map[string]string{"system": other}})
	v = b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{OnInhibitor: "boot"}})
	b.want(v, tfhosts.CheckRefused, old)
	if !strings.Contains(v.Message, other) || v.BytesCopied != 0 {
		t.Errorf("verdict = %+v, want both processors and nothing copied", v)
	}
}

func TestSlowVanishedDeployerHoldsAPath(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.closure(fleettest.ClosureSpec{Name: "vanished"})
	// This looks like a Nix that waits for data from a deployer that is gone.
	b.shell(`mkdir -p /run/tf-hosts/copy
		setsid perl -e 'use Fcntl ":flock"; $0 = "nix-store"; open F, ">>", shift; flock F, LOCK_EX; sleep 600' ` + c.Out + `.lock >/dev/null 2>&1 </dev/null &
		echo gone-deployer >/run/tf-hosts/copy/$!`)
	b.want(b.deploy(runner.Request{Built: c.Out}), tfhosts.Deployed, c.Out)
}

// whileCopying calls a function once, in the middle of the next copy. The copy is slow until the function returns. The
// returned function waits for the result.
func (b *bed) whileCopying(act func() error) (acted func() error) {
	b.t.Helper()
	if err := b.host.SetRate(b.t.Context(), 10e6); err != nil {
		b.t.Fatal(err)
	}
	ended := make(chan error, 1)
	begin := sync.OnceFunc(func() {
		go func() { ended <- errors.Join(act(), b.host.SetRate(b.t.Context(), 0)) }()
	})
	var begun atomic.Bool
	next := b.cfg.Events
	b.cfg.Events = func(e tfhosts.Event) {
		if e.Kind == tfhosts.EventBytes && e.Done > e.Total/10 && e.Done < e.Total {
			begun.Store(true)
			begin()
		}
		next(e)
	}
	return func() error {
		if !begun.Load() {
			return errors.New("the copy was over before its middle was seen")
		}
		return <-ended
	}
}

// The garbage collector removes a path that an incomplete copy had left and that nothing protects yet.
func TestSlowGarbageCollectionDuringTheCopy(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.closure(fleettest.ClosureSpec{Name: "collected", PayloadPaths: 12, PayloadBytes: 1 << 20, PayloadIsRandom: true})
	payload, err := os.ReadFile(filepath.Join(c.Out, "payload"))
	if err != nil {
		t.Fatal(err)
	}
	left := strings.Fields(string(payload))[0]
	if err := b.host.CopyClosure(t.Context(), left); err != nil {
		t.Fatal(err)
	}
	collected := b.whileCopying(func() error {
		_, err := b.host.Exec(t.Context(), "nix-store", "--delete", left)
		return err
	})
	v := b.deploy(runner.Request{Built: c.Out})
	if err := collected(); err != nil {
		t.Fatal(err)
	}
	b.want(v, tfhosts.Deployed, c.Out)
}

// cutUntilNoticed returns a function for the next deploy. It cuts the network of the host until the deployer has noticed
// that its connection is lost, and logs in again.
func (b *bed) cutUntilNoticed() (cut func() error) {
	dial, noticed := b.cfg.Dial, make(chan struct{})
	var down atomic.Bool
	b.cfg.Dial = func(ctx context.Context, target remote.Target) (*remote.Conn, error) {
		if down.CompareAndSwap(true, false) {
			close(noticed)
		}
		return dial(ctx, target)
	}
	return func() error {
		ctx := context.WithoutCancel(b.t.Context())
		err := b.host.Cut(ctx)
		down.Store(true)
		select {
		case <-noticed:
		case <-time.After(time.Minute):
			err = errors.Join(err, errors.New("the deployer does not notice that its connection is lost"))
		}
		return errors.Join(err, b.host.Restore(ctx))
	}
}

func TestSlowConnectionCutDuringTheCopy(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.closure(fleettest.ClosureSpec{Name: "cutcopy", PayloadPaths: 20, PayloadBytes: 1 << 20, PayloadIsRandom: true})
	cut := b.whileCopying(b.cutUntilNoticed())
	v := b.deploy(runner.Request{Built: c.Out})
	if err := cut(); err != nil {
		t.Fatal(err)
	}
	b.want(v, tfhosts.Deployed, c.Out)
	if v.BytesCopied > 38<<20 {
		t.Errorf("BytesCopied = %d, want what had arrived not to be sent twice", v.BytesCopied)
	}
}

func TestSlowDrop(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "drop"})
	for _, tt := range []struct {
		op   string
		want tfhosts.Status
		path string
	}{
		{"connect", tfhosts.NotStarted, old},
		{"copy", tfhosts.NotStarted, old},
		{"activate.wait", tfhosts.Deployed, c.Out},
	} {
		t.Run(tt.op, func(t *testing.T) {
			ctx, interrupt := context.WithCancel(t.Context())
			b.cfg.Fault = func(op string) error {
				if op == tt.op {
					interrupt()
				}
				return nil
			}
			v := runner.New(b.cfg).Deploy(ctx, runner.Request{Name: "prod.h1", Node: b.node(""), Built: c.Out})
			b.want(v, tt.want, tt.path)
		})
	}
}

// idle checks that the unit of the only record on the host, D, has ended completely. Its last command
// works on the record, too.
const idle = `D=$(echo /run/tf-hosts-run.*) COPY=$(echo /nix/var/tf-hosts-run.*)
ended() { grep -q '^verdict ' "$D/record"; }
idle() { case $(systemctl is-active "tf-hosts-${D#*.}.service") in inactive | failed | unknown) ;; *) false ;; esac; }
`

// If a run fails before it has finished and read the record of a killed deployer, the next run does it.
func TestSlowFaultAtALeftRecord(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "left"})
	req := runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Guard: 2}}}
	for _, tt := range []struct{ op, prepare, reported string }{
		{"record.read", "", "rolled_back no confirmation within 2 s"},
		// A power cut can leave a record like this.
		{"record.settle", "rm -r $D; sed -i '/^phase test/q' $COPY", "rolled_back "},
		{"record.settle", "rm -r $D; sed -i -n '/^who /p; /^phase test/p' $COPY", "rollback_failed "},
	} {
		b.failAt("activate.wait")
		if v := b.deploy(req); !v.IsError() {
			t.Fatalf("a deploy that ended in the middle = %s", v)
		}
		b.shell(idle + "until ended && idle; do sleep 0.1; done\n" + tt.prepare)

		b.failAt(tt.op)
		b.ops()
		if v := b.deploy(req); !v.IsError() || !strings.Contains(v.Message, tt.op) {
			t.Errorf("a fault at %s = %s, want a failure that names it", tt.op, v)
		}
		if ops := b.ops(); ops[len(ops)-1] != tt.op {
			t.Errorf("after a fault at %s: %v", tt.op, ops)
		}
		if s := b.system(); s.Running != old || s.Profile != old || s.Default != old {
			t.Fatalf("a fault at %s left %+v, want %s as a whole", tt.op, s, old)
		}
		b.shell("grep '^phase ' /nix/var/tf-hosts-run.*")

		b.failAt()
		good := req
		good.Settings.Limits.Guard = 0 // the default: a loaded machine may need more than 2 s to confirm
		b.want(b.deploy(good), tfhosts.Deployed, c.Out)
		b.mu.Lock()
		reported := slices.ContainsFunc(b.events, func(e tfhosts.Event) bool {
			return e.Op == "record.read" && strings.Contains(e.Message, "test since ") && strings.Contains(e.Message, tt.reported)
		})
		b.mu.Unlock()
		if !reported {
			t.Errorf("after a fault at %s the next run does not say how the unseen activation ended: %+v", tt.op, b.events)
		}
		b.forget(old, c.Out)
		b.shell(old + "/bin/switch-to-configuration boot")
	}
}

func TestBuildOnTarget(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c, err := fleettest.NewClosure(filepath.Join(t.TempDir(), "c"), fleettest.ClosureSpec{Name: "ontarget", Marker: filepath.Base(t.TempDir()) + time.Now().String()})
	if err == nil {
		err = c.Instantiate(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	old := b.system().Running
	// The host could not build with the last two.
	b.cfg.Nix = nix.New(nix.Config{Options: []string{"-L", "--cores", "1", "-j0", "--option", "post-build-hook", "/only/on/this/machine"}})
	v := b.deploy(runner.Request{Node: b.node(c.File), Settings: tfhosts.NodeSettings{BuildOn: "target"}})
	b.want(v, tfhosts.Deployed, c.Out)
	// Only the host can compare the packages, and it does so before the activation.
	b.mu.Lock()
	if !slices.ContainsFunc(b.events, func(e tfhosts.Event) bool { return e.Op == "build.log" && strings.Contains(e.Message, c.Drv) }) {
		t.Errorf("events = %+v, want the log of the build", b.events)
	}
	reported := slices.IndexFunc(b.events, func(e tfhosts.Event) bool { return e.Kind == tfhosts.EventDiff })
	started := slices.IndexFunc(b.events, func(e tfhosts.Event) bool { return e.Op == "activate.start" })
	if reported < 0 || reported > started || b.events[reported].Diff.Old != old || b.events[reported].Diff.New != c.Out || len(b.events[reported].Diff.Added) == 0 || b.events[reported].Diff.NewSize == 0 {
		t.Errorf("events = %+v, want the closure diff before the activation", b.events)
	}
	b.mu.Unlock()
	if _, err := os.Stat(c.Out); !os.IsNotExist(err) {
		t.Errorf("the system was built here too: %v", err)
	}
}

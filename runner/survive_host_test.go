package runner_test

import (
	"strconv"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

const (
	// smallDisk moves the profiles, /var/lib, /var/log and /tmp to one small file system.
	smallDisk = `mkdir /disk; mount -t tmpfs -o size=24m,nr_inodes=500 none /disk
cp -a /nix/var /disk/nix; mount --bind /disk/nix /nix/var
for dir in /var/lib /var/log /tmp; do mkdir -p /disk$dir; mount --bind /disk$dir $dir; done`
	fillBlocks = "{ cat /dev/zero >>/disk/fill || true; } 2>/dev/null"
	fillInodes = "{ n=0; while true >/disk/fill.$n; do n=$((n + 1)); done; } 2>/dev/null"
)

// hookedSystems returns two systems whose switch starts sshd, and runs /root/ACTION once if it exists.
// The host runs the first one.
func (b *bed) hookedSystems() (running, other string) {
	b.t.Helper()
	const hook = `[ ! -e "/root/$action" ] || { mv "/root/$action" /root/hook; sh -e /root/hook 8>&- || exit 9; }`
	build := func(version string) string {
		return b.closure(fleettest.ClosureSpec{Name: "hooked", Version: version, Bare: true, Behaviour: map[string]fleettest.Behaviour{
			"test": {Shell: "systemctl start ssh; " + hook}, "boot": {Shell: hook},
		}}).Out
	}
	running = build("1")
	b.want(b.deploy(runner.Request{Built: running}), tfhosts.Deployed, running)
	return running, build("2")
}

func (b *bed) write(path, text string) {
	b.t.Helper()
	if err := b.host.WriteFile(b.t.Context(), path, text, 0o700); err != nil {
		b.t.Fatal(err)
	}
}

func (b *bed) status(req runner.Request) tfhosts.Observed {
	req.Name, req.Node = "prod.h1", b.node("")
	return runner.New(b.cfg).Observe(b.t.Context(), req)
}

// wantSettled requires that status and another deploy find nothing to do.
func (b *bed) wantSettled(system string) {
	b.t.Helper()
	if seen := b.status(runner.Request{Built: system}); seen.Error != "" || !isAllOn(seen, system) {
		b.t.Errorf("status = %+v, want no drift", seen)
	}
	b.want(b.deploy(runner.Request{Built: system}), tfhosts.Unchanged, system)
}

// Each row is deployed twice: with a system that stops sshd, and with a good one.
func TestSlowGuardSurvivesTheSwitch(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	b.shell(smallDisk + "; ln -sf bash /bin/sh") // as on NixOS
	running, other := b.hookedSystems()
	const (
		own      = "/run/tf-hosts*/ /var/log/tf-hosts "
		empty    = `mount -t tmpfs none $dir`
		readOnly = `mount --bind -o ro $dir $dir`
		copied   = `copy=$(mktemp -d -p /root); cp -a $dir/. $copy; mount --bind $copy $dir`
		undo     = `rm -f /disk/fill*; touch /root/mounts; for dir in $(tac /root/mounts); do [ ! -d $dir ] || umount -l $dir; done; rm /root/mounts`
	)
	over := func(dirs, mount string) string {
		return "for dir in " + dirs + "; do " + mount + "; echo $dir >>/root/mounts; done"
	}
	settings := tfhosts.NodeSettings{
		Limits: tfhosts.Limits{Steady: 1},
		Health: []tfhosts.HealthCheck{{Name: "prints", Command: []string{"echo", "well"}, Retries: new(int)}},
	}
	for _, row := range rotation.Due([]struct{ name, script string }{
		{"empty", over(own+"/nix/var/nix/gcroots/tf-hosts /var/lib /var /tmp", empty)},
		{"copied", over(own+"/var/lib /nix/var", copied)},
		{"read-only", over(own+"/var/lib /var /tmp", readOnly)},
		{"no blocks", fillBlocks},
		{"no inodes", fillInodes},
	}) {
		b.row(t, row.name, func(*testing.T) {
			short := settings
			short.Limits.Guard = 2
			b.write("/root/test", row.script+"; systemctl stop ssh; touch /root/stopped")
			b.want(b.deploy(runner.Request{Built: other, Settings: short}), tfhosts.RolledBack, running)
			b.shell("rm /root/stopped; " + undo)

			b.write("/root/test", row.script)
			b.want(b.deploy(runner.Request{Built: other, Settings: settings}), tfhosts.Deployed, other)
			b.wantSettled(other)
			if row.script == fillBlocks || row.script == fillInodes {
				b.shell(undo)
			}
			b.want(b.deploy(runner.Request{Built: running, Settings: settings}), tfhosts.Deployed, running)
			b.shell(undo)
			b.wantSettled(running) // whatever the mounts have hidden
		})
	}
	for name, fill := range map[string]string{"blocks": fillBlocks, "inodes": fillInodes} {
		b.row(t, "no "+name+" before and after the switch", func(*testing.T) {
			b.cfg.Fault = func(op string) error {
				if op == "activate.start" {
					b.shell(fill)
				}
				return nil
			}
			b.want(b.deploy(runner.Request{Built: other}), tfhosts.CheckRefused, running)
			b.failAt()
			b.shell(undo)

			b.write("/root/boot", fill+"; exit 1") // the profile is set by now
			b.want(b.deploy(runner.Request{Built: other}), tfhosts.RolledBack, running)
			b.shell(undo)

			b.write("/root/boot", fill)
			b.want(b.deploy(runner.Request{Built: other}), tfhosts.Deployed, other)
			b.shell(fill)
			b.wantSettled(other)
			b.shell(undo)
			running, other = other, running
		})
	}
}

// The switch ends the session, and the next login is refused once.
func TestSlowOneRefusedLoginDoesNotGiveUpASwitch(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	_, other := b.hookedSystems()
	b.write("/root/admit", `until journalctl --boot | grep -q "authenticating user root"; do sleep 0.2; done; mv /root/.ssh/away /root/.ssh/authorized_keys`)
	b.write("/root/test", `mv /root/.ssh/authorized_keys /root/.ssh/away; systemd-run --quiet sh /root/admit; kill $(pidof sshd-session) || :`) // a session may end with its parent
	b.want(b.deploy(runner.Request{Built: other}), tfhosts.Deployed, other)
}

// systemd refuses to reload if /run has less than 16 MiB free, so the switch back needs room there.
func TestSlowGuardSurvivesAFullRun(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	running, other := b.hookedSystems()
	b.shell("mount -o remount,size=96m /run")
	b.write("/root/test", "systemctl stop ssh; cat /dev/zero >/run/fill || true")
	short := tfhosts.NodeSettings{Limits: tfhosts.Limits{Steady: 1, Guard: 2}}
	b.want(b.deploy(runner.Request{Built: other, Settings: short}), tfhosts.RolledBack, running)
}

// Processes and questions to systemd decide how long it takes to deploy many hosts; see BenchmarkTwentyHosts.
func TestDeployIsCheapForTheHost(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.custom("cheap", `case $1 in test) ln -sfn @toplevel@ /run/current-system ;; boot) ln -sfn @toplevel@ /boot/default ;; esac`)
	for _, name := range []string{"systemctl", "sync"} {
		b.write("/usr/local/bin/"+name, "#!/bin/sh\necho >>/root/"+name+"\nexec /usr/bin/"+name+` "$@"`)
	}
	number := func(script string) int {
		n, err := strconv.Atoi(b.shell(script))
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	first := number("echo $$")
	v := b.deploy(runner.Request{Built: c.Out})
	for _, cost := range []struct {
		what      string
		got, most int
	}{
		{"processes and threads", number("echo $$") - first, 200}, // about 190, with the search for old failures in the journal
		{"calls of systemctl", number("wc -l </root/systemctl"), 7},
		{"calls of sync", number("wc -l </root/sync"), 7}, // the store, the unit for the passwords, and the record
	} {
		t.Logf("%d %s", cost.got, cost.what)
		if cost.got > cost.most {
			t.Errorf("a deploy needs %d %s, want at most %d", cost.got, cost.what, cost.most)
		}
	}
	b.want(v, tfhosts.Deployed, c.Out)
}

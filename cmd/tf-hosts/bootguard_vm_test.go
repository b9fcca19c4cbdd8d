//go:build vm

package main

import (
	"fmt"
	"os/exec"
	"sync"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const trialNode = "prod.vm"

// trialRig deploys one node to a virtual machine, with reboot_if_needed.
type trialRig struct {
	*rig
	host    *fleettest.Host
	loader  fleettest.Loader
	version int
}

func newTrialRig(t *testing.T, loader fleettest.Loader) *trialRig {
	t.Helper()
	return newTrialRigOn(t, fleettest.HostConfig{VM: loader})
}

func newTrialRigOn(t *testing.T, machine fleettest.HostConfig) *trialRig {
	t.Helper()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{machine}})
	r := &trialRig{rig: newRig(t, fleet), host: fleet.Hosts[0], loader: machine.VM}
	r.onHost(trialNode, r.host)
	r.runner["reboot_if_needed"] = true
	r.environ = append(r.environ, "TF_RECLAIM_OWN_LOCK=1") // a killed run leaves its lock
	return r
}

// next gives the node a good system with another initrd.
func (r *trialRig) next(files map[string]string) *fleettest.Closure {
	r.version++
	return r.system(trialNode, fleettest.ClosureSpec{Files: files, Boot: &fleettest.BootSpec{Loader: r.loader, Initrd: r.version}})
}

func (r *trialRig) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *trialRig) systems() fleettest.System {
	r.t.Helper()
	s, err := r.host.System(r.t.Context())
	r.check(err)
	return s
}

// applyUntil starts an apply, and returns when it waits before the operation. It continues after release.
func (r *trialRig) applyUntil(op string) (cmd *exec.Cmd, stderr *watched, release func()) {
	r.t.Helper()
	reached, released := make(chan struct{}), make(chan struct{})
	reach, release := sync.OnceFunc(func() { close(reached) }), sync.OnceFunc(func() { close(released) })
	cmd, stderr = r.asking(func(at string) {
		if at == op {
			reach()
			<-released
		}
	}).start("apply")
	r.t.Cleanup(release)
	select {
	case <-reached:
	case <-time.After(10 * time.Minute):
		r.t.Fatalf("the apply has not reached %s:\n%s", op, stderr)
	}
	return cmd, stderr, release
}

// kill ends an apply and its OpenTofu.
func (r *trialRig) kill(cmd *exec.Cmd, stderr *watched) {
	r.t.Helper()
	r.killAll(cmd.Process.Pid)
	wantExit(r.t, -1, cmd, stderr)
}

// wantSettled waits until the host has removed the entries of the trial. It must then have this system, and no other.
func (r *trialRig) wantSettled(system string) {
	r.t.Helper()
	_, err := r.host.Exec(r.t.Context(), "timeout", "300", "sh", "-c",
		`while find /boot /nix/var/tf-hosts-trial.sh -name 'tf-hosts*' | grep . || grep -s tf-hosts /boot/loader/loader.conf /boot/grub/grub.cfg; do sleep 1; done`)
	r.check(err)
	if s := r.systems(); s.Running != system || s.Profile != system || s.Default != system || s.Booted != system {
		r.t.Fatalf("the host has %+v, want %s everywhere", s, system)
	}
}

// killDuringTrial kills an apply before the operation. The host must return to its old system without help.
func (r *trialRig) killDuringTrial(op string, limits map[string]any) *fleettest.Closure {
	r.t.Helper()
	old, boots, c := r.systems().Running, r.host.Boots(), r.next(nil)
	usual := r.runner["limits"]
	r.runner["limits"] = limits
	cmd, stderr, _ := r.applyUntil(op)
	r.runner["limits"] = usual
	r.kill(cmd, stderr)
	r.check(r.host.WaitConsole(r.t.Context(), boots+1, "starting "+c.Out))
	r.check(r.host.WaitBoot(r.t.Context(), boots+2))
	r.wantSettled(old)
	return c
}

func TestVMPowerCutsDuringTheTrialAndTheCommit(t *testing.T) {
	t.Parallel()
	r := newTrialRig(t, fleettest.SystemdBoot)
	r.cutDuringTrial()
	r.cutDuringCommit("before")
}

// cutDuringTrial cuts the power when the new system has passed its checks.
func (r *trialRig) cutDuringTrial() {
	r.t.Helper()
	old, c := r.systems().Running, r.next(nil)
	cmd, stderr, release := r.applyUntil("activate.confirm")
	if s := r.systems(); s.Booted != c.Out || s.Profile != old {
		r.t.Fatalf("during the trial of %s, the host has %+v", c.Out, s)
	}
	r.check(r.host.PowerCut(r.t.Context()))
	r.check(r.host.PowerOn())
	release()
	wantExit(r.t, tfhosts.ExitNodesFailed, cmd, stderr)
	r.wantVerdicts(map[string]tfhosts.Status{trialNode: tfhosts.RolledBack})
	r.wantSettled(old)
}

// cutDuringCommit cuts the power of the host and the deployer "before" or "after" NixOS installs the boot entry of the
// confirmed system.
func (r *trialRig) cutDuringCommit(when string) {
	r.t.Helper()
	const stall = `%s() { if [ "$action" = boot ] && grep -q tf-hosts.trial /proc/cmdline; then echo committing >/dev/console; sleep infinity; fi; }`
	ctx, boots, c := r.t.Context(), r.host.Boots(), r.next(map[string]string{"behaviour": fmt.Sprintf(stall, when)})
	cmd, stderr := r.start("apply")
	if err := r.host.WaitConsole(ctx, boots+1, "committing"); err != nil {
		r.t.Fatalf("%v\n%s", err, stderr)
	}
	r.check(r.host.PowerCut(ctx))
	r.kill(cmd, stderr)
	r.check(r.host.Start(ctx))
	if s := r.systems(); s.Booted != c.Out || s.Running != c.Out || s.Demo != "1" || r.host.Boots() != boots+2 {
		r.t.Fatalf("after a cut %s the installation, the host has %+v in boot %d, want the confirmed system %s", when, s, r.host.Boots()-boots, c.Out)
	}
	r.want(0, "apply")
	r.wantVerdicts(map[string]tfhosts.Status{trialNode: tfhosts.Unchanged})
	r.wantSettled(c.Out)
	if r.host.Boots() != boots+2 {
		r.t.Error("the next apply has rebooted the host")
	}
}

//go:build vmall

package runner_test

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// The systems have a service that holds up the boot until a key in /run has unlocked its secret.
func TestVMKeysOfATrial(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{VM: fleettest.GRUB})
	inMemory, onDisk := key("/run/keys/token", "1"), key("/var/lib/keys/token", "1")
	const waits = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sh -c 'until [ -e /run/secret ]; do sleep 1; done'\n"
	build := func(name, identity string, boot fleettest.BootSpec) string {
		boot.Loader = fleettest.GRUB
		spec := withSecret(inMemory.Path, identity)
		spec.Name, spec.Boot, spec.Units["wait.service"] = name, &boot, waits
		return b.closure(spec).Out
	}
	settings := tfhosts.NodeSettings{Limits: tfhosts.Limits{Steady: 1, Units: 1}}
	old := build("old", "1", fleettest.BootSpec{})
	b.want(b.deploy(runner.Request{Built: old, Settings: settings, Keys: []tfhosts.KeyFile{inMemory, onDisk}}), tfhosts.Deployed, old)

	b.row(t, "a failed trial after the goal boot returns to the system that ran, with its keys", func(*testing.T) {
		bad := build("bad", "1", fleettest.BootSpec{Defect: fleettest.Panics})
		staged := settings
		staged.Goal = "boot"
		if v := b.deploy(runner.Request{Built: bad, Settings: staged, Keys: []tfhosts.KeyFile{inMemory, onDisk}}); v.Status != tfhosts.RebootPending {
			t.Fatal(v)
		}
		settings.RebootIfNeeded = new(true)
		ofNewUser := key("/run/keys/new", "1")
		ofNewUser.Owner = "new"
		all := []tfhosts.KeyFile{inMemory, key(onDisk.Path, "2"), ofNewUser}
		b.want(b.deploy(runner.Request{Built: bad, Settings: settings, Keys: all}), tfhosts.RolledBack, old)
		b.wantKeys(onDisk)
		b.wantSecret(inMemory)
		b.shell("systemctl is-active wait.service && ! find /nix/var /boot/grub -maxdepth 1 | grep -e tf-hosts-keys -e /tf-hosts$")
	})
	b.row(t, "a good trial keeps the new keys", func(*testing.T) {
		good, all := build("good", "2", fleettest.BootSpec{Params: []string{"good=1"}}), []tfhosts.KeyFile{key(inMemory.Path, "2"), key(onDisk.Path, "2")}
		b.want(b.deploy(runner.Request{Built: good, Settings: settings, Keys: all}), tfhosts.Deployed, good)
		b.wantKeys(all...)
		b.wantSecret(all[0])
		b.shell("systemctl is-active wait.service && ! find /nix/var /boot/grub -maxdepth 1 | grep -e tf-hosts-keys -e /tf-hosts$")
	})
	b.row(t, "a trial without keys whose activation script fails", func(t *testing.T) {
		good, boot := b.system().Running, fleettest.BootSpec{Loader: fleettest.GRUB, Params: []string{"fails=1"}}
		c := b.closure(fleettest.ClosureSpec{Boot: &boot, Bare: true, Files: map[string]string{"activation/age": "echo no identity matches; exit 1"}})
		v := b.deploy(runner.Request{Built: c.Out, Settings: settings})
		b.want(v, tfhosts.RolledBack, good)
		if !strings.Contains(v.Message, "'age'") || !strings.Contains(strings.Join(v.Log, "\n"), "no identity matches") {
			t.Errorf("the verdict does not show the error of the script: %s\n%q", v, v.Log)
		}
	})
}

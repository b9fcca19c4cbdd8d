//go:build vmall

package runner_test

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// The systems have a service that waits for a key in /run, as with colmena's NAME-key.service.
func TestVMKeysOfATrial(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{VM: fleettest.GRUB})
	inMemory, onDisk := key("/run/keys/token", "1"), key("/var/lib/keys/token", "1")
	const waits = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sh -c 'until [ -e /run/keys/token ]; do sleep 1; done'\n"
	build := func(name string, boot fleettest.BootSpec) string {
		boot.Loader = fleettest.GRUB
		return b.closure(fleettest.ClosureSpec{Name: name, Boot: &boot, Bare: true, Units: map[string]string{"wait.service": waits}}).Out
	}
	settings := tfhosts.NodeSettings{Limits: tfhosts.Limits{Steady: 1, Units: 1}}
	old := build("old", fleettest.BootSpec{})
	b.want(b.deploy(runner.Request{Built: old, Settings: settings, Keys: []tfhosts.KeyFile{inMemory, onDisk}}), tfhosts.Deployed, old)

	b.row(t, "a failed trial after the goal boot returns to the system that ran, with its keys", func(*testing.T) {
		bad := build("bad", fleettest.BootSpec{Defect: fleettest.Panics})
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
		b.wantKeys(inMemory, onDisk)
		b.shell("systemctl is-active wait.service && ! find /nix/var /boot/grub -maxdepth 1 | grep -e tf-hosts-keys -e /tf-hosts$")
	})
	b.row(t, "a good trial keeps the new keys", func(*testing.T) {
		good, all := build("good", fleettest.BootSpec{Params: []string{"good=1"}}), []tfhosts.KeyFile{key(inMemory.Path, "2"), key(onDisk.Path, "2")}
		b.want(b.deploy(runner.Request{Built: good, Settings: settings, Keys: all}), tfhosts.Deployed, good)
		b.wantKeys(all...)
		b.shell("systemctl is-active wait.service && ! find /nix/var /boot/grub -maxdepth 1 | grep -e tf-hosts-keys -e /tf-hosts$")
	})
}

package runner_test

import (
	"fmt"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
	"fediversity.eu/tf-hosts/runner/guard"
)

// Afterwards the host needs no reboot, but only because it has lost the system that needed one.
func TestSlowRebootReportsTheRollbackOfAnEarlierRun(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old, generation := b.system().Running, b.shell("readlink /nix/var/nix/profiles/system")
	c := b.closure(fleettest.ClosureSpec{Bare: true})
	b.want(b.deploy(runner.Request{Built: c.Out}), tfhosts.Deployed, c.Out)
	b.shell(fmt.Sprintf(`printf '%%s\n' 'new %s' 'action switch' 'old %s' 'olddefault %[2]s' 'oldgen %s' \
		"oldboot $(cat /proc/sys/kernel/random/boot_id)" 'phase back-boot' >%s`, c.Out, old, generation, guard.RecordFile("killed")))
	b.want(runner.New(b.cfg).Reboot(t.Context(), runner.Request{Name: "prod.h1", Node: b.node("")}), tfhosts.RolledBack, old)
}

package runner_test

import (
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// If the same system is deployed again, the units that failed with it the first time still count as
// failures, even if nobody has read the result of the first activation.
func TestSlowDegradedStaysDegraded(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	b.shell("printf '[Service]\\nType=oneshot\\nExecStart=false\\n' >/run/systemd/system/old.service; systemctl daemon-reload; systemctl start old || true")
	needs := func(file string) map[string]string {
		return map[string]string{"needs.service": "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sh -c 'echo it needs " + file + "; test -e " + file + "'\n"}
	}
	note := func() string {
		return b.shell("cat /nix/var/tf-hosts-broken 2>/dev/null || true")
	}
	deploy := func(c *fleettest.Closure, policy string) tfhosts.Verdict {
		t.Helper()
		return b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{OnDegraded: policy, Limits: tfhosts.Limits{Units: 1}}})
	}
	c := b.closure(fleettest.ClosureSpec{Name: "needs", Units: needs("/root/fixed"), Behaviour: map[string]fleettest.Behaviour{
		"activate": {Shell: "systemctl start old || true"}, // NixOS forgets failures; this unit fails again
	}})
	for _, try := range []string{"first", "again", "once more"} {
		v := deploy(c, "fail")
		b.want(v, tfhosts.Degraded, c.Out)
		if !v.IsError() || !slices.Equal(v.FailedUnits, []string{"needs.service"}) || !strings.Contains(strings.Join(v.Log, "\n"), "needs.service: it needs /root/fixed") {
			t.Errorf("%s: verdict = %+v, want needs.service with its journal, and not old.service", try, v)
		}
		if log := strings.Join(v.Log, "\n"); strings.Count(log, "it needs") != 1 || strings.Contains(log, "needs.service: needs.service:") {
			t.Errorf("%s: the log has earlier starts, or the name of the unit twice:\n%s", try, log)
		}
	}
	if got := note(); got != "units needs.service" {
		t.Errorf("kept on the host: %q, want the unit that the deploy has broken", got)
	}
	if v := deploy(c, "warn"); v.Status != tfhosts.Degraded || v.IsError() {
		t.Errorf("with on_degraded = warn: %+v", v)
	}

	b.shell("touch /root/fixed")
	v := deploy(c, "fail")
	b.want(v, tfhosts.Deployed, c.Out)
	if !strings.Contains(v.Message, "units that had failed before: old.service") {
		t.Errorf("sentence = %q, want it to list old.service", v.Message)
	}
	if got := note(); got != "" {
		t.Errorf("kept on the host once the units are well: %q", got)
	}

	// A unit fails a moment later, when the deployer is gone.
	b.shell("systemctl reset-failed")
	late := b.closure(fleettest.ClosureSpec{Name: "late", Behaviour: map[string]fleettest.Behaviour{"activate": {
		Shell: `unit='late\x2dunit'; [ -e /root/fixed2 ] || { systemctl reset-failed "$unit"; systemd-run --quiet --unit="$unit" sh -c 'exit 1'; until systemctl -q is-failed "$unit"; do sleep 0.1; done; }`,
	}}})
	b.failAt("verify", "root.release")
	if v := deploy(late, "fail"); !v.IsError() {
		t.Errorf("a deploy that ended in the middle = %s", v)
	}
	b.failAt()
	b.waitUnread()
	v = deploy(late, "fail")
	b.want(v, tfhosts.Degraded, late.Out)
	if !slices.Equal(v.FailedUnits, []string{`late\x2dunit.service`}) || !strings.HasPrefix(strings.Join(v.Log, "\n"), `late\x2dunit.service: `) {
		t.Errorf("failed units = %v, their journal %q, want late\\x2dunit.service", v.FailedUnits, v.Log)
	}
	// Once the unit was fixed by hand, there is nothing left to do. If the list of failed units cannot be
	// removed, the verdict is the same, and the next run removes it.
	b.shell("touch /root/fixed2; systemctl reset-failed")
	b.failAt("units.prove")
	b.want(deploy(late, "fail"), tfhosts.Unchanged, late.Out)
	if got := note(); got == "" {
		t.Errorf("kept on the host after a fault: %q", got)
	}
	b.failAt()
	b.want(deploy(late, "fail"), tfhosts.Unchanged, late.Out)
	if got := note(); got != "" {
		t.Errorf("kept on the host of a node that is as wanted: %q", got)
	}
}

package runner_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// results returns a line for each health check of a verdict.
func results(v tfhosts.Verdict) string {
	var lines []string
	for _, r := range v.Health {
		lines = append(lines, fmt.Sprint(r.Name, " ", r.When, " ", r.OK))
	}
	return strings.Join(lines, "\n")
}

// All kinds of checks on a real host. Those of HTTP and TCP go through the SSH connection and reach
// servers that listen only on the host's loopback address.
func TestHealthChecks(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{Users: []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoNoPassword}}})
	c := b.closure(fleettest.ClosureSpec{Name: "healthy", Marker: "hello", HTTPPort: 8080})
	no, none := false, 0
	settings := tfhosts.NodeSettings{Guard: &no, Health: []tfhosts.HealthCheck{
		{Name: "ssh", TCP: "127.0.0.1:22", When: tfhosts.HealthBoth, Retries: &none},
		{Name: "root", Command: []string{"sh", "-c", `[ "$(id -u)" = 0 ] && [ "$1" = "two  words" ]`, "sh", "two  words"}, When: tfhosts.HealthBefore, Retries: &none},
		// The child process keeps the output open, but the check does not wait for it.
		{Name: "forks", Command: []string{"sh", "-c", "(sleep 60; touch /run/child-ended) & echo fine"}, When: tfhosts.HealthBefore, Timeout: 90, Retries: &none},
		{Name: "next", Command: []string{"test", "!", "-e", "/run/child-ended"}, Retries: &none},
		{Name: "demo", Unit: fleettest.DemoUnit},
		{Name: "web", HTTP: &tfhosts.HTTPCheck{URL: "http://localhost:8080/", Contains: "hello"}},
		{Name: "outside", From: "deployer", TCP: b.host.Addr() + ":8080"},
	}}
	node := b.node("")
	node.Username = "deploy"
	v := b.deploy(runner.Request{Node: node, Built: c.Out, Settings: settings})
	b.want(v, tfhosts.Deployed, c.Out)
	want := "ssh before true\nroot before true\nforks before true\nssh after true\nnext after true\ndemo after true\nweb after true\noutside after true"
	if got := results(v); got != want {
		t.Errorf("checks:\n%s\nwant:\n%s", got, want)
	}
	if ops := b.ops(); slices.Index(ops, "health.before") > slices.Index(ops, "root.link") || slices.Index(ops, "health.after") < slices.Index(ops, "verify") {
		t.Errorf("operations = %v, want the checks before the copy and after the activation", ops)
	}
	if n := b.accepted(); n != 1 {
		t.Errorf("sshd accepted %d logins, want 1", n)
	}
}

func TestHealthCheckRefusesTheDeploy(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "refused"})
	none := 0
	settings := tfhosts.NodeSettings{Health: []tfhosts.HealthCheck{
		{Name: "database", Unit: "absent.service", When: tfhosts.HealthBefore, Retries: &none},
		{Name: "backup", Command: []string{"sh", "-c", "echo no backup today >&2; exit 3"}, When: tfhosts.HealthBefore, Retries: &none},
		{Name: "slow", Command: []string{"sleep", "60"}, When: tfhosts.HealthBefore, Timeout: 2, Retries: &none},
	}}
	v := b.deploy(runner.Request{Built: c.Out, Settings: settings})
	b.want(v, tfhosts.CheckRefused, old)
	for _, says := range []string{
		`health check "database" failed: absent.service is inactive`,
		`health check "backup" failed: exit 3: no backup today`,
		`health check "slow" failed: the command did not end within 1 s`,
		"nothing was changed",
	} {
		if !strings.Contains(v.Message, says) {
			t.Errorf("sentence = %q, want %q in it", v.Message, says)
		}
	}
	if !strings.Contains(v.Hint.String(), "systemctl status absent.service") {
		t.Errorf("hint = %q, want the first check as a command", v.Hint)
	}
	if ops := b.ops(); slices.Contains(ops, "root.link") {
		t.Errorf("operations = %v, want nothing after the refusal", ops)
	}
	if got := b.shell("pgrep -x sleep -a | grep -c 'sleep 60' || true"); got != "0" {
		t.Errorf("%s commands of the check still run on the host, want none", got)
	}
}

// Without the guard, the host does not go back if a check fails. The verdict reports the check. The next
// deploy finds the system in place, and reports it again.
func TestSlowHealthCheckFailsAfterAnUnguardedActivation(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.closure(fleettest.ClosureSpec{Name: "sick"})
	no, none := false, 0
	settings := tfhosts.NodeSettings{Guard: &no, OnDegraded: "warn", Health: []tfhosts.HealthCheck{
		{Name: "web", HTTP: &tfhosts.HTTPCheck{URL: "http://127.0.0.1:8080/"}, Retries: &none},
	}}
	v := b.deploy(runner.Request{Built: c.Out, Settings: settings})
	b.want(v, tfhosts.Degraded, c.Out)
	if !v.IsError() || !strings.Contains(v.Message, `the new system runs, but health check "web" failed: `) || !strings.Contains(v.Message, "onnection refused") {
		t.Errorf("verdict = %+v, want a failure that says what stays", v)
	}
	v = b.deploy(runner.Request{Built: c.Out, Settings: settings})
	b.want(v, tfhosts.Degraded, c.Out)
	if !strings.Contains(v.Message, "already runs this system, but") {
		t.Errorf("sentence = %q, want it to say that nothing was activated", v.Message)
	}

	b.shell("echo 'AllowTcpForwarding no' >/etc/ssh/sshd_config.d/05-forward.conf; systemctl restart ssh") // it waits until sshd listens
	v = b.deploy(runner.Request{Built: c.Out, Settings: settings})
	b.want(v, tfhosts.Degraded, c.Out)
	if !strings.Contains(v.Message, "forbids forwarding") || !strings.Contains(v.Message, "AllowTcpForwarding") {
		t.Errorf("sentence = %q, want the option that forbids it", v.Message)
	}
}

// A node that runs the wanted system is activated again if a check fails, because only an activation
// starts a service that somebody has stopped.
func TestSlowStoppedServiceIsStartedAgain(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.closure(fleettest.ClosureSpec{Name: "stopped"})
	none := 0
	settings := tfhosts.NodeSettings{Health: []tfhosts.HealthCheck{{Name: "demo", Unit: "tf-hosts-demo.service", When: tfhosts.HealthBoth, Retries: &none}}}
	b.want(b.deploy(runner.Request{Built: c.Out}), tfhosts.Deployed, c.Out)
	b.shell("systemctl stop tf-hosts-demo.service")
	b.want(b.deploy(runner.Request{Built: c.Out, Settings: settings}), tfhosts.Deployed, c.Out)
	if got := b.shell("systemctl is-active tf-hosts-demo.service || true"); got != "active" {
		t.Errorf("the service is %s", got)
	}
	settings.OnDegraded = "rollback" // there is nothing else to go back to
	settings.Health = append(settings.Health, tfhosts.HealthCheck{Name: "absent", Unit: "absent.service", Retries: &none})
	v := b.deploy(runner.Request{Built: c.Out, Settings: settings})
	b.want(v, tfhosts.Degraded, c.Out)
	if !strings.Contains(v.Message, `already runs this system, but health check "absent" failed`) {
		t.Errorf("sentence = %q, want the check that an activation cannot fix", v.Message)
	}
}

// If the unit behind a check has failed, more tries are useless. The verdict has the last lines of the unit,
// also if it failed after the switch.
func TestSlowHealthCheckEndsWhenItsUnitHasFailed(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	for name, command := range map[string]string{"at once": "echo no users file; exit 1", "later": "sleep 4; echo no users file; exit 1"} {
		c := b.closure(fleettest.ClosureSpec{Name: "gone", Marker: name, Units: map[string]string{
			"web.service": "[Service]\nExecStart=/bin/sh -c '" + command + "'\n",
		}})
		tries := 80
		settings := tfhosts.NodeSettings{Health: []tfhosts.HealthCheck{
			{Name: "web", HTTP: &tfhosts.HTTPCheck{URL: "http://127.0.0.1:8080/"}, ServedBy: "web.service", Retries: &tries, Interval: 1, Total: 80},
		}}
		v := b.deploy(runner.Request{Built: c.Out, Settings: settings})
		b.want(v, tfhosts.RolledBack, old)
		if len(v.Health) != 1 || v.Health[0].Tries > 20 || !strings.Contains(v.Message, "web.service has failed") {
			t.Errorf("%s: %q after %+v, want an end of the check and its reason", name, v.Message, v.Health)
		}
		if !slices.Contains(v.Log, "web.service: no users file") || !slices.Contains(v.FailedUnits, "web.service") {
			t.Errorf("%s: units %q, log %q, want the unit and its last lines", name, v.FailedUnits, v.Log)
		}
	}
}

// A connection that is lost during the checks is replaced once for all of them.
func TestSlowHealthCheckOverALostConnection(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.closure(fleettest.ClosureSpec{Name: "lostcheck"})
	none := 0
	cut := []string{"sh", "-c", `[ -e /run/cut ] && exit 0; touch /run/cut
		kill -9 $(ps -eo pid,args | sed -n 's/^ *\([0-9]*\) sshd[a-z-]*: root.*/\1/p')`}
	settings := tfhosts.NodeSettings{Health: []tfhosts.HealthCheck{
		{Name: "cut", Command: cut, When: tfhosts.HealthBefore, Retries: &none},
		{Name: "wait", Command: []string{"sleep", "2"}, When: tfhosts.HealthBefore, Retries: &none},
	}}
	v := b.deploy(runner.Request{Built: c.Out, Settings: settings})
	b.want(v, tfhosts.Deployed, c.Out)
	if got := results(v); got != "cut before true\nwait before true" {
		t.Errorf("checks:\n%s", got)
	}
	if n := b.accepted(); n != 3 {
		t.Errorf("sshd accepted %d logins, want one, one that replaces it, and one to confirm", n)
	}
}

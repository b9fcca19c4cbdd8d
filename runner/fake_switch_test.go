package runner_test

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// fakeSwitch describes what a switch does on a host, and how the deploy must end. Most are named after a failure of
// another tool, from contributing/known-failures.md. A case in which neither systemd, sshd nor the deployer
// matters belongs to TestActivateScript in package guard.
type fakeSwitch struct {
	name      string
	behaviour map[string]fleettest.Behaviour
	units     map[string]string
	files     map[string]string // of the system; see fleettest.ClosureSpec
	settings  tfhosts.NodeSettings
	prepare   string            // on the host, before; the next row gets another host
	oldFiles  map[string]string // of the system that ran before
	want      tfhosts.Status
	says      string
	hint      string
	reboots   bool // the host reboots afterwards, and still runs the expected system
}

func fakeSwitches() []fakeSwitch {
	activate := func(b fleettest.Behaviour) map[string]fleettest.Behaviour {
		return map[string]fleettest.Behaviour{"activate": b}
	}
	return []fakeSwitch{
		{name: "the boot entry is never updated, and a reboot reverts", want: tfhosts.Deployed, reboots: true},
		{
			name: "exit 2 half-way, and the profile names the broken system", behaviour: activate(fleettest.Behaviour{Exit: 2}),
			want: tfhosts.RolledBack, says: "the switch failed with exit code 2",
		},
		{
			name: "the network is down for 5 s", behaviour: activate(fleettest.Behaviour{Shell: "ip link set eth0 down; sleep 5; ip link set eth0 up"}),
			want: tfhosts.Deployed,
		},
		{
			name: "the network is down for good", behaviour: activate(fleettest.Behaviour{Shell: "ip link set eth0 down"}),
			want: tfhosts.RolledBack, says: "no confirmation within 6 s", hint: "listen on both",
		},
		{
			name: "sshd restarts", behaviour: activate(fleettest.Behaviour{Shell: "systemctl restart ssh"}),
			want: tfhosts.Deployed,
		},
		{
			name: "sshd is gone, the old session lives", behaviour: activate(fleettest.Behaviour{Shell: "systemctl stop ssh.socket ssh"}),
			want: tfhosts.RolledBack, says: "no confirmation within 6 s",
		},
		{
			name: "a unit hangs, and the error does not name it", units: map[string]string{"stuck.service": "[Service]\nType=oneshot\nExecStart=sleep infinity\n"},
			settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Activate: 10}},
			want:     tfhosts.RolledBack, says: "systemd is still busy with stuck.service",
		},
		{
			name: "the host reboots", behaviour: activate(fleettest.Behaviour{Shell: "systemctl reboot; sleep infinity"}),
			want: tfhosts.RolledBack,
		},
		{
			name: "the check hangs, and there is no timeout", behaviour: map[string]fleettest.Behaviour{"check": {Hang: true}},
			settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Command: 4}},
			want:     tfhosts.Timeout, says: "check",
		},
		{
			name: "the liveness check fails, and nothing goes back", want: tfhosts.RolledBack, says: "127.0.0.1:9: connection refused", hint: "journalctl",
			settings: tfhosts.NodeSettings{Health: []tfhosts.HealthCheck{{Name: "web", TCP: "127.0.0.1:9", Retries: new(int)}}},
		},
		{
			name: "the health check takes longer than the guard", want: tfhosts.Deployed,
			settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Guard: 15}, Health: []tfhosts.HealthCheck{{Name: "slow", Command: []string{"sleep", "17"}, Timeout: 50}}},
		},
		{
			name: "no renewal arrives during a slow health check", want: tfhosts.RolledBack, hint: "runner.limits.guard",
			settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Guard: 2}, Health: []tfhosts.HealthCheck{{
				Name: "slow", Command: []string{"sh", "-c", "for d in /run/tf-hosts-run.*; do ln -sfn /dev/null $d/renewed; done; sleep 6"},
			}}},
		},
		{
			name: "the deployer's key is refused", behaviour: activate(fleettest.Behaviour{Shell: "mv /root/.ssh/authorized_keys /root/.ssh/away"}),
			want: tfhosts.RolledBack, says: "authentication failed: the host refused the key", hint: "users.users.root.openssh",
		},
		{
			name: "the host's key is another", behaviour: activate(fleettest.Behaviour{
				Shell: "cd /etc/ssh; mkdir away; mv ssh_host_ed25519_key* away; ssh-keygen -q -t ed25519 -N '' -f ssh_host_ed25519_key; systemctl restart ssh",
			}),
			want: tfhosts.RolledBack, says: "has changed",
		},
		{
			name: "the switch says more than is kept of an answer", behaviour: activate(fleettest.Behaviour{Shell: "yes 0123456789012345678901234567890123456789012345678901234567890123456789 | head -c 70000000; head -c 70000000 /dev/zero | tr '\\0' x"}),
			want: tfhosts.Deployed,
		},
		{
			name: "a crash-looping service is reported as deployed", units: restarting("exit 1", 5),
			want: tfhosts.Degraded, says: "web.service",
		},
		{
			name: "a crash-looping service is not rolled back", units: restarting("exit 1", 5),
			settings: tfhosts.NodeSettings{OnDegraded: "rollback"},
			want:     tfhosts.RolledBack, says: "units failed",
		},
		{name: "a user's units fail, and stop the fleet", files: map[string]string{"user-activation/nobody": "exit 1\n"}, want: tfhosts.Deployed},
		{
			name: "an empty switch-to-configuration is confirmed", files: map[string]string{"bin/switch-to-configuration": "#!/bin/sh\n"},
			want: tfhosts.RolledBack, says: "did not activate the system", hint: "nix-store --verify --check-contents",
		},
		{
			name: "a reload fails, and the node is reported as deployed", units: map[string]string{"web.service": reloads + "# changed\n"},
			prepare: "printf '" + strings.ReplaceAll(reloads, "\n", "\\n") + "' >/run/systemd/system/web.service; systemctl daemon-reload; systemctl start web",
			want:    tfhosts.Degraded, says: "web.service",
		},
		{
			name: "the switch fills the disk and fails", behaviour: activate(fleettest.Behaviour{Shell: fillBlocks, Exit: 2}),
			prepare: smallDisk, want: tfhosts.RolledBack, says: "the switch failed with exit code 2",
		},
		{
			name: "units fail on a disk that is full, and they are not seen", units: map[string]string{"bad.service": fleettest.FailingUnit()},
			settings: tfhosts.NodeSettings{OnDegraded: "rollback"},
			prepare:  fullOnce("code"),
			want:     tfhosts.RolledBack, says: "units failed",
		},
		{
			name: "units had failed before, and on a disk that is full they are new", units: map[string]string{"bad.service": fleettest.FailingUnit()},
			settings: tfhosts.NodeSettings{OnDegraded: "rollback"},
			oldFiles: map[string]string{"etc/systemd/system/bad.service": fleettest.FailingUnit()},
			prepare:  fullOnce("phase"),
			want:     tfhosts.Deployed,
		},
	}
}

// restarting returns a service that runs a script and that systemd restarts after some seconds.
func restarting(script string, seconds int) map[string]string {
	return map[string]string{"web.service": fmt.Sprintf("[Unit]\nStartLimitIntervalSec=0\n[Service]\nExecStart=/bin/sh -c '%s'\nRestart=always\nRestartSec=%d\n", script, seconds)}
}

// reloads is a service that cannot be reloaded.
const reloads = "[Unit]\nX-ReloadIfChanged=true\n[Service]\nExecStart=sleep infinity\nExecReload=false\n"

// fullOnce installs a systemctl that fills the disk as soon as a record has the key.
func fullOnce(key string) string {
	return smallDisk + `
cat >/usr/local/bin/systemctl <<'END'
#!/bin/sh
grep -qs '^` + key + ` ' /run/tf-hosts-run.*/record && ` + fillBlocks + `
exec /usr/bin/systemctl "$@"
END
chmod 755 /usr/local/bin/systemctl`
}

// Before each deploy, the host runs a system that is neither its profile nor its boot default.
// Afterwards all three must be the new system, or each must be what it was.
func TestSlowFakeSwitches(t *testing.T) {
	t.Parallel()
	var b *bed
	for i, row := range rotation.Due(fakeSwitches()) {
		if b == nil {
			b = newBed(t, fleettest.HostConfig{NetAdmin: true})
		}
		b.row(t, row.name, func(t *testing.T) {
			// Like a NixOS system, this one restores the network, sshd and its keys when the host goes back to it. Its check
			// needs the network.
			first := b.closure(fleettest.ClosureSpec{
				Name: "first", Marker: "first", Files: row.oldFiles, PreSwitch: "ip link show eth0 | grep -q 'state UP'",
				Behaviour: map[string]fleettest.Behaviour{"test": {
					Shell: "ip link set eth0 up; systemctl start ssh; cd /root/.ssh && [ ! -e away ] || mv away authorized_keys; cd /etc/ssh && [ ! -e away ] || { mv away/* .; rmdir away; systemctl restart ssh; }",
				}},
			})
			if b.system().Running != first.Out {
				if err := b.host.CopyClosure(t.Context(), first.Out); err != nil {
					t.Fatal(err)
				}
				b.shell(first.Out + "/bin/switch-to-configuration test || [ $? = 4 ]")
			}
			b.shell(row.prepare)
			before := b.system()
			if before.Running != first.Out || before.Profile == first.Out || before.Default == first.Out {
				t.Fatalf("the host is not prepared: %+v", before)
			}
			c := b.closure(fleettest.ClosureSpec{Name: "fake", Version: fmt.Sprint(i), Marker: "fake", Behaviour: row.behaviour, Units: row.units, Files: row.files})
			settings := row.settings
			if strings.HasSuffix(row.says, "no confirmation within 6 s") { // a confirmation may take longer on a busy machine
				settings.Limits.Guard = 6
			}
			settings.Limits.Activate, settings.Limits.Units, settings.Limits.Steady = cmp.Or(settings.Limits.Activate, 60), cmp.Or(settings.Limits.Units, 1), 5
			v := b.deploy(runner.Request{Built: c.Out, Settings: settings})
			if !strings.Contains(v.Hint.String(), row.hint) {
				t.Errorf("hint = %q, want %q in it", v.Hint, row.hint)
			}
			if !strings.Contains(v.Message, row.says) {
				t.Errorf("sentence = %q, want %q in it", v.Message, row.says)
			}
			if row.want == tfhosts.RolledBack || row.want == tfhosts.Timeout {
				b.wantEach(v, row.want, before.Running, before.Profile, before.Default)
				if s := b.system(); s.Demo != "first" {
					t.Errorf("the service shows %q, want first", s.Demo)
				}
				return
			}
			b.want(v, row.want, c.Out)
			// status and drift must agree with the deploy, also about a unit that had failed before.
			seen := runner.New(b.cfg).Observe(t.Context(), runner.Request{Name: "prod.h1", Node: b.node(""), Built: c.Out, Settings: settings})
			if bad := row.want == tfhosts.Degraded || row.units["bad.service"] != ""; bad != (len(seen.FailedUnits) > 0) {
				t.Errorf("status after %s: failed units %v", v.Status, seen.FailedUnits)
			}
			if row.reboots {
				if err := b.host.Reboot(t.Context()); err != nil {
					t.Fatal(err)
				}
				b.want(v, row.want, c.Out)
			}
		})
		if row.prepare != "" || t.Failed() {
			b = nil
		}
	}
}

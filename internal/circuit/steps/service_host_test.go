package steps

import (
	"strings"
	"testing"
)

func unit(b *bed, name, text string) {
	b.t.Helper()
	b.write("/etc/systemd/system/"+name, text, 0o644)
	b.shell("systemctl daemon-reload")
}

const sleeper = "[Service]\nExecStart=/bin/sleep infinity\nExecReload=/bin/true\n[Install]\nWantedBy=multi-user.target\n"

func TestServiceOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		unit(b, "s-plain.service", sleeper)
		s := newStep(t, "service", Values{"name": "s-plain", "state": "started", "enabled": true, "settle": "0s"})
		r := twice(t, b.Host, s)
		if r.Values["state"] != "started" || r.Values["enabled"] != true || r.Values["running"] != true || r.Values["is_enabled"] != true {
			t.Errorf("reading = %v", r.Values)
		}
		// Attributes that are not set stay.
		stopped := newStep(t, "service", Values{"name": "s-plain", "state": "stopped"})
		if r = twice(t, b.Host, stopped); r.Values["enabled"] != true {
			t.Errorf("enabled = %v, want it as it was", r.Values["enabled"])
		}
		// Masking and unmasking.
		twice(t, b.Host, newStep(t, "service", Values{"name": "s-plain", "enabled": false}))
		unit(b, "s-mask.service", sleeper)
		b.shell("mv /etc/systemd/system/s-mask.service /run/systemd/system/; systemctl daemon-reload")
		twice(t, b.Host, newStep(t, "service", Values{"name": "s-mask", "masked": true, "state": "stopped"}))
		twice(t, b.Host, newStep(t, "service", Values{"name": "s-mask", "masked": false, "state": "started", "settle": "0s"}))
		// systemd reloads a changed unit file first.
		b.write("/etc/systemd/system/s-plain.service", strings.Replace(sleeper, "infinity", "999999", 1), 0o644)
		twice(t, b.Host, newStep(t, "service", Values{"name": "s-plain", "state": "started", "settle": "0s"}))
		if got := b.shell("cat /proc/$(systemctl show -p MainPID --value s-plain)/cmdline | tr '\\0' ' '"); !strings.Contains(got, "999999") {
			t.Errorf("the unit runs %q, want the new text", got)
		}
		// A unit that is being reloaded is running.
		unit(b, "s-reloads.service", strings.Replace(sleeper, "/bin/true", "/bin/sleep 3", 1))
		reloads := newStep(t, "service", Values{"name": "s-reloads", "state": "started", "settle": "0s"})
		run(t, b.Host, reloads, Changed)
		b.shell("systemctl reload --no-block s-reloads; until systemctl show -p ActiveState s-reloads | grep -q reloading; do sleep 0.1; done")
		run(t, b.Host, reloads, Converged)
		// A missing unit is not created.
		fails(t, b.Host, newStep(t, "service", Values{"name": "s-none", "state": "started"}), "s-none")
		// Timers, and instances of a template.
		unit(b, "s-t.timer", "[Timer]\nOnCalendar=yearly\nUnit=s-plain.service\n[Install]\nWantedBy=timers.target\n")
		twice(t, b.Host, newStep(t, "service", Values{"name": "s-t.timer", "state": "started", "enabled": true, "settle": "0s"}))
		unit(b, "s-i@.service", sleeper)
		twice(t, b.Host, newStep(t, "service", Values{"name": "s-i@one", "state": "started", "enabled": true, "settle": "0s"}))
	})
}

// ansible 75538, 75464, 46247, 29506: alias, static and @ units are "changed" in every run.
func TestAliasAndStaticUnitsConvergeOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		unit(b, "s-real.service", sleeper+"Alias=s-alias.service\n")
		b.shell("systemctl enable --quiet s-real")
		run(t, b.Host, newStep(t, "service", Values{"name": "s-alias", "enabled": true}), Converged)
		// Without the alias, nothing could find the unit again. And a masked alias does not keep the unit from starting.
		fails(t, b.Host, newStep(t, "service", Values{"name": "s-alias", "enabled": false}), "s-real")
		b.shell("ln -s /etc/systemd/system/s-real.service /usr/lib/systemd/system/s-packaged.service")
		unit(b, "s-static.service", "[Service]\nExecStart=/bin/sleep infinity\n")
		fails(t, b.Host, newStep(t, "service", Values{"name": "s-packaged", "masked": true}), "s-real")
		fails(t, b.Host, newStep(t, "service", Values{"name": "s-static", "enabled": true}), "enabled: static instead of true")
		r := twice(t, b.Host, newStep(t, "service", Values{"name": "s-static", "state": "started", "settle": "0s"}))
		if len(r.Unobservable) != 1 || r.Unobservable[0] != "enabled" {
			t.Errorf("Unobservable = %v, want enabled", r.Unobservable)
		}
	})
}

// ansible 24450: the start succeeds, but the program exits a second later.
func TestUnitThatExitsASecondLaterOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		unit(b, "s-dies.service", "[Service]\nExecStart=/bin/sh -c 'echo last words; sleep 0.5; exit 3'\n")
		fails(t, b.Host, newStep(t, "service", Values{"name": "s-dies", "state": "started", "settle": "2s"}), "last words")
		unit(b, "s-false.service", "[Service]\nExecStart=/bin/false\nRestart=always\nRestartSec=100ms\n")
		fails(t, b.Host, newStep(t, "service", Values{"name": "s-false", "state": "started", "settle": "2s"}), "service.update")
		b.shell("systemctl stop s-false")
	})
}

// On a busy host, the last output of a unit reaches the journal after its failure is known.
func TestOutputThatReachesTheJournalLateOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		unit(b, "s-late.service", "[Service]\nType=oneshot\nExecStart=/bin/sh -c 'echo last words; exit 3'\n")
		b.shell(`journald=$(systemctl show -p MainPID --value systemd-journald)
kill -STOP $journald
(sleep 2; kill -CONT $journald) >/dev/null 2>&1 &`)
		fails(t, b.Host, newStep(t, "service_action", Values{"name": "s-late", "action": "start"}), "last words")
	})
}

// ansible 23508: "active (exited)" of an init script does not mean that the service runs.
func TestSlowInitScriptThatExitedIsNotRunningOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		unit(b, "s-sysv.service", "[Service]\nType=forking\nRemainAfterExit=yes\nExecStart=/bin/true\n")
		b.shell("systemctl start s-sysv")
		fails(t, b.Host, newStep(t, "service", Values{"name": "s-sysv", "state": "started", "settle": "0s"}), "exited instead of started")
		// Other units may end, and stay active.
		unit(b, "s-stays.service", "[Service]\nRemainAfterExit=yes\nExecStart=/bin/true\n")
		twice(t, b.Host, newStep(t, "service", Values{"name": "s-stays", "state": "started", "settle": "0s"}))
		// A oneshot unit is never seen running.
		unit(b, "s-once.service", "[Service]\nType=oneshot\nExecStart=/bin/true\n")
		b.shell("systemctl start s-once")
		res := b.Converge(t.Context(), newStep(t, "service", Values{"name": "s-once", "state": "started"}))
		if res.Outcome() != Converged || len(res.Plan.Unobservable) != 1 {
			t.Errorf("came out %s, unobservable %v", res.Outcome(), res.Plan.Unobservable)
		}
	})
}

func TestSlowServiceThatOnlyHasToExistOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		fails(t, b.Host, newStep(t, "service", Values{"name": "s-exists"}), "does not exist")
		unit(b, "s-exists.service", sleeper)
		run(t, b.Host, newStep(t, "service", Values{"name": "s-exists"}), Converged)
		// A unit that is enabled until the next start counts as enabled.
		b.shell("systemctl enable --quiet --runtime s-exists")
		run(t, b.Host, newStep(t, "service", Values{"name": "s-exists", "enabled": true}), Converged)
		twice(t, b.Host, newStep(t, "service", Values{"name": "s-exists", "enabled": false}))
		// A unit that is not installed can be masked, so that its package does not start it.
		twice(t, b.Host, newStep(t, "service", Values{"name": "s-later", "masked": true, "enabled": false, "state": "stopped"}))
		if got := b.shell("readlink /etc/systemd/system/s-later.service"); got != "/dev/null" {
			t.Errorf("the masked unit is a link to %q", got)
		}
	})
}

func TestTemplateUnitNeedsAnInstance(t *testing.T) {
	typ, err := Lookup("service")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"getty@", "getty@.service", "a@.timer"} {
		if err := typ.Check(Values{"name": name, "state": "started"}); len(err) != 1 || err[0].Attribute != "name" {
			t.Errorf("Check(%q) = %v, want an error", name, err)
		}
	}
}

func TestSlowServiceActionActsOnceAndFailsWhereItCannot(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		unit(b, "s-act.service", sleeper)
		b.shell("systemctl start s-act")
		pid := func() string { return b.shell("systemctl show -p MainPID --value s-act") }
		was := pid()
		reload := newStep(t, "service_action", Values{"name": "s-act", "action": "reload", "settle": "0s"})
		run(t, b.Host, reload, Changed)
		if pid() != was {
			t.Error("a reload restarted the unit")
		}
		restart := newStep(t, "service_action", Values{"name": "s-act", "action": "restart", "settle": "0s"})
		run(t, b.Host, restart, Changed)
		if pid() == was {
			t.Error("a restart did nothing")
		}
		restart.Prior = restart.Args
		run(t, b.Host, restart, Converged) // an update records and runs nothing

		unit(b, "s-noreload.service", "[Service]\nExecStart=/bin/sleep infinity\n")
		b.shell("systemctl start s-noreload")
		fails(t, b.Host, newStep(t, "service_action", Values{"name": "s-noreload", "action": "reload"}), "s-noreload")
		fails(t, b.Host, newStep(t, "service_action", Values{"name": "s-none", "action": "restart"}), "s-none")

		// The try-… actions leave a unit alone that does not run.
		act := func(name, action string) {
			t.Helper()
			run(t, b.Host, newStep(t, "service_action", Values{"name": name, "action": action, "settle": "0s", "reset_failed": true}), Changed)
		}
		for _, action := range []string{"try-restart", "try-reload"} {
			act("s-none", action)
			was = pid()
			act("s-act", action)
			if restarted := pid() != was; restarted != (action == "try-restart") {
				t.Errorf("%s: restarted = %v", action, restarted)
			}
			b.shell("systemctl kill --signal=KILL s-act; until systemctl is-failed --quiet s-act; do sleep 0.1; done")
			act("s-act", action)
			if got := b.shell("systemctl is-active s-act || :"); got != "inactive" {
				t.Errorf("%s: a failed unit is %s, want its state cleared", action, got)
			}
			act("s-act", "reload") // starts it
		}
		act("s-none", "stop")
		act("s-act", "stop")
		if got := b.shell("systemctl is-active s-act || :"); got != "inactive" {
			t.Errorf("after stop, the unit is %s", got)
		}
		// An uninstalled program can still be running.
		unit(b, "s-gone.service", sleeper)
		b.shell("systemctl start s-gone; rm $(systemctl show -p FragmentPath --value s-gone); systemctl daemon-reload")
		act("s-gone", "stop")
		if got := b.shell("systemctl is-active s-gone || :"); got != "inactive" {
			t.Errorf("after stop, the unit without a file is %s", got)
		}
		was = b.shell("systemctl show -p MainPID --value s-noreload")
		act("s-noreload", "try-reload")
		if b.shell("systemctl show -p MainPID --value s-noreload") == was {
			t.Error("try-reload did not restart a unit that cannot reload")
		}
		// A oneshot unit has finished after start.
		unit(b, "s-job.service", "[Service]\nType=oneshot\nExecStart=/bin/sh -c 'sleep 1; echo done >/srv/s-job'\n")
		act("s-job", "start")
		b.shell("rm /srv/s-job")
		unit(b, "s-badjob.service", "[Service]\nType=oneshot\nExecStart=/bin/sh -c 'echo last words; exit 3'\n")
		fails(t, b.Host, newStep(t, "service_action", Values{"name": "s-badjob", "action": "start"}), "last words")
		// daemon-reload reads unit files that changed.
		b.write("/etc/systemd/system/s-act.service", "[Unit]\nDescription=new\n"+sleeper, 0o644)
		run(t, b.Host, newStep(t, "service_action", Values{"action": "daemon-reload"}), Changed)
		if got := b.shell("systemctl show -p Description --value s-act"); got != "new" {
			t.Errorf("the description is %q after daemon-reload", got)
		}
	})
}

// Handlers exceeded the start limit of systemd, which left the service down. A pass, which has no state, then reported
// that nothing had to be done.
func TestSlowHandlerRunsIntoTheStartLimit(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		unit(b, "s-limit.service", "[Unit]\nStartLimitIntervalSec=1h\nStartLimitBurst=1\n"+sleeper)
		for _, action := range []string{"restart", "restart", "reload"} {
			run(t, b.Host, newStep(t, "service_action", Values{"name": "s-limit", "action": action, "settle": "0s"}), Changed)
		}
		twice(t, b.Host, newStep(t, "service", Values{"name": "s-limit", "state": "stopped"}))
		twice(t, b.Host, newStep(t, "service", Values{"name": "s-limit", "state": "started", "settle": "0s"}))

		for _, action := range []string{"restart", "reload"} { // a reload starts a unit that is down
			pass := newStep(t, "service_action", Values{"name": "s-limit", "action": action, "settle": "0s"})
			pass.Stateless = true
			run(t, b.Host, pass, Converged)
			b.shell("systemctl kill --signal=KILL s-limit; until systemctl is-failed --quiet s-limit; do sleep 0.1; done")
			twice(t, b.Host, pass)
		}
	})
}

func TestSlowRemovalOfAServiceOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		unit(b, "s-gone.service", sleeper)
		for _, how := range []string{RestoreTarget, DeleteTarget} {
			s := newStep(t, "service", Values{"name": "s-gone", "state": "started", "enabled": true, "settle": "0s", "on_remove": how})
			s.Revision = "00000000000000aa"
			run(t, b.Host, s, Changed)
			if err := b.Remove(t.Context(), s); err != nil {
				t.Fatal(err)
			}
			// is-enabled can fail without an answer while other tests change their unit files.
			if got := b.shell("systemctl is-active s-gone || :; for _ in 1 2 3; do ! systemctl is-enabled s-gone | grep . || break; done"); got != "inactive\ndisabled" {
				t.Errorf("after %s: %q", how, got)
			}
		}
	})
}

// Each start of the unit ends all SSH sessions, as that of a VPN does. Its part dies later, as postgresql@17-main does.
func TestHandlerRestartsItsOwnConnection(t *testing.T) {
	t.Parallel()
	b := realHost(t, "vpn")
	unit(b, "s-part.service", "[Unit]\nPartOf=s-vpn.service\n[Service]\nExecStartPre=test ! -e /run/s-typo\nExecStart=sleep infinity\n")
	unit(b, "s-vpn.service", "[Unit]\nWants=s-part.service\n[Service]\nExecStart=sleep infinity\n"+
		"ExecStartPre=-sh -c 'grep -lsx sshd-session /proc/[0-9]*/comm | cut -d/ -f3 | xargs kill -KILL'\n")
	restart := Values{"name": "s-vpn", "settle": "0s"}
	run(t, b.Host, newStep(t, "service_action", restart), Changed)
	b.shell("touch /run/s-typo")
	fails(t, b.Host, newStep(t, "service_action", restart), "s-part.service")
	if logins, err := b.real.SSHCount(t.Context()); err != nil || logins.Accepted != 3 {
		t.Errorf("logins = %+v, %v, want one more for each restart", logins, err)
	}
}

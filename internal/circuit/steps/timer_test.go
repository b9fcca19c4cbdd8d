package steps

import (
	"errors"
	"strings"
	"testing"
)

func TestSlowTimer(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		args := Values{"name": "t-job", "on_calendar": "yearly", "command": `/bin/sh -c 'echo "100% of $$USER" >/srv/t-job'`, "user": "root", "description": "50% done", "persistent": true}
		s := newStep(t, "timer", args)
		s.Revision = "00000000000000d1"
		twice(t, b.Host, s)
		if got := b.shell("systemctl is-active t-job.timer; systemctl is-enabled t-job.timer; systemctl start t-job; cat /srv/t-job; systemctl show -p Description --value t-job"); got != "active\nenabled\n100% of root\n50% done" {
			t.Errorf("the timer is %q", got)
		}
		bare := newStep(t, "timer", Values{"name": "t-bare", "on_calendar": "daily", "command": "true"})
		twice(t, b.Host, bare)
		for name, edit := range map[string]string{
			"running":     "systemctl stop t-job.timer",
			"is_enabled":  "systemctl disable --quiet t-job.timer",
			"on_calendar": "sed -i s/yearly/daily/ /etc/systemd/system/t-job.timer",
			"in_sync":     "echo Nice=5 >>/etc/systemd/system/t-job.service; rm /etc/systemd/system/t-bare.service",
		} {
			b.shell(edit)
			res := b.Converge(t.Context(), s)
			if drift := res.Plan.Drift(); res.Outcome() != Changed || len(drift) != 1 || drift[0] != name {
				t.Errorf("after %q: came out %s with %v, %v; want a difference in %s", edit, res.Outcome(), drift, res.Err, name)
			}
			run(t, b.Host, s, Converged)
		}
		twice(t, b.Host, bare)
		// A drop-in can add settings, but not replace those of the step.
		b.shell("mkdir -p /etc/systemd/system/t-job.service.d; printf '[Service]\\nNice=5\\n' >/etc/systemd/system/t-job.service.d/nice.conf; systemctl daemon-reload")
		run(t, b.Host, s, Converged)
		b.shell("printf '[Service]\\nUser=daemon\\n' >/etc/systemd/system/t-job.service.d/user.conf; systemctl daemon-reload")
		fails(t, b.Host, s, "/etc/systemd/system/t-job.service.d/user.conf")
		b.shell("rm -r /etc/systemd/system/t-job.service.d; systemctl daemon-reload")

		fails(t, b.Host, newStep(t, "timer", Values{"name": "t-wrong", "on_calendar": "sometimes", "command": "true"}), "on_calendar")
		s.Args["on_remove"] = DeleteTarget
		run(t, b.Host, s, Converged)
		if err := b.Remove(t.Context(), s); err != nil {
			t.Fatal(err)
		}
		if got := b.shell("ls -d /etc/systemd/system/t-* /etc/systemd/system/*/t-*; systemctl is-active t-job.timer || :"); !strings.HasSuffix(got, "inactive") || strings.Contains(got, "t-job") || strings.Contains(got, "t-wrong") {
			t.Errorf("after the removal: %s", got)
		}
		removed(t, b.Host, bare)
	})
}

func TestSlowStepLeavesWhatOthersMade(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.useApt()
		const theirs = "[Service]\nExecStart=/bin/sleep infinity"
		timer := func(name string) *Step {
			s := newStep(t, "timer", Values{"name": name, "on_calendar": "2099-01-01", "command": "true", "on_remove": DeleteTarget})
			s.Revision = "00000000000000d2"
			return s
		}
		for file, s := range map[string]*Step{
			"/etc/systemd/system/shop.service":       timer("shop"),
			"/etc/systemd/system/till.timer":         timer("till"),
			"/usr/lib/systemd/system/vendor.service": timer("vendor"),
			"/etc/apt/sources.list.d/theirs.sources": newStep(t, "repository", Values{"name": "theirs", "url": "http://127.0.0.1:9", "key": "-----BEGIN PGP PUBLIC KEY BLOCK-----", "suites": []string{"a"}}),
		} {
			text := theirs
			if s.Type.Name == "repository" {
				text = "Types: deb\nURIs: http://127.0.0.1:9\nSuites: b\nComponents: main\nEnabled: no"
			}
			b.write(file, text+"\n", 0o644)
			if res := b.Converge(t.Context(), s); !errors.Is(res.Err, ErrForeign) || res.Began {
				t.Errorf("a step over %s: %v, want ErrForeign", file, res.Err)
			}
			s.Args["on_remove"] = DeleteTarget
			if err := b.Remove(t.Context(), recorded(t, b.Host, s)); !errors.Is(err, ErrNotOurs) {
				t.Errorf("a removal over %s: %v, want ErrNotOurs", file, err)
			}
			if got := b.shell("cat " + file + "; rm -f " + file); got != text {
				t.Errorf("%s is now %q", file, got)
			}
		}

		// These are taken over: the same units, those of Conn3x, an imported one, and one with a receipt.
		same, imported := timer("same"), timer("imported")
		service, _ := timerTexts(same.Args)
		imported.Prior = imported.Args
		for s, text := range map[*Step]string{
			same:            strings.TrimPrefix(service, managedMark),
			timer("conn3x"): "[Unit]\nDescription=conn3x (managed by Conn3x)\n\n[Service]\nType=oneshot\nUser=root\nExecStart=false",
			imported:        theirs,
			timer("shop"):   theirs,
		} {
			b.write("/etc/systemd/system/"+s.Target()+".service", text+"\n", 0o644)
			run(t, b.Host, s, Changed)
		}
	})
}

func TestInvalidTimers(t *testing.T) {
	typ, err := Lookup("timer")
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct{ argument, value string }{
		{"name", "a.timer"}, {"name", "a b"}, {"name", "../a"}, {"command", "true\nUser=root"}, {"command", `true \`}, {"description", " a"}, {"user", "a\nb"},
	} {
		args := Values{"name": "a", "on_calendar": "daily", "command": "true"}
		args[row.argument] = row.value
		if errs := typ.Check(args); len(errs) != 1 || errs[0].Attribute != row.argument {
			t.Errorf("Check(%v) = %v, want a problem with %s", args, errs, row.argument)
		}
	}
}

// systemd looks for missed times since the timer was started or last ran, also if they are of a new schedule.
func TestSlowNewScheduleRunsNothing(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		var all []*Step
		b.write("/etc/systemd/system/passed.target", "[Unit]\nWants=passed-wanted.timer\n", 0o644)
		for _, name := range []string{"passed-plain", "passed-persistent", "passed-wanted"} {
			s := newStep(t, "timer", Values{"name": name, "on_calendar": "2099-01-01", "command": "touch /srv/" + name, "persistent": name == "passed-persistent"})
			run(t, b.Host, s, Changed)
			all = append(all, s)
		}
		passed := b.shell("systemctl start passed.target; echo $(($(date +%s) + 1))")
		b.until("test $(date +%s) -gt " + passed)
		for _, s := range all {
			s.Args["on_calendar"] = b.shell("date -u -d @" + passed + " '+%T UTC'")
			twice(t, b.Host, s)
			// Once the next time is tomorrow, the job has either been started or will not be.
			b.until(`test $(date +%s -d "$(systemctl show --value -p NextElapseUSecRealtime ` + s.Target() + `.timer)") -gt ` + passed)
		}
		if got := b.shell("find /srv -maxdepth 1 -name 'passed-*'"); got != "" {
			t.Errorf("these jobs ran:\n%s", got)
		}
		for _, s := range all { // the timers still work
			s.Args["on_calendar"] = "2098-01-01"
			run(t, b.Host, s, Changed)
			b.until("systemctl show -p NextElapseUSecRealtime " + s.Target() + ".timer | grep -q 2098-01-01")
		}
	})
}

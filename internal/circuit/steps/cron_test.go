package steps

import (
	"maps"
	"strings"
	"testing"
)

func TestCronOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		// cron runs @reboot jobs when it starts without its mark, so the test does not have to wait for a full minute.
		jobs := map[string]string{
			"percent":   `printf '%s\n' "100% $(id -un)"`,
			"backslash": `printf '%s\n' 'a\%b\\c' # \`,
			"longest":   "echo long #" + strings.Repeat("x", maxJob-len("exec >/tmp/c-longest; echo long #")),
		}
		var s *Step
		for name, command := range jobs {
			s = newStep(t, "cron", Values{"name": "c-" + name, "schedule": "@reboot", "user": "daemon", "command": "exec >/tmp/c-" + name + "; " + command})
			twice(t, b.Host, s)
		}
		variables := map[string]string{"A": "it's $HOME 100%", "B": `"quoted" text`, "MAILTO": "", "PATH": "/opt:/bin"}
		withVariables := Values{"name": "c-env", "schedule": "@reboot", "command": `echo "[$A][$B][${MAILTO-unset}][$PATH]" >/tmp/c-env`, "environment": variables}
		twice(t, b.Host, newStep(t, "cron", withVariables))
		b.shell("rm -f /run/crond.reboot; systemctl restart cron")
		b.until("[ -s /tmp/c-env ]")
		if got, want := b.shell("cat /tmp/c-env"), `[it's $HOME 100%]["quoted" text][][/opt:/bin]`; got != want {
			t.Errorf("the job has the variables %s, want %s", got, want)
		}
		withVariables["environment"] = map[string]string{}
		twice(t, b.Host, newStep(t, "cron", withVariables))
		b.until("[ -s /tmp/c-percent ] && [ -s /tmp/c-backslash ] && [ -s /tmp/c-longest ]")
		if got := b.shell("cat /tmp/c-percent /tmp/c-backslash /tmp/c-longest; rm /etc/cron.d/c-*"); got != "100% daemon\n"+`a\%b\\c`+"\nlong" {
			t.Errorf("the jobs printed %q", got)
		}

		s = newStep(t, "cron", Values{"name": "c-job", "schedule": "0  3 29 feb *", "command": "true"})
		twice(t, b.Host, s)
		for edit, name := range map[string]string{
			"sed -i s/feb/mar/": "schedule", "sed -i s/true/false/": "command", "sed -i s/root/daemon/": "user",
			"chmod 664": "in_sync", "chown daemon": "in_sync", "truncate -s -1": "in_sync", "echo '@daily root id' >>": "in_sync",
			"sed -i 3aMAILTO=x": "in_sync",
		} {
			b.shell(edit + " /etc/cron.d/c-job")
			if res := b.Converge(t.Context(), s); res.Outcome() != Changed || strings.Join(res.Plan.Drift(), " ") != name {
				t.Errorf("after %q: came out %s with %v, %v; want a difference in %s", edit, res.Outcome(), res.Plan.Drift(), res.Err, name)
			}
		}
		b.shell("sed -i 1s/tf-hosts/Conn3x/ /etc/cron.d/c-job")
		run(t, b.Host, s, Converged)
		removed(t, b.Host, s)
		fails(t, b.Host, newStep(t, "cron", Values{"name": "c-nobody", "schedule": "@daily", "command": "true", "user": "no-such-user"}), "no-such-user")
		b.write("/etc/cron.d/c-theirs", "@yearly root : precious\n", 0o644)
		fails(t, b.Host, newStep(t, "cron", Values{"name": "c-theirs", "schedule": "@daily", "command": "true"}), ErrForeign.Error())
		if got := b.shell("cat /etc/cron.d/c-*"); got != "@yearly root : precious" {
			t.Errorf("left on the host: %s", got)
		}
	})
}

// Other packages than cron also create /etc/cron.d.
func TestCronWithoutADaemonOrGitWithoutGit(t *testing.T) {
	t.Parallel()
	b := realHost(t, "sudo")
	b.shell("mkdir -p /etc/cron.d")
	fails(t, b.Host, newStep(t, "cron", Values{"name": "job", "schedule": "@daily", "command": "true"}), "cronie")
	fails(t, b.Host, newStep(t, "git", Values{"repo": "/srv/repo", "dest": "/srv/no-git"}), "not installed")
}

// checkArguments changes one of the valid arguments of a type at a time. Exactly the invalid values must be refused.
func checkArguments(t *testing.T, name string, base Values, valid, invalid map[string][]string) {
	t.Helper()
	typ, err := Lookup(name)
	if err != nil {
		t.Fatal(err)
	}
	for problems, rows := range []map[string][]string{valid, invalid} {
		for argument, values := range rows {
			for _, value := range values {
				args := maps.Clone(base)
				args[argument] = value
				if errs := typ.Check(args); len(errs) != problems || problems > 0 && (errs[0].Attribute != argument || strings.Contains(errs.Error(), "s3cret")) {
					t.Errorf("%s = %q: %v; want %d problems with it, and no secret", argument, value, errs, problems)
				}
			}
		}
	}
}

func TestCronArguments(t *testing.T) {
	checkArguments(t, "cron", Values{"name": "a", "schedule": "@daily", "command": "true"}, map[string][]string{
		"name":     {"App_1-x"},
		"schedule": {"@reboot", "* * * * *", "*/5 0-23/2 1,15 JAN-dec mon-fri,7", "00\t09 * * 0"},
	}, map[string][]string{
		"name": {"a.cron", "a b", "../a", "a\n", ""},
		"schedule": {
			"daily", "@often", "@daily\n", "* * * *", "* * * * * *", "60 * * * *", "* 24 * * *", "* * 0 * *", "* * * 13 *", "* * * * 8", "* * * * monday",
			"*/0 * * * *", "5/10 * * * *", "* 22-2 * * *", "1,,2 * * * *", "* * * *\n*", "mon * * * *",
		},
		"command": {"", " ", "true\n", "a\n* * * * * root b", strings.Repeat("%", 500)},
		"user":    {"0", "a b", "a\n"},
	})
}

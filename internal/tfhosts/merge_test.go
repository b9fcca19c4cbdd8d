package tfhosts

import "testing"

func TestMergedHintCoversItsHosts(t *testing.T) {
	for want, commandOf := range map[string]func(host string) Command{
		"tf-hosts reboot --on web1,web10":                 func(host string) Command { return Cmd("reboot", "--on", host) },
		"tf-hosts exec --on web1,web10 -- bootctl set ''": func(host string) Command { return Cmd("exec", "--on", host, "--", "bootctl", "set", "") },
		"--allow unhealthy:web1,unhealthy:web10":          func(host string) Command { return Allow("unhealthy", host) },
		"--on '@web,!web1,!web10'":                        func(host string) Command { return Flag("--on", "@web,!"+host) },
		"ssh web1 journalctl":                             func(host string) Command { return Shell("ssh " + host + " journalctl") },
		"systemctl reboot; tf-hosts reboot --on web10": func(host string) Command {
			return map[string]Command{"web1": Shell("systemctl reboot"), "web10": Cmd("reboot", "--on", host)}[host]
		},
		"tf-hosts all --group web1 reboot; tf-hosts all --group web10 reboot": func(host string) Command {
			return Command{Verb: "reboot", HintFlags: HintFlags{Group: host}}
		},
	} {
		if got := MergeHints([]string{"web1", "web10"}, func(host string) Hint { return Advise("", commandOf(host)) }); got.String() != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

package system

import (
	"os/exec"
	"strings"
	"testing"
)

// fakeSystemd takes the place of systemd, the journal and the clock. $1 has the properties of web.service, $2 its last
// messages, and $3 the uptime from which it has failed. Sleeping only moves the clock, which starts at 100.
const fakeSystemd = `
properties=$1 messages=$2 fails_at=$3 uptime=100 steady=15 units=30 began=100 failed_before=
clock() { now=$uptime; }
sleep() { uptime=$((uptime + $1)); }
journalctl() { printf '%s\n' "$messages"; }
systemctl() {
	[ "$1" = show ] || return 0
	printf '%s\n' Id=web.service $properties
	[ "$uptime" -lt "$fails_at" ] || echo SubState=failed
}
`

func TestWatchOfUnits(t *testing.T) {
	const (
		failure, success, restart = " Failed with result 'exit-code'.\n", " Deactivated successfully.\n", " Scheduled restart job, restart counter is at 1.\n"

		justStarted = "Restart=always SubState=running ActiveEnterTimestampMonotonic=100000000"
		restarted   = "Restart=always SubState=running NRestarts=2 ActiveEnterTimestampMonotonic=80000000"
		never       = "9999"
	)
	for _, row := range []struct {
		name, properties, messages, failsAt string
		want                                string // the uptime at the end of the watch, and the failed units
	}{
		{"a service without restarts is not watched", "SubState=running ActiveEnterTimestampMonotonic=100000000", "", never, "100"},
		{"a failed service", "", "", "0", "100 web.service"},
		{"a failed reload", "SubState=running ReloadResult=exit-code", "", never, "100 web.service"},
		{"a service that stays up", justStarted, "", never, "115"},
		{"a service that fails during the watch", justStarted, "", "110", "112 web.service"},
		{"a service that waits for its restart", "Restart=always SubState=auto-restart Result=exit-code", "", never, "130 web.service"},
		{"a crash loop between two crashes", restarted, "1.0" + failure + "2.0" + restart + "62.0" + failure + "80.0" + restart, never, "130 web.service"},
		{"a crash loop that has ended", restarted, "70.0" + failure + "76.0" + restart + "78.0" + failure + "80.0" + restart, never, "100"},
		{"a service that ends on purpose", restarted, "70.0" + success + "80.0" + restart, never, "100"},
		{"a probe of a timer", "Transient=yes TriggeredBy=probe.timer", "", "0", "100"},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			script := FailedUnits + fakeSystemd + `watch_units && echo "$uptime" $failed`
			out, err := exec.Command("sh", "-c", script, "sh", row.properties, strings.TrimSpace(row.messages), row.failsAt).CombinedOutput()
			if got := strings.TrimSpace(string(out)); err != nil || got != row.want {
				t.Errorf("the watch has ended with %q, %v, want %q", got, err, row.want)
			}
		})
	}
}

// The service crashes 3 s after each start. The watch says so at once, and ends when no start can count any more.
func TestWatchOfACrashLoop(t *testing.T) {
	const loop = `
systemctl() {
	[ "$1" = show ] || return 0
	printf '%s\n' Id=web.service Restart=always SubState=running NRestarts=$(((uptime - 100) / 3)) \
		ActiveEnterTimestampMonotonic=$((uptime - (uptime - 100) % 3))000000
}
journalctl() { [ "$uptime" -lt 103 ] || printf '%s\n' "$((uptime - 3)).0 Failed with result" "$((uptime - 3)).0 Scheduled restart job,"; }
on_watch() { [ -z "$3" ] || reported=${reported:-$uptime}; }
watch_units && echo "$reported $uptime $failed"`
	out, err := exec.Command("sh", "-c", FailedUnits+fakeSystemd+loop, "sh", "", "", "9999").CombinedOutput()
	if got, want := strings.TrimSpace(string(out)), "103 133 web.service"; err != nil || got != want {
		t.Errorf("reported, ended and failed: %q, %v, want %q", got, err, want)
	}
}

func TestRestartsWithoutTheJournal(t *testing.T) {
	const restarted = "Restart=always SubState=running NRestarts=2 ActiveEnterTimestampMonotonic="
	for _, row := range []struct{ name, properties, broken, want string }{
		{"it may end on purpose", restarted + "99000000", "", ""},
		{"it has just crashed", "Restart=always SubState=auto-restart Result=exit-code", "", "web.service"},
		{"a broken service between two crashes", restarted + "70000000", "web.service", "web.service"},
		{"a broken service that has recovered", restarted + "1000000", "web.service", ""},
	} {
		script := FailedUnits + fakeSystemd + `lacks_journal=yes broken_rule=only broken_list=$4
journalctl() { :; }
scan_units web.service && echo "$failed"`
		out, err := exec.Command("sh", "-c", script, "sh", row.properties, "", "9999", row.broken).CombinedOutput()
		if got := strings.TrimSpace(string(out)); err != nil || got != row.want {
			t.Errorf("%s: failed units = %q, %v, want %q", row.name, got, err, row.want)
		}
	}
}

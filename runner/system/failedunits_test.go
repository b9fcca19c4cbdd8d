package system

import (
	"os/exec"
	"strings"
	"testing"
)

// fakeSystemd takes the place of systemd, the journal and the clock. $1 has the properties of web.service, $2 its last
// messages, and $3 the uptime from which it has the properties $later. Sleeping only moves the clock, which starts at 100.
const fakeSystemd = `
properties=$1 messages=$2 changes_at=$3 later=SubState=failed
uptime=100 steady=15 units=30 began=100 settles=true settled_at=9999 BROKEN=/dev/null
clock() { now=$uptime; }
sleep() { uptime=$((uptime + $1)); }
timeout() { shift; [ "$1" = journalctl ] || "$@"; }
read_broken() { :; }
has_settled() { [ "$uptime" -ge "$settled_at" ]; }
journalctl() {
	case $* in
	*$UNIT_STARTED*) echo "$started" ;;
	*fields=UNIT*) case $messages in *Failed*) echo web.service ;; esac ;;
	*) [ -z "$messages" ] || printf '%s\n' "$messages" ;;
	esac
}
systemctl() {
	case $* in
	*=inactive*) case $properties in *SubState=dead*) echo web.service loaded ;; esac ;;
	*' start '*) properties='SubState=start Job=8 InactiveEnterTimestampMonotonic=1' ;;
	reload*) properties="$properties $later" ;;
	*InactiveExit*) echo "${started_at}000000" ;;
	*TriggeredBy' --value'*) echo "${its_timer:+web.timer}" ;;
	*SubState*web.timer) echo "${its_timer% *}" ;;
	*web.timer) echo "${its_timer#* }000000" ;;
	show*)
		printf '%s\n' Id=web.service $properties
		[ "$uptime" -lt "$changes_at" ] || printf '%s\n' $later
		;;
	esac
}
`

const (
	failure, success, restart = " Failed with result 'exit-code'.\n", " Deactivated successfully.\n", " Scheduled restart job, restart counter is at 1.\n"

	justStarted = "Restart=always SubState=running ActiveEnterTimestampMonotonic=100000000"
	job         = "SubState=start Job=7"
	jobAgain    = job + " InactiveEnterTimestampMonotonic=1"
	reset       = "Type=oneshot SubState=dead WantedBy=nginx.service"
	never       = "9999"

	reloadHasFailed = "started='Reload failed for web.' "
)

// onFakeSystemd runs a script with the arguments of fakeSystemd, and returns the last line of its output.
func onFakeSystemd(t *testing.T, script, properties, messages, changesAt string) string {
	t.Helper()
	out, err := exec.Command("sh", "-c", FailedUnits+WatchFunctions+fakeSystemd+script, "sh", properties, strings.TrimSpace(messages), changesAt).CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	text := strings.TrimSpace(string(out))
	return text[strings.LastIndex(text, "\n")+1:]
}

func TestWatchOfUnits(t *testing.T) {
	const restarted = "Restart=always SubState=running NRestarts=2 ActiveEnterTimestampMonotonic=80000000"
	for _, row := range []struct {
		name, properties, messages, failsAt string
		want                                string // the uptime at the end of the watch, and the failed units
	}{
		{"a service without restarts is not watched", "SubState=running ActiveEnterTimestampMonotonic=100000000", "", never, "100"},
		{"a failed service", "", "", "0", "100 web.service"},
		{"a failed reload", "SubState=running ReloadResult=exit-code", "", never, "100 web.service"},
		{"a service that stays up", justStarted, "", never, "115"},
		{"a service that fails during the watch", justStarted, "", "110", "110 web.service"},
		{"a service that waits for its restart", "Restart=always SubState=auto-restart Result=exit-code", "", never, "130 web.service"},
		{"a crash loop between two crashes", restarted, "1.0" + failure + "2.0" + restart + "62.0" + failure + "80.0" + restart, never, "130 web.service"},
		{"a crash loop that has ended", restarted, "70.0" + failure + "76.0" + restart + "78.0" + failure + "80.0" + restart, never, "100"},
		{"a service that ends on purpose", restarted, "70.0" + success + "80.0" + restart, never, "100"},
		{"a probe of a timer", "Transient=yes TriggeredBy=probe.timer", "", "0", "100"},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			if got := onFakeSystemd(t, `watch_units && echo "$uptime" $failed`, row.properties, row.messages, row.failsAt); got != row.want {
				t.Errorf("the watch has ended with %q, want %q", got, row.want)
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
	if got, want := onFakeSystemd(t, loop, "", "", never), "103 133 web.service"; got != want {
		t.Errorf("reported, ended and failed: %q, want %q", got, want)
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
		script := "lacks_journal=yes broken_list=" + row.broken + `; scan_units web.service && echo "$failed"`
		if got := onFakeSystemd(t, script, row.properties, "", never); got != row.want {
			t.Errorf("%s: failed units = %q, want %q", row.name, got, row.want)
		}
	}
}

func TestWhatTheWatchWaitsFor(t *testing.T) {
	const isScripted = "scripted=web.service "
	const succeeds, isBroken = "later='SubState=dead Job=' ", "broken_list=web.service "
	for _, row := range []struct{ name, variables, properties, messages, changesAt, want string }{
		{"a service settles", "settled_at=102", justStarted, "", never, "102"},
		{"the user has set limits.steady", "settled_at=102 settles=false", justStarted, "", never, "115"},
		{"a service that has crashed once", "settled_at=102", justStarted + " NRestarts=1", "1.0" + failure + "2.0" + restart, never, "115"},

		{"a job fails", "", job, "", "125", "125 failed"},
		{"a job succeeds", succeeds, job, "", "105", "105"},
		{"a job takes too long", "", job, "", never, "130 unfinished"},
		{"a job waits for another", "", "SubState=dead Job=7", "", "110", "110 failed"},
		{"a job of a boot", "began=0", job, "", "110", "110 failed"},
		{"a backup was running", "judged_before='web.service well job:7'", job, "", never, "100"},
		{"the switch has restarted it", "judged_before='web.service well job:77'", job, "", "110", "110 failed"},
		{"a timer happens to fire", "its_timer='running 5'", job, "", never, "100"},
		{"a new timer fires", "its_timer='running 100'", job, "", "110", "110 failed"},
		{"the deploy starts the job of a timer", "its_timer='waiting 5'", job, "", "110", "110 failed"},
		{"an old failure runs again", "failed_before=web.service", jobAgain, "1.0" + failure, never, "100 failed"},
		{"the job of the last deploy still runs", isBroken + "judged_before=job:7", job, "", never, "100 unfinished"},

		{"a broken job fails again", isBroken, reset, "1.0" + failure, "103", "103 failed"},
		{"a broken job succeeds", isBroken + succeeds, reset, "1.0" + failure, "103", "103"},
		{"a broken job has not succeeded yet", isBroken, reset, "1.0" + failure, never, "130 failed unfinished"},
		{"the switch has run it already", isBroken, reset, "1.0" + failure + "2.0" + success, "103", "100"},
		{"a broken reload fails again", isBroken + reloadHasFailed + "later=ReloadResult=exit-code", "SubState=running", "", never, "100 failed"},
		{"a broken reload succeeds", isBroken + reloadHasFailed + "later=", "SubState=running", "", never, "100"},
		{"a script had started it", isBroken + isScripted, "LoadState=loaded ActiveState=inactive", "1.0" + failure, "103", "103 failed"},
		{"its file is gone", isBroken + isScripted, "LoadState=not-found ActiveState=inactive", "1.0" + failure, "103", "100"},
		{"the script has run it again", isBroken + isScripted, "LoadState=loaded ActiveState=inactive", "1.0" + failure + "2.0" + success, "103", "100"},
		{"nothing wants it any more", isBroken, "SubState=dead WantedBy= RequiredBy=", "1.0" + failure, "103", "100"},
	} {
		script := row.variables + "\nwatch_units && echo $uptime ${failed:+failed} ${unfinished:+unfinished}"
		if got := onFakeSystemd(t, script, row.properties, row.messages, row.changesAt); got != row.want {
			t.Errorf("%s: the watch has ended with %q, want %q", row.name, got, row.want)
		}
	}
}

func TestWhichUnitsAScriptHasStarted(t *testing.T) {
	const script = `systemctl() { case $4 in wanted) echo WantedBy=a.target ;; *) echo WantedBy= ;; esac; echo BoundBy=; }
find_scripted 'wanted migrate notify@web'`
	if got := onFakeSystemd(t, script, "", "", never); got != "migrate" {
		t.Errorf("got %q, want migrate", got)
	}
}

func TestWhoseFailureItIs(t *testing.T) {
	const listed, failed = "broken_list=web.service ", "1.0" + failure
	for _, row := range []struct{ name, variables, properties, messages, want string }{
		{"it has failed by itself", "", "SubState=failed", failed, "old"},
		{"an earlier switch has reset it", "", reset, failed, "old"},
		{"its timer tries again", "", jobAgain, failed, "old"},
		{"that try is this status", "own_invocation=a1", jobAgain + " InvocationID=a1", failed, ""},
		{"it has recovered", "", reset, failed + "2.0" + success, ""},
		{"a condition has skipped it since", "", reset + " ConditionResult=no ConditionTimestampMonotonic=5", failed, ""},
		{"a rollback had removed it", "", job, failed, ""},

		{"a deploy has broken it", listed, "SubState=failed", failed, "broken"},
		{"broken, and reset", listed, reset, failed, "broken"},
		{"a broken reload, and reset", listed + reloadHasFailed, "SubState=running", "", "broken"},
		{"broken, and not run since the boot", listed, reset + " ConditionResult=no ConditionTimestampMonotonic=0", "", "broken"},
		{"broken, and stopped between two crashes", listed, "SubState=dead WantedBy=a.target", failed + "2.0" + restart + "3.0" + success, "broken"},
		{"broken, and running", listed, jobAgain, failed, "broken unfinished"},
		{"broken, and then successful", listed, reset, failed + "2.0" + success, ""},
		{"a failure weeks after that success", listed + "started='Finished web.'", "SubState=failed", failed, "old"},
		{"a crash after another start", listed + "started='Started web.'", "SubState=failed", failed, "broken"},
		{"the deploy has left it running", listed, job, "", "unfinished"},
		{"after a reboot that nobody has checked", "unchecked_boot=yes", "SubState=failed", failed, "broken"},
		{"it had failed before that reboot", "unchecked_boot=yes failed_before_boot=web.service", "SubState=failed", failed, "old"},
	} {
		script := row.variables + "\nscan_units web.service; find_broken; old=$(old_failures); echo ${old:+old} ${broken:+broken} ${unfinished:+unfinished}"
		if got := onFakeSystemd(t, script, row.properties, row.messages, never); got != row.want {
			t.Errorf("%s: %q, want %q", row.name, got, row.want)
		}
	}
}

func TestWhatASwitchIsExcusedFor(t *testing.T) {
	const untouched, restarted, old = "started_at=5 ", "started_at=100 ", "failed_before=web.service"
	for _, row := range []struct{ name, before, variables, want string }{
		{"a backup that was running", "well job:7", untouched, "web.service"},
		{"the switch has restarted it", "well job:7", restarted, ""},
		{"the job of the last deploy", "well job:7", untouched + "broken_list=web.service", ""},
		{"an old failure", "failed never", restarted + old, "web.service"},
		{"an old failure of a reload", "failed reload", untouched + old, "web.service"},
		{"a new start after that", "failed reload", restarted + old, ""},
	} {
		script := row.variables + "\njudged_before='web.service " + row.before + "'; excused"
		if got := onFakeSystemd(t, script, "", "", never); got != row.want {
			t.Errorf("%s: %q, want %q", row.name, got, row.want)
		}
	}
}

func TestActivationUnitsFollowWhatTheyNeed(t *testing.T) {
	const script = `systemctl() {
	case ${2#*=}:$5 in
	Requires:sysinit-reactivation.target) echo userborn.service a.mount ;;
	Wants:userborn.service) echo later.service passwords.service tmp.mount ;;
	After:userborn.service) echo tmp.mount passwords.service journal.service ;;
	ActiveState:*) echo active ;;
	esac
}
echo $(activation_units active)`
	if got, want := onFakeSystemd(t, RecordFunctions+script, "", "", never), "passwords.service userborn.service"; got != want {
		t.Errorf("activation units = %q, want %q", got, want)
	}
}

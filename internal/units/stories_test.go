package units

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// story is what happens to one service. testdata has the answers of the real systemd of each Debian release, which the test replays. To
// add or change a story, see record_test.go.
type story struct {
	name string
	// service has the lines of its unit file, separated by "; ". In all texts, UNIT is its name without the suffix.
	service string
	// before and change are commands of the shell; see storyFunctions. Without a change, the story is that of "tf-hosts status".
	before, change string
	// is has some of these words:
	//
	//	listed     an earlier deploy has broken it; with "started", it has had a successful start since
	//	step       only a step judges it; a story without this word and without before has to end alike for nodes and steps
	//	node       only a node judges it
	//	booted     the change is a boot
	//	unstarted  the switch has reported that it could not start it
	//	reloaded   the switch has reported that it has reloaded it
	//	abandoned  nobody has watched the change, whose activation has ended at once
	//	steady     the user has set limits.steady
	//	blind      the journal cannot be read
	//	self       tf-hosts runs in it
	is string
	// want names the lists of the Report that are not empty, and then what else has happened: warned, started, reloaded.
	want string
	// ends is why the watch ends: at once (""), or after the Least, the Steady or the Units of storyLimits, or early, which is before Steady.
	ends string
}

// storyLimits are shorter than the defaults, to keep the recordings small.
func storyLimits() Limits {
	return Limits{Least: 2 * time.Second, Steady: 7 * time.Second, Restarting: 7 * time.Second, Units: 10 * time.Second, EndsWhenSettled: true}
}

func stories() []story {
	const (
		listen  = "systemd-socket-activate -l @UNIT true"
		sleeps  = "ExecStart=sleep infinity"
		server  = "Restart=always; ExecStart=" + listen
		crashes = "Restart=always; ExecStart=sh -c 'sleep 3 && test -e /run/UNIT && exec " + listen + "'"
		task    = "Type=oneshot; ExecStart=sleep 2; ExecStart=test -e /run/UNIT"
		endless = "Type=oneshot; ExecStart=test -e /run/UNIT; " + sleeps
		reloads = sleeps + "; ExecReload=test -e /run/UNIT"
		parent  = "Type=oneshot; RemainAfterExit=yes; ExecStart=true; ExecReload=true"
		part    = `other "$(printf '%s\n' '[Unit]' PartOf=UNIT.service ReloadPropagatedFrom=UNIT.service '[Service]' 'ExecReload=test -e /run/UNIT' ` +
			`"ExecStart=sh -c 'sleep 1 && test -e /run/UNIT && exec sleep infinity'")"; fix; start; sleep 1.5; `
	)
	return []story{
		// Services that a change starts.
		{name: "no restart and it stays up", service: sleeps, change: "start", ends: "least"},
		{name: "no restart and it dies", service: "ExecStart=sh -c 'sleep 1.5 && false'", change: "start", want: "broken", ends: "least"},
		{name: "no restart and it starves", service: "CPUQuota=20%; ExecStart=sh -c 'ulimit -t 1 && exec sha256sum /dev/zero'", change: "start", want: "broken", ends: "any"},
		{name: "its process ends and it remains", service: "RemainAfterExit=yes; ExecStart=sleep 1", change: "start", ends: "least"},
		{name: "it fails to start", service: "Type=oneshot; ExecStart=false", change: "start", want: "broken"},
		{name: "it listens and is idle", service: server, change: "start", ends: "least"},
		{name: "it reports readiness", service: "Restart=always; Type=notify; NotifyAccess=all; ExecStart=sh -c 'systemd-notify --ready && exec sleep infinity'", change: "start", ends: "least"},
		{name: "it never listens", service: "Restart=always; " + sleeps, change: "start", ends: "steady"},
		{name: "a slow import", service: "Restart=always; ExecStart=sh -c '" + listen + " & timeout 2 sha256sum /dev/zero || wait'", change: "start", ends: "early"},
		{name: "it listens late and crashes", service: "Restart=always; RestartSec=60; ExecStart=sh -c 'sleep 2 && timeout 1.5 " + listen + "'", change: "start", want: "broken warned", ends: "units"},
		{name: "the user has set a time", service: server, change: "start", is: "steady", ends: "steady"},
		{name: "it crashes once", service: "Restart=always; ExecStart=sh -c 'mkdir /run/UNIT && exit 1 || exec " + listen + "'", change: "start", want: "warned", ends: "steady"},
		{name: "a crash loop", service: crashes, change: "start", want: "broken warned", ends: "units"},
		{name: "a crash loop without the journal", service: crashes, change: "start", is: "blind", want: "broken warned", ends: "units"},
		{name: "it ends on purpose", service: "Restart=always; RestartSec=30; ExecStart=sleep 1", change: "start", ends: "least"},
		{name: "it ends on purpose and often", service: "Restart=always; ExecStart=sleep 0.8", change: "start", ends: "least"},
		{name: "a probe of a timer", change: "systemd-run --unit=UNIT --on-unit-inactive=600 false; start; sleep 0.5", is: "node"},
		{name: "a probe of Podman", change: "systemd-run --wait --unit=UNIT --description='podman healthcheck run 01' false", is: "node"},
		{name: "a transient unit is tried again", change: "systemd-run --wait --unit=UNIT test -e /run/UNIT; fix; systemd-run sh -c 'sleep 2; systemctl start UNIT'", is: "node", ends: "early"},
		{name: "a dependency fails", service: sleeps + "; [Unit]; Requisite=UNIT-other.service; After=UNIT-other.service", change: "other \"$(printf '[Service]\\nExecStart=true')\" alone; start", is: "unstarted", want: "broken"},
		{name: "a reload fails", service: reloads, before: "start", change: "reload", want: "broken"},
		{name: "it dies after a reload", service: sleeps + "; ExecReload=systemd-run sh -c 'sleep 1 && kill -KILL ${MAINPID}'", before: "start", change: "reload", want: "broken", ends: "least"},
		{name: "its old process has failed to stop", service: server + "; ExecStop=false", before: "start", change: "restart", ends: "least"},
		{name: "its reload ends it", service: sleeps + "; ExecReload=kill -HUP $MAINPID", before: "start", change: "reload; sleep 0.5", is: "reloaded", want: "broken"},
		{name: "a script without a type ends", service: "ExecStart=sleep 1", change: "start", is: "node", ends: "least"},

		// Changes that nobody has watched.
		{name: "abandoned and it dies later", service: "ExecStart=timeout 12 sleep 60", change: "start; await SubState=failed", is: "node abandoned", want: "broken"},
		{name: "abandoned and a backup fails later", service: task, change: "sleep 11; start", is: "node abandoned", want: "old"},
		{name: "abandoned and reset", service: task, before: "want", change: "start; reset", is: "abandoned", want: "broken"},

		// Jobs.
		{name: "a job fails", service: task, change: "begin", want: "broken", ends: "early"},
		{name: "a job succeeds", service: task, change: "fix; begin", ends: "early"},
		{name: "a job takes too long", service: endless, change: "fix; begin", want: "unfinished", ends: "units"},
		{name: "a job waits for another", service: task + "; [Unit]; After=UNIT-slow.service", change: "systemd-run --no-block --unit=UNIT-slow --service-type=oneshot sleep 1; begin", want: "broken", ends: "early"},
		{name: "a job of a boot", service: task, before: "begin", change: ":", is: "booted", want: "broken", ends: "any"},
		{name: "a backup was running", service: endless, before: "fix; begin", change: ":"},
		{name: "that backup fails", service: task, before: "begin", change: "start", want: "old"},
		{name: "the switch has restarted it", service: endless, before: "fix; begin; sleep 0.5", change: "damage; restart", want: "broken"},
		{name: "a timer happens to fire", service: endless, before: "fix; timer 2", change: "await SubState=start"},
		{name: "a new timer fires", service: task, change: "timer 0; await SubState=start", is: "node", want: "broken", ends: "early"},
		{name: "the deploy starts the job of a timer", service: task, before: "timer 600", change: "begin", want: "broken", ends: "early"},

		// Old failures.
		{name: "an old failure stays", service: task, before: "start", change: ":", want: "old"},
		{name: "an old failure fails again", service: task, before: "start", change: "reset; begin", want: "old", ends: "early"},
		{name: "an earlier switch had reset it", service: task, before: "want; start; reset", change: "start", want: "old"},
		{name: "an old failure recovers", service: task, before: "want; start", change: "fix; reset; begin", want: "recovered", ends: "early"},
		{name: "it had recovered before", service: task, before: "want; start; fix; start", change: "damage; start", want: "broken"},
		{name: "a bad fix of an old crash loop", service: "Restart=always; ExecStart=timeout 4 " + listen, before: "start; await NRestarts=2", change: "restart", want: "old", ends: "early"},
		{name: "a good fix of an old crash loop", service: crashes, before: "start; await NRestarts=2", change: "fix; restart", want: "recovered", ends: "steady"},
		{name: "an old crash loop delays nothing", service: crashes, before: "start; await NRestarts=2", change: "reset", want: "old"},
		{name: "an old failure of a reload", service: reloads, before: "start; reload", change: "reset; reload", want: "old"},
		{name: "a new start after that", service: reloads + "; ExecStartPre=mkdir /run/UNIT.once", before: "start; reload", change: "restart", want: "broken"},
		{name: "it had failed before the reboot", service: task, before: "start", change: "start", is: "booted", want: "old"},

		// Units that an earlier deploy has broken.
		{name: "a broken job fails again", service: task, before: "want; start", change: "reset", is: "listed", want: "broken started", ends: "early"},
		{name: "a broken job succeeds", service: task, before: "want; start", change: "fix; reset", is: "listed", want: "started", ends: "early"},
		{name: "a broken job has not succeeded yet", service: endless, before: "want; start", change: "fix; reset", is: "listed", want: "broken unfinished started", ends: "units"},
		{name: "the switch has run it already", service: task, before: "want; start", change: "fix; start", is: "listed"},
		{name: "the job of the last deploy still runs", service: endless, before: "fix; begin", change: ":", is: "listed", want: "unfinished"},
		{name: "the job of the last deploy fails", service: task, before: "begin", change: "start", is: "listed", want: "broken"},
		{name: "a broken reload fails again", service: reloads, before: "start; reload", change: "reset", is: "listed", want: "broken reloaded"},
		{name: "a broken reload succeeds", service: reloads, before: "start; reload", change: "fix; reset", is: "listed", want: "reloaded", ends: "least"},
		{name: "nothing wants it", service: task, before: "start", change: "reset", is: "listed", want: "unwanted"},
		{name: "its file is gone", service: task, before: "want; start", change: "rm UNIT.service; reset; systemctl daemon-reload", is: "listed"},

		// Handlers.
		{name: "a part restarts with it", service: parent, before: part, change: "restart", is: "step", ends: "least"},
		{name: "a part dies after the restart", service: parent, before: part, change: "damage; restart", is: "step", want: "broken", ends: "any"},
		{name: "a part dies in the retry too", service: parent, before: part + "damage; restart; sleep 2", change: "restart", is: "step", want: "broken", ends: "any"},
		{name: "a part fails to reload", service: parent, before: part, change: "damage; reload", is: "step", want: "broken"},
		{name: "a reload leaves a part down", service: parent, before: part + "damage; restart; sleep 2", change: "reload", is: "step", want: "old"},
		{name: "a handler ends it by a reload", service: sleeps + "; ExecReload=kill -HUP $MAINPID", before: "start", change: "reload; sleep 0.5", is: "step", want: "broken"},
		{name: "a handler starts it and it quits", service: "ExecStart=sleep 1", change: "restart", is: "step", want: "broken", ends: "least"},
		{name: "a handler fixes a crash loop", service: crashes, before: "start; await NRestarts=2", change: "fix; reset; restart", is: "step", ends: "early"},

		// The status.
		{name: "between two crashes", service: crashes, before: "start; await NRestarts=2; sleep 1", want: "old"},
		{name: "a crash loop has ended", service: crashes, before: "start; await NRestarts=2; fix; sleep 8"},
		{name: "it must last twice as long", service: strings.Replace(crashes, "3", "6", 1), before: "start; await NRestarts=2; fix; sleep 8", want: "old"},
		{name: "it waits for its restart after a reset", service: "Restart=always; RestartSec=60; ExecStart=false", before: "start; sleep 1; reset", want: "old"},
		{name: "its timer tries again", service: endless, before: "start; fix; begin", want: "old"},
		{name: "that try is this status", service: endless, before: "start; fix; begin", is: "self"},
		{name: "a rollback had removed it", service: endless, before: "start; reset; fix; begin"},
		{name: "broken and reset", service: task, before: "want; start; reset", is: "listed", want: "broken"},
		{name: "broken and not run since the boot", service: task, before: "want", is: "listed", want: "broken"},
		{name: "broken and stopped between two crashes", service: crashes, before: "want; start; await NRestarts=1; sleep 1; systemctl stop UNIT", is: "listed", want: "broken"},
		{name: "broken and then skipped", service: task + "; [Unit]; ConditionPathExists=!/run/UNIT", before: "want; start; reset; fix; start", is: "listed"},
		{name: "a failure weeks after a success", service: task, before: "start", is: "listed started", want: "old"},
		{name: "a crash after another start", service: "ExecStart=false", before: "start; await SubState=failed", is: "listed started", want: "broken"},
		{name: "a restart without the journal", service: crashes, before: "start; await NRestarts=1; sleep 1", is: "blind"},
		{name: "a crash without the journal", service: "Restart=always; RestartSec=60; ExecStart=false", before: "start; sleep 1", is: "blind", want: "old"},
		{name: "broken and restarted without the journal", service: crashes, before: "start; await NRestarts=1; fix; sleep 8", is: "blind listed", want: "broken"},
	}
}

func (y story) unit() string { return fmt.Sprintf("s%08x", crc32.ChecksumIEEE([]byte(y.name))) }

func (y story) has(word string) bool { return strings.Contains(" "+y.is+" ", " "+word+" ") }

// separator is the line between two answers in a recording.
const separator = "---\n"

func (y story) file(release string) string {
	return filepath.Join("testdata", release, strings.ReplaceAll(y.name, " ", "-"))
}

func TestStories(t *testing.T) {
	for _, release := range []string{"debian12", "debian13"} {
		for _, y := range stories() {
			t.Run(release+"/"+y.name, func(t *testing.T) {
				if !y.has("step") {
					y.replay(t, y.file(release), false)
				}
				if y.has("step") || y.before == "" && !y.has("node") {
					y.replay(t, y.file(release), true)
				}
			})
		}
	}
}

func (y story) replay(t *testing.T, file string, asStep bool) {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	answers := strings.Split(string(text), separator)
	got, lasted := y.tell(t, asStep, func(Question) (string, error) {
		if len(answers) == 0 {
			return "", errors.New("the watch goes on after the end of the recording")
		}
		answer := answers[0]
		answers = answers[1:]
		return answer, nil
	})
	l := storyLimits()
	span := map[string][2]time.Duration{
		"": {0, l.Least / 2}, "least": {l.Least / 2, l.Least * 3 / 2}, "early": {l.Least / 2, l.Steady - time.Second},
		"steady": {l.Steady - time.Second, l.Units}, "units": {l.Units, l.Longest()}, "any": {0, l.Longest()},
	}[y.ends]
	if got != y.want || lasted < span[0] || lasted > span[1] {
		t.Errorf("as a step: %t; %q after %v of the recording, want %q after %v", asStep, got, lasted, y.want, span)
	}
}

// tell returns the result of a story in the form of want, and the time from the first look of the watch to the last.
func (y story) tell(t *testing.T, asStep bool, ask func(Question) (string, error)) (string, time.Duration) {
	name := y.unit() + ".service"
	var warned, started, reloaded []string
	stored := ""
	look := func(q Question) (Facts, error) {
		started = append(started, q.Start...)
		reloaded = append(reloaded, q.Reload...)
		answer, err := ask(q)
		if y.has("listed") {
			answer += "listed " + name + map[bool]string{true: " started"}[y.has("started")]
		}
		f, invalid := Parse(stored + answer)
		if y.has("abandoned") && stored == "" {
			stored = fmt.Sprintf("unchecked 1\nended %s %d\nbefore %s\n", f.Boot, f.Now/hundredth, strings.ReplaceAll(answer, "\n", "\nbefore "))
		}
		return f, cmp.Or(err, invalid)
	}
	before, err := look(Question{})
	if err != nil {
		t.Fatal(err)
	}
	if y.has("self") {
		before.Self = before.Units[0].Properties["InvocationID"]
	}
	if y.has("booted") {
		before.Boot = "another"
	}
	w := Watch{Change: Change{Before: &before}, Limits: storyLimits(), Warn: func(text string) { warned = append(warned, text) }}
	w.Limits.EndsWhenSettled = !y.has("steady")
	switch {
	case asStep:
		w.Change.Unit = name
	case y.has("unstarted"):
		w.Change.Unstarted = []string{name}
	case y.has("reloaded"):
		w.Change.Reloaded = []string{name}
	case y.has("abandoned"):
		w.Change.Before = nil
	}
	r := Judge(before, w.Limits.Steady)
	if y.change != "" {
		if err := w.Run(UntilClear, look); err != nil {
			t.Fatal(err)
		}
		r = w.Report()
	}
	var words []string
	for i, list := range [][]string{r.Broken, r.OldFailures, r.Recovered, r.Unfinished, r.Unwanted, warned, started, reloaded} {
		if len(list) > 0 {
			words = append(words, strings.Fields("broken old recovered unfinished unwanted warned started reloaded")[i])
		}
	}
	return strings.Join(words, " "), w.Facts().Now - w.first
}

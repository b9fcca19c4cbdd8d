package units

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// recording returns the answers in a story, after an edit.
func recording(t testing.TB, name string, edit func(string) string) (answers []Facts) {
	t.Helper()
	text, err := os.ReadFile(story{name: name}.file("debian13"))
	if err != nil {
		t.Fatal(err)
	}
	for answer := range strings.SplitSeq(edit(string(text)), separator) {
		f, err := Parse(answer)
		if err != nil {
			t.Fatal(err)
		}
		answers = append(answers, f)
	}
	return answers
}

var errRecordingHasEnded = errors.New("the recording has ended")

// watchOf returns the watch of a recording, and its look.
func watchOf(answers []Facts) (*Watch, func(Question) (Facts, error)) {
	return &Watch{Change: Change{Before: &answers[0]}, Limits: storyLimits()}, func(Question) (Facts, error) {
		if len(answers) == 1 {
			return Facts{}, errRecordingHasEnded
		}
		answers = answers[1:]
		return answers[0], nil
	}
}

func TestOnlyServicesWithRestartComeBeforeTheLogin(t *testing.T) {
	for name, holdsLogin := range map[string]bool{"no restart and it dies": false, "it listens and is idle": true, "a job fails": true} {
		answers := recording(t, name, strings.Clone)
		w, look := watchOf(answers)
		if err := w.Run(UntilLogin, look); err != nil || holdsLogin != (w.Facts().Now > answers[1].Now) {
			t.Errorf("%s: %v; the login begins %v after the first look", name, err, w.Facts().Now-answers[1].Now)
		}
		if holdsLogin {
			continue
		}
		if err := w.Run(UntilClear, look); err != nil || len(w.Report().Broken) != 1 {
			t.Errorf("%s: after the login: %+v, %v, want a broken unit", name, w.Report(), err)
		}
	}
}

func TestFailureEndsAWatchOnlyIfItDecides(t *testing.T) {
	answers := recording(t, "it never listens", func(text string) string {
		return strings.ReplaceAll(text, separator, separator+"property SubState=failed\nunit other.service\n")
	})
	for goal, last := range map[Goal]int{UntilFailure: 1, UntilClear: len(answers) - 1} {
		if w, look := watchOf(answers); w.Run(goal, look) != nil || w.Facts().Now != answers[last].Now {
			t.Errorf("goal %d: the watch has ended at %v, want %v", goal, w.Facts().Now, answers[last].Now)
		}
	}
}

func TestManagerOfAUserNeverCounts(t *testing.T) {
	const name = "it fails to start"
	w, look := watchOf(recording(t, name, strings.NewReplacer(story{name: name}.unit(), "user@1000").Replace))
	if err := w.Run(UntilClear, look); err != nil || !slices.Equal(w.Report().OldFailures, []string{"user@1000.service"}) {
		t.Errorf("%+v, %v, want an old failure", w.Report(), err)
	}
}

func TestRestartOfTheHostEndsAWatch(t *testing.T) {
	answers := recording(t, "it never listens", strings.Clone)
	answers[2].Boot = "another"
	if w, look := watchOf(answers); !errors.Is(w.Run(UntilClear, look), ErrRestarted) {
		t.Error("the watch has gone on")
	}
}

// The uptime is ahead of systemd's clock on a laptop that has slept, and behind it in an LXC container.
func TestUptimeIsNotSystemdsClock(t *testing.T) {
	for _, times := range []string{`(?m)^(uptime |load \S+ |date \S+ )(\d+)`, `(Monotonic=|MONOTONIC_TIMESTAMP=)([1-9]\d*)`} {
		form := regexp.MustCompile(times)
		shift := func(text string) string {
			return form.ReplaceAllStringFunc(text, func(found string) string {
				m := form.FindStringSubmatch(found)
				n, _ := strconv.Atoi(m[2])
				return fmt.Sprint(m[1], n+1_000_000_000)
			})
		}
		for name, broken := range map[string]int{"no restart and it dies": 1, "it listens and is idle": 0} {
			if w, look := watchOf(recording(t, name, shift)); w.Run(UntilClear, look) != nil || len(w.Report().Broken) != broken {
				t.Errorf("%s, with later %s: %+v", name, times, w.Report())
			}
		}
	}
}

func TestWhetherACutOffStepHasArrived(t *testing.T) {
	for name, want := range map[string]bool{"a part restarts with it": true, "a reload fails": true, "an old failure stays": false, "nothing wants it": false} {
		answers := recording(t, name, strings.Clone)
		if got := (Change{Before: &answers[0], Unit: answers[0].Units[0].Name}).HasArrived(answers[1]); got != want {
			t.Errorf("%s: %t, want %t", name, got, want)
		}
	}
}

func TestWhichServiceStepsHaveCrashed(t *testing.T) {
	for name, want := range map[string]bool{
		"between two crashes": true, "it waits for its restart after a reset": true,
		"a handler fixes a crash loop": false, "it ends on purpose": false, "a restart without the journal": false,
	} {
		answers := recording(t, name, strings.Clone)
		if last := answers[len(answers)-1]; last.IsCrashing(last.Units[0]) != want {
			t.Errorf("%s: want %t", name, want)
		}
	}
}

func TestWhenAServiceHasSettled(t *testing.T) {
	const never = -1
	for _, row := range []struct {
		name string
		// load has the microseconds of a quarter of a second, which are used for the first quarters: USED CPU IO MEMORY.
		load             [4]int
		quarters, listen int
		want             time.Duration
	}{
		{"idle", [4]int{2500}, 99, 0, 2 * time.Second},
		{"a slow import", [4]int{220000}, 21, 0, 7250 * time.Millisecond},
		{"it listens late", [4]int{}, 0, 5, 3250 * time.Millisecond},
		{"a little work", [4]int{10000}, 99, 0, never},
		{"it starves", [4]int{1: 240000}, 99, 0, never},
		{"it waits for a disk", [4]int{2: 240000}, 99, 0, never},
		{"it waits for memory", [4]int{3: 240000}, 99, 0, never},
	} {
		var samples []sample
		var got time.Duration = never
		for i := 0; i < 60 && got == never; i++ {
			n := min(i, row.quarters)
			socket := map[bool]string{true: "listens", false: "-"}[i == row.listen]
			next := sampleOf(strings.Fields(fmt.Sprintln(25*i, n*row.load[0], n*row.load[1], n*row.load[2], n*row.load[3], socket)))
			samples = recentSamples(Unit{}, append(samples, next))
			if _, hasSettled := settlesAt(samples, next.at); hasSettled {
				got = next.at
			}
		}
		if got != row.want {
			t.Errorf("%s: settled after %v, want %v", row.name, got, row.want)
		}
	}
}

func TestAnswerHasALimit(t *testing.T) {
	for _, answer := range []string{"", "unit a.service\n", "boot_id b\nuptime 1\n" + strings.Repeat("unit a.service\n", mostUnits+1)} {
		if _, err := Parse(answer); !errors.Is(err, ErrAnswer) {
			t.Errorf("Parse(%.40q) = %v, want ErrAnswer", answer, err)
		}
	}
}

// Whatever a host answers, only unit names reach a report or the next question.
func FuzzWatch(f *testing.F) {
	f.Add("unchecked x\nlisted $(id)\nproperty SubState=failed\nunit \x1b[2J\nproperty Job=1\nproperty SubState=start\nproperty TriggeredBy=*.timer\nunit a\n")
	f.Add("event MESSAGE_ID=1\nload a 1 2 3 4 5 6\nload\ndate 1.%N\nbefore unchecked\nunit a\nunit a\n")
	f.Fuzz(func(t *testing.T, answer string) {
		facts, err := Parse("boot_id b\nuptime 1\n" + answer)
		if err != nil {
			return
		}
		w, look := watchOf([]Facts{{}, facts, facts})
		_ = w.Run(UntilClear, look) // the recording may end
		q, _ := w.next(UntilClear)
		for _, name := range slices.Concat(q.Units, w.Report().Failed(), Judge(facts, time.Second).List()) {
			if !unitName.MatchString(name) {
				t.Errorf("%q is not a unit", name)
			}
		}
	})
}

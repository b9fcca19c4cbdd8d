package workdir

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// A plan in CI removes what other runs left, except for files of running runs and states that are
// not stored yet.
func TestSweep(t *testing.T) {
	path := t.TempDir()
	living, err := ThisRun("x")
	if err != nil {
		t.Fatal(err)
	}
	dead := living
	dead.StartTime++
	const old = "20260101T000000.000Z-"
	run := func(name string, id *Run) string {
		d := &Dir{RunPath: RunPath(path, name)}
		if err := MakePrivate(d.RunPath); err != nil {
			t.Fatal(err)
		}
		if id != nil {
			d.Run = *id
			if err := d.identify(); err != nil {
				t.Fatal(err)
			}
		}
		return d.RunPath
	}
	run(old+"dead", &dead)
	run(NewRunID(time.Now().Add(-2*runsKept)), &dead)
	run(old+"living", &living)
	run(old+"unknown", nil)
	errored := filepath.Join(run(old+"errored", &dead), ErroredState)
	if err := os.WriteFile(errored, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	run("20991231T000000.000Z-young", &dead)
	for _, name := range []string{old + "living", "20991231T000000.000Z-young"} {
		if err := MakePrivate(filepath.Join(RunPath(path, name), Spool)); err != nil {
			t.Fatal(err)
		}
	}

	d, err := Open(t.Context(), path, Options{Verb: "plan", Notice: func(m string) { t.Error(m) }})
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	list := func(dir string) (names []string) {
		entries, err := os.ReadDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			if e.Name() != d.Run.RunID {
				names = append(names, strings.Replace(e.Name(), old, "", 1))
			}
		}
		return names
	}
	if diff := cmp.Diff([]string{"errored", "living", "20991231T000000.000Z-young"}, list(filepath.Join(path, "runs"))); diff != "" {
		t.Errorf("runs (-want +got):\n%s", diff)
	}
	if left, _ := filepath.Glob(filepath.Join(RunPath(path, "*"), Spool)); len(left) != 1 || !strings.Contains(left[0], "living") {
		t.Errorf("secrets are left in %q, want only those of the living run", left)
	}
	if err := os.Remove(errored); err != nil {
		t.Fatal(err)
	}
	if err := d.Sweep(); err != nil || len(list(filepath.Join(path, "runs"))) != 2 {
		t.Errorf("Sweep = %v and left %q, want the errored run to be removed after its state", err, list(filepath.Join(path, "runs")))
	}
}

// The state that was used last is found by the IDs of its runs, so two runs in one second must be in order.
func TestRunIDsSortByTime(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for range 20 {
		next := now.Add(time.Millisecond)
		if a, b := NewRunID(now), NewRunID(next); a >= b {
			t.Errorf("%s is not before %s", a, b)
		}
		now = next
	}
}

func TestSecretsOfARunInAnotherContainer(t *testing.T) {
	path := t.TempDir()
	open := func() *Dir {
		d, err := Open(t.Context(), path, Options{Verb: "plan", Notice: func(m string) { t.Error(m) }})
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	other := open()
	other.Run.PIDNamespace = "another"
	if err := other.identify(); err != nil {
		t.Fatal(err)
	}
	spool := filepath.Join(other.RunPath, Spool)
	if open(); !exists(spool) {
		t.Error("the plans of a living run were removed")
	}
	if err := other.alive.Unlock(); err != nil { // as after SIGKILL
		t.Fatal(err)
	}
	if open(); exists(spool) {
		t.Error("the plans of a killed run were kept")
	}
}

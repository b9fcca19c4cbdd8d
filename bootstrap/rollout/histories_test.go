package rollout_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/internal/testbed/model"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// allHistories returns those with up to n entries. An entry is KIND:VERDICT, and one without a verdict was cut off.
func allHistories(n int) [][]string {
	all := [][]string{nil}
	if n == 0 {
		return all
	}
	entries := []string{"deploy:unchanged", "deploy:check_refused"}
	for _, kind := range []string{"deploy", "keys", "reboot", "rollback"} {
		entries = append(entries, kind+":deployed", kind+":degraded", kind+":rolled_back", kind+":")
	}
	for _, earlier := range allHistories(n - 1) {
		for _, e := range entries {
			all = append(all, append(slices.Clone(earlier), e))
		}
	}
	return all
}

// fleetWith returns the nodes a and z. z has a history, but nothing else shows a failure: the setup and the state have the system that it runs.
func fleetWith(entries []string) *model.Fleet {
	f := model.New("a", "z")
	f.Do("key z k")
	z := f.Hosts["z"]
	z.Key = "k"
	for i, entry := range entries {
		time.Sleep(time.Second)
		kind, verdict, _ := strings.Cut(entry, ":")
		e := tfhosts.HistoryEntry{Kind: tfhosts.EntryKind(kind), Verdict: tfhosts.Status(verdict), Before: z.System, System: z.System}
		e.Run = tfhosts.NewRun()
		if e.Is(tfhosts.EntryDeploy, tfhosts.EntryRollback) && e.Verdict != tfhosts.Unchanged {
			e.System += fmt.Sprint(" ", i)
			if !e.Undone() {
				f.Do(fmt.Sprint("add z ", i))
				z.System = e.System
			}
		}
		if e.Is(tfhosts.EntryDeploy) {
			e.Identity = e.System
		}
		z.History = append(z.History, e)
	}
	f.State["z"] = model.Instance{System: z.System}
	return f
}

func statusOfZ(f *model.Fleet) decide.Decision {
	wanted := decide.Wanted{Identity: f.Wanted("z"), System: f.Wanted("z"), Keys: f.Setup.Nodes["z"].Keys}
	stored := decide.Stored{Exists: true, Tainted: f.State["z"].Status != "", Identity: f.State["z"].System, System: f.State["z"].System}
	return decide.Host(wanted, stored, decide.Facts{Asked: true, Observed: f.Hosts["z"].Seen()}, decide.Request{})
}

// The status, the plan and the order of an apply agree on whether a host has failed, and an apply without flags ends each failure.
func TestAllShortHistories(t *testing.T) {
	length := 3
	if hasRaceDetector() {
		length = 1
	}
	count := map[bool]int{}
	for _, entries := range allHistories(length) {
		synctest.Test(t, func(t *testing.T) {
			f := fleetWith(entries)
			status := statusOfZ(f)
			hasFailed := status.Condition == tfhosts.ConditionFailed
			count[hasFailed]++
			if hasFailed != (status.ExitCode() != 0) || hasFailed != status.HadError {
				t.Fatalf("after %s: it is %s with the exit code %d; --on-failed selects it: %t", entries, status.Condition, status.ExitCode(), status.HadError)
			}

			retry := f.Run(t.Context(), model.Flags{})
			if _, isPlanned := retry.Report.Nodes()["z"]; isPlanned != (hasFailed || status.Rollback != nil) {
				t.Fatalf("after %s: it is %s; the plan has it: %t", entries, status.Condition, isPlanned)
			}
			if after := statusOfZ(f).Condition; retry.Err != nil || after != tfhosts.ConditionOK {
				t.Fatalf("after %s and an apply (%v): it is %s", entries, retry.Err, after)
			}

			f = fleetWith(entries)
			f.Do("add * next")
			want := map[bool]string{false: "a | z", true: "z | a"}[hasFailed]
			if got := f.Run(t.Context(), model.Flags{Allow: []string{"resume"}}).Order; got != want {
				t.Fatalf("after %s: it is %s, and the order is %q", entries, status.Condition, got)
			}
		})
	}
	t.Logf("%d histories have an open failure, and %d have none", count[true], count[false])
}

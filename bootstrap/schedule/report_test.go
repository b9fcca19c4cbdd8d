package schedule

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

func TestEveryFailureOfAnApplyIsReported(t *testing.T) {
	ended := tfhosts.WithExit(tfhosts.ExitFailed, "", &tofu.ExitError{Command: "apply", Code: 1})
	other := errors.New("closing the socket")
	for _, row := range []struct {
		name    string
		failure error
		failed  int
		code    int
	}{
		{"a node failed, and so did OpenTofu", ended, 1, tfhosts.ExitNodesFailed},
		{"the socket of the deploys did not close, too", errors.Join(other, ended), 1, tfhosts.ExitFailed},
		{"OpenTofu failed without a node", ended, 0, tfhosts.ExitFailed},
		{"nothing failed", nil, 0, tfhosts.ExitOK},
	} {
		err := new(Report).deployError(row.failure, unreachable(row.failed), false)
		if code := tfhosts.ExitCodeOf(err); code != row.code {
			t.Errorf("%s: code %d, want %d", row.name, code, row.code)
		}
		for _, cause := range tfhosts.Joined(row.failure) {
			if !errors.Is(err, cause) {
				t.Errorf("%s: %v is not in the error", row.name, cause)
			}
		}
	}
}

func TestInterruptedApplyAsksForNoFix(t *testing.T) {
	interrupted := tfhosts.WithExit(tfhosts.ExitInterrupted, "run the same command again", errors.New("interrupted"))
	for _, part := range tfhosts.Joined(new(Report).deployError(interrupted, unreachable(2), false)) {
		if exit, ok := errors.AsType[*tfhosts.ExitError](part); ok && exit.Code != tfhosts.ExitInterrupted && len(exit.Hint) > 0 {
			t.Errorf("a second hint: %v", exit.Hint)
		}
	}
}

func TestFailedApplyNamesItsRunIfARollbackCanUndoIt(t *testing.T) {
	for other, want := range map[tfhosts.Status]bool{tfhosts.Deployed: true, tfhosts.Degraded: true, tfhosts.RolledBack: false, tfhosts.Unchanged: false} {
		tried := unreachable(1)
		tried["other"] = tfhosts.Verdict{Status: other}
		exit, _ := errors.AsType[*tfhosts.ExitError]((&Report{Run: "myef3k9z"}).deployError(nil, tried, false))
		if got := strings.Contains(exit.Hint.String(), "--before myef3k9z"); got != want {
			t.Errorf("one node is down, and another is %s: %s", other, exit.Hint)
		}
	}
}

func TestDoneCountsSteps(t *testing.T) {
	var done Report
	done.Begin(proposal.New(fleet.Scope{}, &tofu.Planned{Others: []tofu.Change{
		{Resource: "conn3x_file.web__a", Action: "create"},
		{Resource: "conn3x_file.web__b", Action: "update"},
		{Resource: "conn3x_file.web__c"},
		{Resource: "conn3x_file.web__skipped", Action: "create", After: map[string]any{"skipped": true}},
		{Resource: "conn3x_file.web__d", Action: "delete"},
		{Resource: "terraform_data.x", Action: "create"},
	}}, nil, nil).Changes)
	if got, want := done.Summary(), "Done: 2 steps applied; 1 step removed; other resources: 1 created"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func unreachable(n int) map[string]tfhosts.Verdict {
	all := map[string]tfhosts.Verdict{}
	for i := range n {
		all[fmt.Sprint(i)] = tfhosts.Verdict{Status: tfhosts.Unreachable}
	}
	return all
}

func TestWatchCost(t *testing.T) {
	for _, c := range []struct {
		hosts, atOnce int
		want          time.Duration
	}{{10, 10, 0}, {40, 10, time.Minute}, {100, 10, 150 * time.Second}, {100, 100, 0}} {
		all := unreachable(c.hosts)
		for name := range all {
			all[name] = tfhosts.Verdict{Seconds: map[string]float64{"watch": 15}}
		}
		if got := WatchCost(all, c.atOnce); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

package terminal

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestHundredHostsFitOnAScreen(t *testing.T) {
	t.Parallel()
	var plan tfhosts.Plan
	var status tfhosts.StatusResult
	verdicts := map[string]tfhosts.Verdict{}
	for i := range 100 {
		name := fmt.Sprint("h", i+1)
		system := fmt.Sprintf("/nix/store/%032d-nixos-system-%s-", i, name)
		row := tfhosts.PlannedNode{Name: name, Diff: tfhosts.Diff{Old: system + "1", New: system + "2", SizeDelta: int64(i)}, Keys: []string{"key k differs"}}
		v := tfhosts.Verdict{Node: name, Status: tfhosts.Deployed, NewPath: system + "2", Generation: i}
		seen := tfhosts.NodeStatus{Observed: tfhosts.Observed{Node: name, Running: system + "2"}, Condition: tfhosts.ConditionOK}
		seen.Deployed = seen.Running
		if cause := map[int]string{3: "apples", 7: "pears"}[i%10]; cause != "" {
			row.BuildErr = errors.New(system + "2.drv lacks " + cause)
			v.Status = tfhosts.Degraded
			v.Message = "web.service failed"
			v.Log = []string{fmt.Sprintf("10:00:%02d %s has no %s", i/2, name, cause)}
			seen.Condition = tfhosts.ConditionDegraded
			seen.FailedUnits = []string{cause}
		}
		plan.Nodes = append(plan.Nodes, row)
		status.Nodes = append(status.Nodes, seen)
		verdicts[name] = v
	}
	for name, show := range map[string]func(Tables, io.Writer) error{
		"plan":   func(tables Tables, w io.Writer) error { return tables.Plan(w, plan) },
		"result": func(tables Tables, w io.Writer) error { return tables.Verdicts(w, verdicts, nil) },
		"status": func(tables Tables, w io.Writer) error { return tables.Status(w, status) },
	} {
		var brief, verbose strings.Builder
		if err := errors.Join(show(Tables{Columns: func() int { return 80 }}, &brief), show(Tables{Verbose: true}, &verbose)); err != nil {
			t.Fatal(err)
		}
		text := brief.String()
		if strings.Count(text, "\n") > 15 || strings.Count(text, "apples") != 1 || !strings.HasSuffix(text, "pears\n") {
			t.Errorf("the %s is long, repeats a cause, or does not end with one:\n%s", name, text)
		}
		if rows := regexp.MustCompile(`(?m)^h\d+  `).FindAllString(verbose.String(), -1); len(rows) != 100 {
			t.Errorf("with --verbose, the %s has %d rows", name, len(rows))
		}
	}
}

func TestWarningOfManyHostsIsPrintedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		p := NewPrinter(&out)
		p.Brief()
		for i := 30; i > 0; i-- {
			p.Event(tfhosts.Event{Kind: tfhosts.EventWarning, Node: fmt.Sprint("h", i), Message: fmt.Sprintf("10.0.0.%d is down", i)})
		}
		for _, late := range []string{"x", "y"} {
			time.Sleep(time.Second)
			p.Event(tfhosts.Event{Kind: tfhosts.EventWarning, Node: late, Message: "10.0.1.1 is down"})
		}
		p.Close()
		if want := "tf-hosts: warning: h1, h2, h3 and 27 more: 10.0.0.1 is down\ntf-hosts: warning: x, y: 10.0.1.1 is down\n"; out.String() != want {
			t.Errorf("got\n%swant\n%s", &out, want)
		}
	})
}

func TestMassRebuildListsNoFiles(t *testing.T) {
	t.Parallel()
	var d tfhosts.Diff
	for i := range 200 {
		d.Files = append(d.Files, fmt.Sprintf("unit%d.service", i))
	}
	if rows := fileRows([]tfhosts.PlannedNode{{Name: "web", Diff: d}}); len(rows) != 2 {
		t.Errorf("%v, want a title and one row", rows)
	}
}

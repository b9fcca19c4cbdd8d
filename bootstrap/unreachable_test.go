package bootstrap

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

func TestSlowOptionalNodeIsSkippedWhileItIsOff(t *testing.T) {
	t.Parallel()
	const laptop = "prod.app1"
	a := withHistories(newRig(t, 2))
	withAnswers, build := a.configure, a.build
	e := newEvaluator(a.rig)
	withEvaluation := a.configure
	a.changeNode(laptop, func(n *tfhosts.SetupNode) { n.Optional = true })
	off := tfhosts.Observed{Node: laptop, Status: tfhosts.Unreachable, NoAnswer: true, Error: "no route to host"}
	var seen tfhosts.Observed
	a.configure = func(c *Config) {
		withAnswers(c)
		withEvaluation(c)
		hosts := c.Driver.(*modelHosts)
		observe := hosts.observe
		hosts.observe = func(req runner.Request) tfhosts.Observed {
			if req.Name == laptop && seen.Status != "" {
				return seen
			}
			return observe(req)
		}
	}
	var mu sync.Mutex
	var built []string
	a.build = func(ids []string) (map[string]nix.BuildResult, error) {
		mu.Lock()
		defer mu.Unlock()
		built = append(built, ids...)
		return build(ids)
	}
	deploys := func(want string, args ...string) outcome {
		t.Helper()
		out := a.want(0, "apply", args...)
		if got := strings.Join(out.deployed, " "); got != want {
			t.Errorf("apply %v deploys %q, want %q", args, got, want)
		}
		return out
	}

	seen = off
	if out := deploys(app0); !strings.Contains(out.stderr, "skipped") || len(slices.Compact(built)) != 1 {
		t.Errorf("%v were built, and the output is:\n%s", built, out.stderr)
	}
	counting := a.build
	a.buildPlan = true
	a.build = func(ids []string) (map[string]nix.BuildResult, error) {
		return map[string]nix.BuildResult{ids[0]: {Err: errors.New("builder failed")}}, nil
	}
	if out := a.want(tfhosts.ExitFailed, "plan"); !strings.Contains(out.err.Error(), laptop) {
		t.Errorf("plan --build: %v", out.err)
	}
	a.buildPlan = false
	a.build = counting
	e.versions[app0] = "2"
	a.want(0, "plan", "-out=saved")
	deploys(app0, "saved")
	if out := a.runBy(VerbReboot(), nil, Run); out.code != 0 {
		t.Errorf("reboot: %v", out.err)
	}
	e.selected = []string{"!" + app0}
	deploys("")

	// In these cases, the deploy is tried, and reports what is wrong.
	e.selected = []string{laptop}
	deploys(laptop)
	e.selected = nil
	for i, refusal := range []tfhosts.Status{tfhosts.Unreachable, tfhosts.HostKeyChanged} {
		seen = tfhosts.Observed{Node: laptop, Status: refusal}
		e.versions[laptop] = string(rune('2' + i))
		deploys(laptop)
	}

	seen = off
	e.versions[laptop] = "9"
	deploys("")
	seen = tfhosts.Observed{}
	deploys(laptop)
}

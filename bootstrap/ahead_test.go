package bootstrap

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/deploy"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// story has what has happened in a run, in its order.
type story struct {
	t      *testing.T
	mu     sync.Mutex
	events []string
}

func (s *story) add(event string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.events = append(s.events, event)
}

func (s *story) count(prefix string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(s.events), func(e string) bool { return !strings.HasPrefix(e, prefix) }))
}

// await waits until n events begin with a prefix.
func (s *story) await(n int, prefix string) {
	for end := time.Now().Add(time.Minute); s.count(prefix) < n; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			s.t.Errorf("%q has happened %d times, want %d", prefix, s.count(prefix), n)
			return
		}
	}
}

func TestSystemsTravelAhead(t *testing.T) {
	t.Parallel()
	a := withHistories(newRig(t, 3))
	withAnswers, deploy := a.configure, a.deploy
	e := newEvaluator(a.rig)
	withEvaluation := a.configure
	var s *story
	var ask func(string) (bool, error)
	a.configure = func(c *Config) {
		withAnswers(c)
		withEvaluation(c)
		s, c.Ask = &story{t: t}, ask
		c.Driver.(*modelHosts).copyAhead = func(_ context.Context, req runner.Request) runner.Copied {
			s.add("copy " + req.Name)
			return runner.Copied{Sent: 1}
		}
	}
	a.want(0, "apply")

	// app1 runs something else, so it may be another machine. It gets its system when that is approved, during the first wave.
	a.setup.Runner.Waves = [][]string{{"prod.app0"}}
	a.activate("prod.app1", tfhosts.HistoryEntry{System: "/nix/store/other"})
	e.versions["prod.app0"], e.versions["prod.app1"] = "2", "2"
	e.afterEach = func(node string) {
		if node == "prod.app2" {
			if s.await(1, "copy prod.app0"); s.count("copy") > 1 {
				t.Errorf("before the plan: %q", s.events)
			}
		}
	}
	a.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		if s.await(1, "copy prod.app1"); req.Copied.Sent != 1 {
			t.Errorf("the deploy of %s does not know its copy", req.Name)
		}
		return deploy(ctx, req)
	}
	if a.want(0, "apply"); s.count("copy") != 2 {
		t.Errorf("the copies are %q, want one for each changed node", s.events)
	}

	e.versions["prod.app0"], e.afterEach = "3", func(string) {}
	ask = func(string) (bool, error) { return false, nil }
	if a.want(tfhosts.ExitFailed, "apply"); s.count("copy") > 0 {
		t.Errorf("without consent: %q", s.events)
	}
}

func TestGroupsShareTheLimitOfCopies(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var running atomic.Int32
		hosts := &modelHosts{copyAhead: func(ctx context.Context, _ runner.Request) runner.Copied {
			running.Add(1)
			<-ctx.Done()
			return runner.Copied{}
		}}
		slots := make(chan struct{}, 2)
		for _, name := range []string{"a", "b", "c"} {
			group := deploy.NewCopies(slots)
			t.Cleanup(group.Close)
			group.Add(t.Context(), hosts, runner.Request{Name: name}, nil)
		}
		if synctest.Wait(); running.Load() != 2 {
			t.Errorf("%d copies run at once, want 2", running.Load())
		}
	})
}

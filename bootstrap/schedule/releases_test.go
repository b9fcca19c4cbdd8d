package schedule

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// world is a fleet, its state and its setup, with the hosts in place of package runner. Releases and keys are numbers, and the odd ones break a unit.
type world struct {
	system, key int
	hosts       map[string]*modelHost
	stored      map[string]decide.Stored
}

type modelHost struct {
	system, key int
	history     []tfhosts.HistoryEntry
}

func (h *modelHost) isBroken() bool { return h.system%2 == 1 || h.key%2 == 1 }

// activate gives a host a system and a key, and reports whether it is well afterwards. With undoes, it rolls back a failure.
func (h *modelHost) activate(e tfhosts.HistoryEntry, system, key int, undoes bool) bool {
	next := modelHost{system: system, key: key}
	e.Before = strconv.Itoa(h.system)
	e.System = strconv.Itoa(system)
	if !e.OnlyKeys && !e.Rollback {
		e.Identity = e.System
	}
	e.Verdict = tfhosts.Deployed
	if next.isBroken() && undoes {
		e.Verdict = tfhosts.RolledBack
		next = *h
	} else if next.isBroken() {
		e.Verdict = tfhosts.Degraded
	}
	next.history = append(h.history, e)
	*h = next
	return e.Verdict == tfhosts.Deployed
}

func (w *world) facts(name string) decide.Facts {
	h := w.hosts[name]
	seen := tfhosts.Observed{Running: strconv.Itoa(h.system), Profile: strconv.Itoa(h.system), History: h.history}
	if h.isBroken() {
		seen.FailedUnits = []string{"app.service"}
		seen.BrokenUnits = seen.FailedUnits
	}
	if h.key != w.key {
		seen.Keys = []tfhosts.KeyChange{{Name: "k", Change: tfhosts.KeyContent}}
	}
	return decide.Facts{Asked: true, Observed: seen}
}

// propose does what OpenTofu and package bootstrap do. It fails if status would judge a host in another way.
func (w *world) propose() (*proposal.Proposal, error) {
	p := &proposal.Proposal{Plan: &tofu.Planned{}, Hosts: fleet.Hosts{}, Decisions: map[string]decide.Decision{}}
	for name, stored := range w.stored {
		wanted := decide.Wanted{Name: name, Identity: strconv.Itoa(w.system), Keys: map[string]tfhosts.Key{"k": {}}}
		request := decide.Request{Planned: stored.Tainted || stored.Identity != wanted.Identity}
		d := decide.Host(wanted, stored, w.facts(name), request)
		p.Hosts[name] = &fleet.Host{Name: name, IsNode: true}
		p.Decisions[name] = d
		if request.Planned {
			p.Changes = append(p.Changes, proposal.Outside(proposal.System, name, "", "replace", ""))
		}
		if d.Action == decide.DeployKeys {
			p.Changes = append(p.Changes, proposal.Outside(proposal.Key, name, "k", proposal.KeyDiffers, ""))
		}

		// The only thing that one machine can know and another cannot are the store paths of systems.
		wanted.System = wanted.Identity
		stored.System = stored.Identity
		if status := decide.Host(wanted, stored, w.facts(name), decide.Request{}); status.Condition != d.Condition || status.Held != d.Held {
			return nil, fmt.Errorf("%s is %s in a fresh plan, but %s in status", name, d.Condition, status.Condition)
		}
	}
	return p, nil
}

// apply reports whether all stages have succeeded. A run that is killed stores no state.
func (w *world) apply(isKilled, undoes bool) (bool, error) {
	p, err := w.propose()
	if err != nil {
		return false, err
	}
	policy := Policy{Waves: [][]string{{"canary"}}}
	stages, err := Of(p, policy)
	progress := NewProgress(p, policy)
	for i, st := range stages {
		if st.IsBlocked(progress.FailedHosts()) {
			return false, nil
		}
		for _, c := range st.Changes {
			h := w.hosts[c.Host]
			isWell := true
			if c.Kind == proposal.Key {
				isWell = h.activate(tfhosts.HistoryEntry{OnlyKeys: true}, h.system, w.key, undoes)
			} else if !p.IsHeld(c) {
				isWell = h.activate(tfhosts.HistoryEntry{}, w.system, w.key, undoes)
			}
			if c.Kind == proposal.System && !isKilled {
				w.stored[c.Host] = decide.Stored{Exists: true, Tainted: !isWell, Identity: strconv.Itoa(w.system)}
			}
			if !isWell {
				progress.Fail(c.Part())
			}
		}
		if progress.StopsAfter(st, stages[i+1:]) {
			return false, nil
		}
	}
	return true, err
}

// live lets some events happen, and returns the first rule that they break.
func live(events []string) error {
	w := &world{hosts: map[string]*modelHost{"canary": {}, "later": {}}, stored: map[string]decide.Stored{}}
	for name, h := range w.hosts {
		h.activate(tfhosts.HistoryEntry{}, 0, 0, false)
		w.stored[name] = decide.Stored{Exists: true, Identity: "0"}
	}
	canary := w.hosts["canary"]
	rejected := -1 // the release that a person has taken from the canary
	for i, event := range events {
		switch what, how, _ := strings.Cut(event, " "); what {
		case "system":
			w.system = 2*i + 2 + strings.Count(how, "bad")
		case "key":
			w.key = 2*i + 2 + strings.Count(how, "bad")
		case "untaint":
			w.stored["canary"] = decide.Stored{Exists: true, Identity: w.stored["canary"].Identity}
		case "rollback":
			if to, err := strconv.Atoi(decide.SystemBefore(w.facts("canary").Observed)); err == nil {
				rejected = canary.system
				canary.activate(tfhosts.HistoryEntry{Rollback: true}, to, canary.key, false)
			}
			continue
		}
		if _, err := w.apply(strings.HasSuffix(event, "killed"), strings.HasSuffix(event, "undone")); err != nil {
			return err
		}
		if w.hosts["later"].isBroken() {
			return errors.New("a bad release has passed the canary")
		}
		if canary.system == rejected {
			return errors.New("an apply has undone a rollback")
		}
	}
	w.system = 1000
	w.key = 1000
	if isDone, err := w.apply(false, false); !isDone || w.hosts["later"].system != w.system {
		return errors.Join(errors.New("a good release does not reach all hosts"), err)
	}
	return nil
}

// TestMain lets the heap grow, because the random tests would otherwise spend half of their time collecting garbage.
func TestMain(m *testing.M) {
	debug.SetGCPercent(1000)
	m.Run()
}

func TestNoSequenceOfRunsPassesABadRelease(t *testing.T) {
	t.Parallel()
	sequences := 100_000
	if info, _ := debug.ReadBuildInfo(); slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		sequences = 1000 // it has no goroutines
	}
	kinds := []string{
		"system good", "system good killed", "system bad", "system bad killed", "system bad undone",
		"key good", "key bad", "key bad undone", "rollback", "rollback", "retry", "retry killed", "untaint",
	}
	random := rand.New(rand.NewPCG(1, 2))
	for range sequences {
		events := make([]string, 3+random.IntN(4))
		for i := range events {
			events[i] = kinds[random.IntN(len(kinds))]
		}
		if err := live(events); err != nil {
			t.Fatalf("%q: %v", events, err)
		}
	}
}

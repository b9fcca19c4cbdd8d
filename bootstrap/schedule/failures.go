package schedule

import (
	"math"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A rollout stops by itself when its release has failed on three nodes, also in the middle of a stage. One or two failures may be the fault of their
// hosts, so those stop only the later stages.

// defaultTolerated is how many nodes may fail after they were changed, unless --max-failures is set.
const defaultTolerated = 2

// Tolerated returns how many nodes of a proposal may fail after they were changed, before no further activation begins.
func (policy Policy) Tolerated(p *proposal.Proposal) int {
	switch policy.Rollout.MaxFailures {
	case "":
		return defaultTolerated
	case "100%": // also of other groups, and of earlier runs
		return math.MaxInt
	}
	return policy.Rollout.MaxFailures.Of(len(proposal.HostsOf(p.Pending())), math.Floor)
}

// Rejecting returns the sorted nodes on which the release has failed in an earlier run, and that do not try it again.
func Rejecting(p *proposal.Proposal) (names []string) {
	for name := range p.Decisions {
		if p.Decisions[name].Rejects {
			names = append(names, name)
		}
	}
	return tfhosts.Sorted(names)
}

// Failures counts the nodes on which a release has failed. The groups of "tf-hosts all" share one. The zero value is empty, and it is
// safe for concurrent use.
type Failures struct {
	mu sync.Mutex
	// isRecent has each such node, and whether it has failed in this run.
	isRecent map[string]bool
}

// AddEarlier counts the result of Rejecting.
func (f *Failures) AddEarlier(names []string) {
	for _, name := range names {
		f.add(name, false)
	}
}

// Add counts a node if it has failed after it was changed.
func (f *Failures) Add(v tfhosts.Verdict) {
	if v.FailedAfterChange() {
		f.add(v.Node, true)
	}
}

func (f *Failures) add(name string, isRecent bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isRecent == nil {
		f.isRecent = map[string]bool{}
	}
	f.isRecent[name] = f.isRecent[name] || isRecent
}

// Stop reports whether an activation must not begin. The failures of earlier runs stop only a release: a host must still get back a key that it
// has lost in a reboot.
func (f *Failures) Stop(tolerated int, isRelease bool) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	count := 0
	for _, isRecent := range f.isRecent {
		if isRecent || isRelease {
			count++
		}
	}
	return count > tolerated
}

const tolerateAll = "--max-failures=100%"

// applyOn returns an apply with some flags, which selects no more hosts than the current run.
func applyOn(on []string, flags ...string) tfhosts.Command {
	for _, selectors := range on {
		flags = append(flags, "--on", selectors)
	}
	return tfhosts.Cmd("apply", flags...)
}

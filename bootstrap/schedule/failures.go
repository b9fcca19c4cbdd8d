package schedule

import (
	"math"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// After a failure, no further node begins, also in the middle of a stage. A node that is down, does not build or refuses its deploy has not failed.

// Tolerated returns how many nodes of a proposal may fail: none, unless --max-failures is set.
func (policy Policy) Tolerated(p *proposal.Proposal) int {
	switch policy.Rollout.MaxFailures {
	case "":
		return 0
	case "100%": // also of other groups
		return math.MaxInt
	}
	return policy.Rollout.MaxFailures.Of(len(proposal.HostsOf(p.Pending())), math.Floor)
}

// Failures has the nodes that have failed in a run. The groups of "tf-hosts all" share one. The zero value is empty, and it is safe for
// concurrent use.
type Failures struct {
	mu    sync.Mutex
	nodes []string
}

// Add counts a node if it has failed after it was changed.
func (f *Failures) Add(v tfhosts.Verdict) {
	if v.IsFailure() {
		f.AddNodes(v.Node)
	}
}

// AddNodes counts nodes that have not recovered from an earlier failure.
func (f *Failures) AddNodes(names ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.nodes = append(f.nodes, names...)
}

// Nodes returns the sorted nodes that have failed.
func (f *Failures) Nodes() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return tfhosts.Sorted(f.nodes)
}

// Package rollback returns nodes to systems that their hosts still have. It needs only SSH: no state, no lock but that of each host, and no
// OpenTofu. The history of a host records the rollback, which pauses every later apply.
package rollback

import (
	"context"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/survey"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// Hosts does the work on the nodes.
type Hosts interface {
	survey.Observer
	// Rollback activates a system that is on the host.
	Rollback(ctx context.Context, req runner.Request) tfhosts.Verdict
	// Generations returns the generations on the host of a node.
	Generations(ctx context.Context, req runner.Request) (tfhosts.Generations, error)
}

// Rollback is one run of "tf-hosts rollback".
type Rollback struct {
	Hosts Hosts
	// Nodes are the selected nodes, and On their selectors.
	Nodes  nodes.Set
	On     []string
	Origin tfhosts.Origin
	// AtOnce is how many hosts change at the same time.
	AtOnce int
	// MayBeOff reports whether a node is optional, and the user has not named it.
	MayBeOff func(node string) bool
	// Report receives the verdicts.
	Report *schedule.Report
	Events tfhosts.Events
}

// Target is a node that returns to a system.
type Target struct {
	Node string
	// From is the system that it runs, and To the one that it returns to.
	From, To string
	// check can refuse a host that no longer runs From.
	check func(tfhosts.Observed) error
}

// Ask returns the answers of the hosts, by node. A host that cannot be asked gets its verdict instead.
func (r Rollback) Ask(ctx context.Context) (map[string]tfhosts.Observed, error) {
	r.Events.Step("ask", "asking the hosts what they run")
	answers := map[string]tfhosts.Observed{}
	for _, seen := range r.observe(ctx, tfhosts.SortedNames(r.Nodes)) {
		switch {
		case ctx.Err() != nil:
		case seen.Status == "":
			answers[seen.Node] = seen
		case seen.NoAnswer && r.MayBeOff(seen.Node):
			r.Report.AddOff(seen.Node)
		case seen.NoAnswer:
			r.refuse(seen.Node, seen.Status, seen.Error, nil) // the hint would be about an apply
		default:
			r.refuse(seen.Node, seen.Status, seen.Error, seen.Hint)
		}
	}
	return answers, tfhosts.Interrupted(ctx, "while asking the hosts; nothing was changed")
}

func (r Rollback) observe(ctx context.Context, names []string) []tfhosts.Observed {
	all := make([]tfhosts.Observed, len(names))
	tfhosts.All(len(names), func(i int) {
		if req, err := r.Nodes[names[i]].Request(); err != nil {
			all[i] = tfhosts.Observed{Node: names[i], Status: tfhosts.Unreachable, Error: err.Error()}
		} else {
			all[i] = r.Hosts.Observe(ctx, req)
		}
	})
	return all
}

func (r Rollback) refuse(node string, status tfhosts.Status, why string, hint tfhosts.Hint) {
	v := tfhosts.Untouched(node, status, why, hint)
	v.Rollback = true
	r.Report.AddNode(v)
	r.Events.Send(tfhosts.Event{Kind: tfhosts.EventVerdict, Node: node, Verdict: &v, Message: v.Message})
}

// Restore activates the systems of some targets. A failure stops no other host, because each of them is better off without the release. The node of
// this machine comes last, because its switch may cut the other connections.
func (r Rollback) Restore(ctx context.Context, targets []Target) {
	if len(targets) == 0 {
		return
	}
	r.Origin.Run = tfhosts.NewRun()
	r.Events.Step("rollback", "rolling back")
	r.Events.Send(tfhosts.Event{Kind: tfhosts.EventRollout, Total: int64(len(targets))})
	for _, isLocal := range []bool{false, true} {
		part := slices.DeleteFunc(slices.Clone(targets), func(t Target) bool { return r.Nodes[t.Node].Settings.Local != isLocal })
		tfhosts.Each(len(part), r.AtOnce, func(i int) { r.restore(ctx, part[i]) })
	}
}

func (r Rollback) restore(ctx context.Context, t Target) {
	if ctx.Err() != nil {
		r.refuse(t.Node, tfhosts.NotStarted, "interrupted before its rollback began", nil)
		return
	}
	node := r.Nodes[t.Node]
	req, _ := node.Request() // it has answered
	req.Settings.Goal = "switch"
	req.Built = t.To
	req.Origin = r.Origin
	req.Expected = t.From
	req.Check = t.check
	if len(node.Keys) > 0 && decide.RebootMode(node.Settings) == decide.RebootIfNeeded { // the reboot may remove them
		req.Keys = r.Hosts.ReadKeys(ctx, node)
	}
	r.Report.AddNode(r.Hosts.Rollback(ctx, req))
}

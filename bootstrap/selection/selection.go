// Package selection turns --on, --on-failed, --redeploy and --skip-unreachable into the scope of a plan.
package selection

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/machinefile"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/survey"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Selector selects among the hosts of one setup. It keeps nothing between calls.
type Selector struct {
	Request gather.Request
	// Waves has the selectors of each wave. They are checked here, because a limited plan does not have all hosts.
	Waves [][]string

	Setup *tfhosts.Setup
	Nodes nodes.Set
	// HasAllNodes is set if the setup was read with the settings of all nodes, and HasCircuits if any module has a circuit.
	HasAllNodes, HasCircuits bool

	Gatherer Gatherer
	Survey   *survey.Survey
	Session  Session
	Machines *machinefile.File
	Steps    *provider.Runtime

	// Report receives the hosts that are left out.
	Report *schedule.Report
	Events tfhosts.Events
}

// Gatherer is the part of gather.Gatherer that a selection needs.
type Gatherer interface {
	Ask(ctx context.Context, names []string, request func(node string) decide.Request) (map[string]decide.Decision, error)
	RedeploysDrifted(scope fleet.Scope) bool
	SkipOff(name, reason string)
}

// Session lists the graph with OpenTofu. *session.Session is the real one.
type Session interface {
	List(context.Context, fleet.Scope) (*proposal.Proposal, error)
	ProposalOf(fleet.Scope, *tofu.Planned) *proposal.Proposal
	Graph(context.Context) (tofu.Graph, error)
}

// ErrNeedsAllNodes is returned by SelectHosts if a selected step runs on a node whose settings were not read. Read them, and select again.
var ErrNeedsAllNodes = errors.New("a selected step runs on a node that was not read")

const nothingFailed = "no host failed in its last deploy: nothing to do"

// CoversSteps reports whether a selection may cover hosts of circuits. OpenTofu cannot destroy the steps of only one host.
func CoversSteps(verb string, s *tfhosts.Setup, scope fleet.Scope) bool {
	return len(s.Circuits) > 0 && slices.Contains([]string{"apply", "plan", "refresh"}, verb) && !scope.Destroy
}

// SelectNodes returns the scope of the arguments, limited to the nodes of --on and --on-failed. some is false if they select nothing. A
// node that a submission turns off can be selected, too: it then leaves the graph.
func (s Selector) SelectNodes(ctx context.Context, scope fleet.Scope) (_ fleet.Scope, some bool, err error) {
	// A selection never changes a machine, so with machines even '*' is less than everything.
	selectsAll := len(s.Request.On) == 0 || slices.Equal(tfhosts.Selectors(s.Request.On), []string{"*"}) && s.Setup.MachinesFile == ""
	if selectsAll && !s.Request.OnFailed {
		return scope, true, nil
	}
	names := s.Setup.Selected(s.Request.On)
	if s.Request.OnFailed {
		decisions, err := s.Gatherer.Ask(ctx, names, gather.OnlyLooks)
		if err != nil {
			return scope, false, err
		}
		for _, name := range names {
			if d := decisions[name]; !d.HadError && d.Status != "" && !s.Setup.MayBeOff(name, s.Request.On) {
				s.Events.WarnAbout(name, d.Warning, nil)
			}
		}
		names = slices.DeleteFunc(names, func(name string) bool { return !decisions[name].HadError })
	}
	if len(names) == 0 && !CoversSteps(s.Request.Verb, s.Setup, scope) {
		s.Events.Notice(nothingFailed)
		return scope, false, nil
	}
	for _, address := range scope.Replace {
		if tfhosts.NodeOf(address) == address && s.Setup.MachinesFile != "" {
			return scope, false, tfhosts.WithExit(tfhosts.ExitUsage, "run it without --on", fmt.Errorf("a selection of nodes never changes a machine, so it cannot replace %s", address))
		}
	}
	return scope.With(fleet.Selection{Nodes: names}), true, nil
}

// SelectHosts adds the steps of the hosts of --on and --on-failed to a scope, and leaves out the hosts that are off and those of
// --skip-unreachable.
func (s Selector) SelectHosts(ctx context.Context, scope fleet.Scope) (fleet.Scope, error) {
	isSelection := scope.Only != nil && (len(s.Request.On) > 0 || s.Request.OnFailed)
	skips := s.Request.SkipUnreachable && !scope.Destroy
	if !skips && (s.Request.Verb == "apply" || s.Request.Verb == "plan") {
		var err error
		if skips, err = s.hasHostsOff(ctx, scope); err != nil {
			return scope, err
		}
	}
	selectsSteps := isSelection && CoversSteps(s.Request.Verb, s.Setup, scope)
	if !skips && !selectsSteps {
		return scope, nil
	}
	listed, names, err := s.listSelected(ctx, scope, skips)
	if err != nil {
		return scope, err
	}
	if skips {
		if err := s.skipUnreachable(ctx, listed, scope, names); err != nil {
			return scope, err
		}
	}
	if !isSelection && len(s.Report.Skipped) == 0 {
		return scope, nil
	}

	wanted := proposal.Selecting{KeepsMachines: isSelection}
	var skipped []string
	for _, c := range listed.Changes {
		_, isDeferred := s.Machines.Deferred[c.Host]
		switch {
		case c.Kind == proposal.Step && slices.Contains(s.Report.Skipped, c.Host):
			skipped = append(skipped, c.ResourceAddress())
		case c.Kind == proposal.Step && slices.Contains(names, c.Host) && !isDeferred, c.Kind == proposal.Resource && !isSelection:
			wanted.Changes = append(wanted.Changes, c)
		}
	}
	if len(wanted.Changes) > 0 {
		if wanted.Graph, err = s.Session.Graph(ctx); err != nil {
			return scope, err
		}
	}
	only := listed.Select(wanted)
	only.Nodes = slices.Concat(tfhosts.SortedNames(s.Nodes), proposal.HostsOf(proposal.Where(listed.Changes, proposal.Change.Leaves)))
	if scope.Only != nil {
		only.Nodes = slices.Clone(scope.Only.Nodes)
	}
	only.Nodes = slices.DeleteFunc(only.Nodes, func(name string) bool { return slices.Contains(s.Report.Skipped, name) })
	if s.Request.OnFailed && len(only.Nodes)+len(names)+len(s.Report.Skipped) == 0 {
		s.Events.Notice(nothingFailed)
	}
	only.HasResources = !isSelection
	only.Skipped = slices.Compact(skipped)
	if !isSelection && len(only.Nodes)+len(only.Instances) == 0 && len(s.Report.Missed()) > 0 {
		return scope, tfhosts.WithExit(tfhosts.ExitNodesFailed, "see the warnings above for the reasons, and check the network of this machine", errors.New("no host answers"))
	}
	for _, c := range listed.Changes {
		if c.Kind == proposal.Step && c.Was != "" && !slices.Contains(only.Instances, c.Address) {
			return scope, tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("first store the new names, which changes no host; apply to all hosts with", tfhosts.Flag("-refresh-only")),
				fmt.Errorf("OpenTofu cannot plan only some hosts while a moved block renames %s", c.Was))
		}
	}
	return scope.With(only), nil
}

// listSelected returns all hosts with their steps, and the names of those that --on and --on-failed select. skips is set if
// some hosts may be left out.
func (s Selector) listSelected(ctx context.Context, scope fleet.Scope, skips bool) (listed *proposal.Proposal, names []string, err error) {
	whole := scope
	whole.Only = nil
	listed = s.Session.ProposalOf(whole, &tofu.Planned{})
	mayHaveOthers := len(s.Setup.Circuits) > 0 || scope.Only == nil // than the nodes of the setup
	if s.HasCircuits || skips && mayHaveOthers {
		if listed, err = s.Session.List(ctx, whole); err != nil {
			return nil, nil, err
		}
	}
	for i, patterns := range s.Waves {
		if _, err := listed.Hosts.Select(patterns); err != nil && !s.Setup.HasUnread() && s.Request.Verb == "apply" {
			return nil, nil, schedule.EmptyWave(i, err)
		}
	}
	names = tfhosts.SortedNames(listed.Hosts)
	if len(s.Request.On) > 0 {
		if names, err = listed.Hosts.Select(s.Request.On); err != nil {
			return nil, nil, err
		}
	}
	if s.Request.OnFailed {
		names = s.failedHosts(ctx, listed, names)
	}
	needsNode := func(name string) bool { return len(listed.Hosts[name].Steps) > 0 && s.Nodes[name].Unread() != nil }
	if slices.ContainsFunc(names, needsNode) && !s.HasAllNodes {
		return nil, nil, ErrNeedsAllNodes
	}
	return listed, names, nil
}

// failedHosts returns those of some hosts of a listing whose last apply of steps has failed. A host that cannot be asked may have failed, too.
func (s Selector) failedHosts(ctx context.Context, listed *proposal.Proposal, names []string) []string {
	names = slices.DeleteFunc(names, func(name string) bool { return len(listed.Hosts[name].Steps) == 0 })
	if len(names) == 0 {
		return nil
	}
	unread := s.Steps.History.ReadAll(ctx, func(address string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return listed.Hosts[name].Address == address })
	})
	histories := s.Steps.History.All()
	return slices.DeleteFunc(names, func(name string) bool {
		address := listed.Hosts[name].Address
		return unread[address] == nil && history.ReadSteps(histories[address], s.Request.Origin.State).Failure == nil
	})
}

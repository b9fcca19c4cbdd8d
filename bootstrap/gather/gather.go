// Package gather collects the values for decide.Host from the setup, the state and the survey, and adds its decisions to a proposal. It has no rule
// about a host: those are in package decide.
package gather

import (
	"context"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/survey"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
)

// Drifted is the value of --redeploy for all nodes that have drifted.
const Drifted = "drifted"

// Request has the verb and the flags that can change a decision.
type Request struct {
	Verb   string
	Origin tfhosts.Origin
	// These are the flags of the same names.
	On, Redeploy, Install     []string
	OnFailed, SkipUnreachable bool
	// AsksAll is set if the run also asks the hosts that it does not change.
	AsksAll       bool
	FromSavedPlan bool
}

// Hosts reads from the hosts of nodes, and adds to their histories.
type Hosts interface {
	survey.Observer
	// AddUnchanged adds this run to the history of a node that already runs req.Built.
	AddUnchanged(ctx context.Context, req runner.Request)
}

// State is the state of the run. *state.State is the real one.
type State interface {
	IsServed() bool
	Served() []byte
	Known() ([]byte, error)
	Read(context.Context) ([]byte, error)
	IsUnused() bool
	LocalRuns() (map[string]bool, error)
}

// Session reads that state with OpenTofu. *session.Session is the real one.
type Session interface {
	ReadableState(context.Context) ([]byte, error)
	List(context.Context, fleet.Scope) (*proposal.Proposal, error)
	ProposalOf(fleet.Scope, *tofu.Planned) *proposal.Proposal
}

// Gatherer collects the decisions about the nodes of one setup. It keeps nothing between calls.
type Gatherer struct {
	Request Request

	// The wanted systems.
	Setup   *tfhosts.Setup
	Nodes   nodes.Set
	Systems *systems.Systems

	// The stored ones.
	State      State
	Session    Session
	StateCheck StateCheck

	// The facts of the hosts. Steps is nil if the run has no steps.
	Survey    *survey.Survey
	Hosts     Hosts
	Steps     *provider.History
	Histories *Histories

	Approver *approval.Approver
	Report   *schedule.Report
	Events   tfhosts.Events
}

// Nodes returns the decision for each of some nodes. It asks Nix for the store paths of their systems if a decision needs them, or with allPaths.
func Nodes(ctx context.Context, sys *systems.Systems, set nodes.Set, stored map[string]decide.Stored, facts map[string]decide.Facts,
	request func(node string) decide.Request, allPaths bool,
) map[string]decide.Decision {
	var identities []string
	for _, name := range tfhosts.SortedNames(set) {
		if allPaths || facts[name].NeedsPaths(stored[name]) {
			identities = append(identities, set[name].ConfigIdentity, stored[name].Identity)
		}
	}
	paths := sys.Paths(ctx, identities)
	decisions := map[string]decide.Decision{}
	for name, n := range set {
		wanted := decide.Wanted{Name: name, Identity: n.ConfigIdentity, System: paths[n.ConfigIdentity], Settings: n.Settings, Keys: n.Keys}
		inState := stored[name]
		inState.System = paths[inState.Identity]
		decisions[name] = decide.Host(wanted, inState, facts[name], request(name))
	}
	return decisions
}

// OnlyLooks is the request that changes no node.
func OnlyLooks(string) decide.Request { return decide.Request{} }

// StoredIn returns the nodes of a readable state, which may be nil.
func StoredIn(body []byte) (map[string]decide.Stored, error) {
	all, err := state.Nodes(body)
	stored := map[string]decide.Stored{}
	for name, n := range all {
		stored[name] = decide.Stored{Exists: true, Tainted: n.Tainted, HasFailed: n.HasFailed, Identity: n.Triggers.ConfigIdentity}
	}
	return stored, err
}

// Decide returns the decisions for some nodes, from the answers that the run has.
func (g Gatherer) Decide(ctx context.Context, set nodes.Set, request func(node string) decide.Request) (map[string]decide.Decision, error) {
	if len(set) == 0 {
		return nil, nil
	}
	stored, err := g.stored(ctx)
	if err != nil {
		return nil, err
	}
	facts := map[string]decide.Facts{}
	for name := range set {
		facts[name] = g.Survey.Facts(name)
	}
	return Nodes(ctx, g.Systems, set, stored, facts, request, false), nil
}

func (g Gatherer) stored(ctx context.Context) (map[string]decide.Stored, error) {
	body, err := g.Session.ReadableState(ctx)
	if err != nil {
		return nil, err
	}
	return StoredIn(body)
}

// Ask returns the decisions for some nodes, after it has asked the hosts that were not asked before.
func (g Gatherer) Ask(ctx context.Context, names []string, request func(node string) decide.Request) (map[string]decide.Decision, error) {
	if err := g.askHosts(ctx, names); err != nil {
		return nil, err
	}
	return g.Decide(ctx, g.Nodes.Only(names), request)
}

// BeginSurvey asks the nodes of a scope in the background. AddDecisions asks those that only the plan can name.
func (g Gatherer) BeginSurvey(ctx context.Context, scope fleet.Scope) (err error) {
	current := g.State.Served()
	if !g.State.IsServed() {
		if current, err = g.State.Known(); err != nil {
			return err
		}
	}
	g.Survey.UseState(current)
	checksAddress := g.StateCheck.MayBeElsewhere() && g.Request.Verb == "apply"
	if !g.Request.FromSavedPlan && (g.Request.AsksAll || checksAddress) {
		covered, _ := scope.Nodes(tfhosts.SortedNames(g.Nodes))
		g.Survey.Begin(ctx, g.Nodes.Only(covered))
	}
	return nil
}

// askHosts waits until the hosts of these nodes have answered.
func (g Gatherer) askHosts(ctx context.Context, names []string) error {
	if g.State.IsServed() {
		g.Survey.UseState(g.State.Served())
	}
	return g.Survey.Ask(ctx, g.Nodes.Only(names))
}

// MayHaveJobs reports whether a plan of this run may have to compare keys, or to reboot hosts.
func (g Gatherer) MayHaveJobs() bool {
	for _, n := range g.Nodes {
		if hasJobs(n) {
			return g.Request.Verb != "destroy"
		}
	}
	return false
}

func hasJobs(n nodes.Node) bool { return len(n.Keys) > 0 || decide.RebootMode(n.Settings) != "" }

// RedeploysDrifted reports whether a flag or the setup asks to deploy the drifted nodes of a scope again.
func (g Gatherer) RedeploysDrifted(scope fleet.Scope) bool {
	bySetup := g.Setup.Runner.RedeployDrifted && scope.Updates() && !scope.SkipRefresh
	return bySetup || slices.Contains(g.Request.Redeploy, Drifted)
}

// SkipOff reports that the run leaves out a node whose host is off.
func (g Gatherer) SkipOff(name, reason string) {
	g.Events.Send(Skipping(g.Setup, name, reason))
	g.Report.AddOff(name)
}

// Skipping returns the notice about a node whose host may be off, and is.
func Skipping(s *tfhosts.Setup, name, reason string) tfhosts.Event {
	why := "it is optional, and does not answer: " + tfhosts.Printable(reason)
	if tfhosts.IsNoAddress(s.Nodes[name].Host) {
		why = tfhosts.ErrElsewhere.Error()
	}
	return tfhosts.Event{Kind: tfhosts.EventNotice, Op: "skip", Node: name, Message: "skipped: " + why}
}

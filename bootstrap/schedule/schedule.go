// Package schedule divides a proposal into stages, follows what becomes of them, and has the report of a run. Machines, the cycles of a
// bootstrap, waves and batches are all rules of Of. canaries.go has the order of the nodes, and failures.go what stops them. The package does no I/O.
package schedule

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Kind is what a stage does.
type Kind int

// The kinds of stages.
const (
	// Hosts applies resources, systems and steps, checks their hosts, and then deploys keys and reboots.
	Hosts Kind = iota
	// Machines applies the user's resources that need no host, also in a setup without machines. It writes the file of the machines, and waits for the new ones.
	Machines
	// Move moves the state to the backend that the earlier stages have deployed.
	Move
)

// Stage is what is applied at once.
type Stage struct {
	Kind Kind
	// Title is the phase marker of a wave or a batch, or "".
	Title string
	// Hosts are in the order of their turns. A host that is not healthy can be here without a change, only to be checked.
	Hosts   []string
	Changes []proposal.Change
	// IsWhole is set if the plan of the proposal is the plan of this stage.
	IsWhole bool
	// ChecksHealth is set if the waits of the hosts are checked after their handlers.
	ChecksHealth bool
	// Series is equal for the stages whose failures count together. MaxFailures is the limit if hosts of circuits are among those.
	Series, MaxFailures int
	// Wave is the index of its wave. The hosts that are in none come last.
	Wave int
	// Blockers are nodes that the run does not change, and that keep the stage from beginning.
	Blockers []string
	// IsAhead is set for nodes that go ahead of the rest of their stage: those that failed last time, or canaries, which have IsCanary too.
	IsAhead, IsCanary bool
}

func (st Stage) String() string {
	return strings.TrimSuffix(st.Title+" ("+tfhosts.ListHosts(st.Hosts)+")", " ()")
}

// RenewsProposal reports whether OpenTofu sees something else after the stage. The later stages then only show the order: the rest is
// proposed and scheduled again, within what was approved.
func (st Stage) RenewsProposal() bool { return st.Kind == Machines || st.Kind == Move }

// DeployedFirst returns the nodes that some stages deploy, in their order. It stops at a blocked stage, and at a new proposal, which may have other
// systems and machines.
func DeployedFirst(stages []Stage) (names []string) {
	for _, st := range stages {
		if st.RenewsProposal() || st.IsBlocked() {
			break
		}
		names = append(names, proposal.HostsOf(proposal.Where(st.Changes, proposal.Change.Deploys))...)
	}
	return names
}

// Policy is how the user wants changes to be applied.
type Policy struct {
	// Waves has the selectors of each wave. If KnowsAllHosts is set, each must match a host of the proposal.
	Waves         [][]string
	KnowsAllHosts bool
	// On has the selectors of --on, and IsSavedPlan is set if they come from a plan. Both are for hints.
	On          []string
	IsSavedPlan bool
	// RebootsAtOnce is how many hosts may reboot at the same time without a deploy.
	RebootsAtOnce int
	// Rollout overrides the settings of all circuits. Its batches are for nodes, too.
	Rollout        tfhosts.Rollout
	HasHealthCheck bool
	// MovesState is set in a bootstrap. Server is the node of the state server, or "" if the setup does not name it.
	MovesState bool
	Server     string
	// HasMachines is set if the setup has a file of machines.
	HasMachines bool
	// Local is the node whose host is this machine, or "".
	Local string
	// Bare are the nodes that are not installed yet.
	Bare []string
}

// Of returns the stages of a proposal, and none if there is nothing to do. Its errors have the exit code 64.
//
// If Wants asks for facts, add them to the proposal first.
func Of(p *proposal.Proposal, policy Policy) (stages []Stage, err error) {
	if p.IsEmpty() && !policy.HasHealthCheck && !policy.MovesState {
		return nil, nil
	}
	if err := policy.check(p); err != nil {
		return nil, err
	}
	ofMachines, rest := split(p.Pending(), isOfMachines)
	rest = slices.DeleteFunc(rest, func(c proposal.Change) bool { // they go with their machine, and need no turn
		return c.Kind == proposal.Step && c.After == nil && p.Machines[c.Host].Action == machines.Removed
	})
	if len(ofMachines) > 0 {
		stages = append(stages, Stage{Kind: Machines, Hosts: proposal.HostsOf(ofMachines), Changes: ofMachines})
	}
	if p.Scope.Destroy {
		stages = append(stages, destroyInOrder(rest, policy)...)
	} else if policy.MovesState {
		stages = append(stages, inTwoCycles(p, rest, policy)...)
	} else {
		stages = append(stages, rollOut(p, rest, policy)...)
	}
	stages = policy.withCanaries(p, stages)
	if first := &stages[0]; first.Kind == Hosts {
		isLater := func(st Stage) bool { return st.Kind == Hosts }
		first.IsWhole = !slices.ContainsFunc(stages[1:], isLater)
	}
	for i := range stages {
		stages[i].Blockers = policy.blockersOf(p, stages[i])
	}
	return stages, checkRunOnce(p, stages)
}

func isOfMachines(c proposal.Change) bool {
	return c.Kind == proposal.Machine || c.Kind == proposal.Contact || c.GoesFirst
}

// split returns the changes for which is returns true, and the others.
func split(changes []proposal.Change, is func(proposal.Change) bool) (yes, no []proposal.Change) {
	for _, c := range changes {
		if is(c) {
			yes = append(yes, c)
		} else {
			no = append(no, c)
		}
	}
	return yes, no
}

// destroyInOrder removes nodes and steps before the machines: they need their machines, but have no edge to them.
func destroyInOrder(changes []proposal.Change, policy Policy) []Stage {
	onHosts, resources := split(changes, func(c proposal.Change) bool { return c.Kind != proposal.Resource })
	mayLoseMachine := policy.HasMachines && slices.ContainsFunc(resources, func(c proposal.Change) bool { return machines.Destroys(c.Change) })
	if !mayLoseMachine || len(onHosts) == 0 {
		return []Stage{{Changes: changes}}
	}
	return []Stage{{Changes: onHosts}, {Changes: resources}}
}

// inTwoCycles deploys the state server first, so that the state is on that server within minutes. If the setup does not name its node,
// the state moves last.
func inTwoCycles(p *proposal.Proposal, changes []proposal.Change, policy Policy) []Stage {
	move := Stage{Kind: Move, Series: -1}
	if policy.Server == "" {
		return append(rollOut(p, changes, policy), move)
	}
	ofServer, rest := split(changes, func(c proposal.Change) bool {
		isOnlyReboot := c.Kind == proposal.Reboot && c.IsJob()
		return c.Component == proposal.NodesComponent && c.Host == policy.Server && !isOnlyReboot
	})
	stages := []Stage{{Hosts: []string{policy.Server}, Changes: ofServer}, move}
	if len(rest) > 0 {
		stages = append(stages, rollOut(p, rest, policy)...)
	}
	return stages
}

// EmptyWave returns the error for an entry of runner.waves whose selection has failed, as it does after the removal of the last canary.
func EmptyWave(index int, err error) error {
	hint := tfhosts.Say("correct or remove that entry of runner.waves in the setup file")
	if suggestion, ok := errors.AsType[*tfhosts.ExitError](err); ok {
		hint = append(hint, suggestion.Hint...)
	}
	// err is not wrapped, because a NoMatchError gets the advice to add the node again.
	return tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("runner.waves[%d]: %s", index, err.Error()))
}

// check refuses a policy that would have no effect on a proposal.
func (policy Policy) check(p *proposal.Proposal) error {
	var errs []error
	for i, patterns := range policy.Waves {
		if _, err := p.Hosts.Select(patterns); err != nil && policy.KnowsAllHosts {
			errs = append(errs, EmptyWave(i, err))
		}
	}
	if errs != nil {
		return errors.Join(errs...)
	}
	hasBatches := policy.Rollout.BatchSize != "" || len(policy.Waves) > 0
	for _, c := range p.Circuits {
		hasBatches = hasBatches || c.Rollout.BatchSize != ""
	}
	if policy.Rollout.MaxFailures != "" && !hasBatches && !p.Hosts.HasNodes() {
		return tfhosts.WithExit(tfhosts.ExitUsage, "add --batch-size; to let the other hosts finish when one fails, use --strategy per_host",
			errors.New("for hosts of circuits, --max-failures needs batches or waves"))
	}
	if policy.HasHealthCheck && len(p.Circuits) == 0 {
		return tfhosts.WithExit(tfhosts.ExitUsage, "for nodes, set health in the setup file", errors.New("--health-check is for hosts of circuits, and this run has none"))
	}
	return nil
}

// checkRunOnce refuses stages that would change a host before a step with run_once, such as a migration, has run on another.
func checkRunOnce(p *proposal.Proposal, stages []Stage) error {
	begun := map[string]string{} // by component: a host
	for _, st := range stages {
		for _, c := range st.Changes {
			if first := begun[c.Component]; first != "" && c.Role.RunsOnce {
				return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("put that host into the first wave, or first select only that host, with", tfhosts.Flag("--on", c.Host)),
					fmt.Errorf("circuit %s has a step with run_once on %s, but %s would come first", p.Circuits[c.Component].Name, c.Host, first))
			}
		}
		for _, c := range st.Changes {
			if begun[c.Component] == "" {
				begun[c.Component] = c.Host
			}
		}
	}
	return nil
}

// Wants reports which facts the order of a proposal depends on: its Dependencies, and the health of its hosts. Both cost time, and
// most proposals need neither.
func Wants(p *proposal.Proposal, policy Policy) (graph, health bool) {
	if p.IsEmpty() && !policy.HasHealthCheck || p.Scope.Destroy {
		return false, false
	}
	_, changes := split(p.Pending(), isOfMachines)
	stages := rollOut(p, changes, policy)
	mustWait := len(p.MustGetReady()) > 0
	if !stages[0].ChecksHealth && !mustWait {
		return false, false
	}
	isBatched := policy.isBatched(p, changes)
	mayHaveStages := isBatched || len(stages) > 1 || mustWait
	graph = slices.ContainsFunc(changes, hasSteps) && mayHaveStages && HasSeveralComponents(changes)
	return graph, isBatched || len(policy.Waves) > 0 || policy.HasHealthCheck
}

// HasSeveralComponents reports whether some of the changes can depend on others.
func HasSeveralComponents(changes []proposal.Change) bool {
	return slices.ContainsFunc(changes, func(c proposal.Change) bool { return c.Component != changes[0].Component })
}

func hasSteps(c proposal.Change) bool { return c.Part().HasSteps() }

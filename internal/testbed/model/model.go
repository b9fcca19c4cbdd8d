// Package model runs the real packages selection, gather, schedule, approval, rollout, deploy and rollback against models of the hosts and of
// OpenTofu. A run takes about a millisecond, and is always one of a fresh runner. Use it in a bubble of testing/synctest.
package model

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/checkout"
	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/deploy"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/machinefile"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/rollback"
	"fediversity.eu/tf-hosts/bootstrap/rollout"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/selection"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/survey"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

const parallelism = 10

// Fleet is a setup, its state and its hosts.
type Fleet struct {
	Setup *tfhosts.Setup
	// Keys has the content of the one key that a node can have.
	Keys  map[string]string
	State map[string]Instance
	Hosts map[string]*Host

	edits     int
	mu        sync.Mutex
	activated map[int64][]string // by second
}

// New returns deployed nodes with the system "os".
func New(names ...string) *Fleet {
	f := &Fleet{
		Setup: &tfhosts.Setup{Nodes: map[string]tfhosts.SetupNode{}},
		Keys:  map[string]string{}, State: map[string]Instance{}, Hosts: map[string]*Host{}, activated: map[int64][]string{},
	}
	first := tfhosts.HistoryEntry{Kind: tfhosts.EntryDeploy, Before: "installer", System: "os", Identity: "os", Verdict: tfhosts.Deployed}
	first.Run = tfhosts.NewRun()
	for _, name := range names {
		f.Setup.Nodes[name] = tfhosts.SetupNode{Node: tfhosts.Node{Host: name + ".test", ConfigIdentity: "os"}}
		f.State[name] = Instance{System: "os"}
		f.Hosts[name] = &Host{System: "os", History: []tfhosts.HistoryEntry{first}}
	}
	return f
}

// Wanted returns the system of a node in the setup.
func (f *Fleet) Wanted(node string) string { return f.Setup.Nodes[node].ConfigIdentity }

// commit returns the ID of the setup. Each edit is a commit.
func (f *Fleet) commit() string { return fmt.Sprintf("%040x", f.edits) }

// Flags are the flags of a run. The zero value is an apply in CI.
type Flags struct {
	gather.Request
	Policy      schedule.Policy
	Allow       consent.Allowed
	SkipRefresh bool
}

// Result is what a run has done.
type Result struct {
	// Order has the nodes that were activated, as in "web1 | web2 web3". Those between two bars began together.
	Order  string
	Report *schedule.Report
	Err    error
}

// Run is the verb apply or reboot. It has the steps of the function apply in package bootstrap, without machines, builds and the lock.
func (f *Fleet) Run(ctx context.Context, flags Flags) Result {
	time.Sleep(time.Second)
	report := &schedule.Report{Run: tfhosts.NewRun()}
	err := report.Err(f.run(ctx, flags, report), false)
	return Result{Order: f.takeActivations(), Report: report, Err: errors.Join(err, report.LeftErr())}
}

func (f *Fleet) run(ctx context.Context, flags Flags, report *schedule.Report) error {
	tofu := &engine{Fleet: f}
	g := f.gatherer(flags, tofu, report)
	defer g.Survey.Stop()
	policy := flags.Policy
	policy.On = flags.On
	policy.RebootsAtOnce = max(policy.RebootsAtOnce, 1)
	p, err := propose(ctx, g, tofu, fleet.Scope{SkipRefresh: flags.SkipRefresh}, policy)
	if p == nil || err != nil {
		return err
	}
	stages, err := schedule.Of(p, policy)
	if len(stages) == 0 || err != nil {
		return err
	}
	if err := g.Approver.Approve(p.Needs, "", false); err != nil {
		return err
	}

	origin := tfhosts.Origin{Run: report.Run, Commit: f.commit()}
	deployer := deploy.New(deploy.Config{
		Runner: hosts{Fleet: f}, Nodes: g.Nodes, Decisions: p.Decisions, Origin: origin, Report: report,
		Slots: make(chan struct{}, parallelism), RebootsAtOnce: policy.RebootsAtOnce, Copies: deploy.NewCopies(nil),
		Failures: &schedule.Failures{}, Tolerated: policy.Tolerated(p), Silence: g.Survey.Silence,
		Built:     func(identity string) nix.BuildResult { return nix.BuildResult{Out: identity} },
		Authorize: func(ctx context.Context, req *runner.Request) *tfhosts.Verdict { return g.Authorize(ctx, p, req) },
	})
	nothing := func(context.Context) error { return nil }
	cfg := rollout.Config{
		Setup: f.Setup, State: tofu, Deployer: deployer, Approver: g.Approver, Origin: origin, Report: report,
		LeaveSavedPlan: nothing, ReadDependencies: nothing,
		AskAgain: func(ctx context.Context, names []string, isOld bool) {
			g.Survey.AskAgain(ctx, g.Nodes.Only(names), isOld)
		},
	}
	_, err = rollout.New(cfg, tofu, p, stages, policy).Apply(ctx, nil)
	return err
}

func (f *Fleet) gatherer(flags Flags, tofu *engine, report *schedule.Report) gather.Gatherer {
	driver := hosts{Fleet: f}
	set := nodes.Of(f.Setup)
	if flags.Verb == "reboot" {
		for name, n := range set {
			n.Settings.RebootIfNeeded = new(true)
			set[name] = n
		}
	} else {
		flags.Verb = "apply"
		flags.AsksAll = !flags.SkipRefresh
	}
	return gather.Gatherer{
		Request: flags.Request, Setup: f.Setup, Nodes: set, Systems: systems.New(driver, nil), Report: report,
		State: tofu, Session: tofu, StateCheck: gather.StateCheck{Coverage: state.HasHosts},
		Hosts: driver, Survey: survey.New(driver, nil), Histories: gather.NewHistories(checkout.New("", tfhosts.Origin{}), tfhosts.Origin{}, flags.Allow, nil),
		Approver: approval.New(approval.Config{Allow: flags.Allow, On: flags.On}),
	}
}

// propose returns nil if nothing is selected.
func propose(ctx context.Context, g gather.Gatherer, tofu *engine, scope fleet.Scope, policy schedule.Policy) (*proposal.Proposal, error) {
	s := selection.Selector{
		Request: g.Request, Setup: g.Setup, Nodes: g.Nodes, Gatherer: g, Survey: g.Survey, Session: tofu, Report: g.Report,
		Machines: machinefile.New(machinefile.Config{}, nil),
	}
	s.Machines.Use(g.Setup, g.Nodes, nil, nil)
	scope, some, err := s.SelectNodes(ctx, scope)
	if !some || err != nil {
		return nil, err
	}
	if g.Request.Verb == "reboot" {
		return g.ProposeReboots(ctx, scope)
	}
	if scope, err = s.WithRedeploys(ctx, scope); err != nil {
		return nil, err
	}
	if scope, err = s.SelectHosts(ctx, scope); err != nil {
		return nil, err
	}
	p, err := tofu.List(ctx, scope)
	if err != nil {
		return nil, err
	}
	for _, name := range p.Deployed() {
		p.Rows = append(p.Rows, tfhosts.PlannedNode{Name: name, Diff: diff(tofu.Hosts[name].System, tofu.Wanted(name))})
	}
	return p, g.AddDecisions(ctx, p, policy)
}

// diff has the words that are in only one of two systems.
func diff(from, to string) tfhosts.Diff {
	before := strings.Fields(from)
	after := strings.Fields(to)
	parts := slices.DeleteFunc(slices.Concat(before, after), func(word string) bool { return slices.Contains(before, word) && slices.Contains(after, word) })
	return tfhosts.Diff{Old: from, New: to, Parts: parts}
}

// Undo is "rollback --before RUN", or "rollback --last" if run is "".
func (f *Fleet) Undo(ctx context.Context, run string, on ...string) Result {
	time.Sleep(time.Second)
	r := rollback.Rollback{
		Hosts: hosts{Fleet: f}, Nodes: nodes.Of(f.Setup).Only(f.Setup.Selected(on)), On: on, AtOnce: parallelism, Report: &schedule.Report{},
		MayBeOff: func(node string) bool { return f.Setup.MayBeOff(node, on) },
	}
	answers, err := r.Ask(ctx)
	if err == nil && run == "" {
		run, err = r.Last(answers, nil)
	}
	if err == nil {
		var targets []rollback.Target
		targets, err = r.Before(run, answers)
		r.Restore(ctx, targets)
	}
	return Result{Order: f.takeActivations(), Report: r.Report, Err: r.Report.Err(err, false)}
}

package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
)

// fleet is the nodes of the graph during a run: their systems, and the verdicts of their deploys.
type fleet struct {
	verb     tfhosts.Verb
	origin   tfhosts.Origin
	settings tfhosts.RunnerSettings
	dir      *workdir.Dir
	hosts    Hosts
	slots    chan struct{} // see Config.DeploySlots
	events   tfhosts.Events
	fault    durable.Fault
	// showPlan prints the table of a plan. With whatRestarts, the units that would restart follow it.
	showPlan     func(tfhosts.Plan) error
	whatRestarts bool
	lostMachines func(*tofu.Planned) map[string][]string
	early        *earlyBuilds // may be nil
	// installs are the nodes of --install, or of that flag in a saved plan.
	installs []string
	// inFirstCycle is set while a bootstrap has no state server, whose lock onlyReboots would need.
	inFirstCycle bool

	// answers are those of the hosts, see ask. held are the nodes that stay as a rollback has left them, and strayed
	// the unchanged nodes that run another system. refused has the verdicts of refuseAlone.
	answers    map[string]tfhosts.Observed
	strayed    map[string]bool
	held       map[string]bool
	refused    map[string]tfhosts.Verdict
	asking     sync.WaitGroup
	stopAsking context.CancelFunc
	// check is called before the deploy of a host that has not answered. It may be nil.
	check func(context.Context, runner.Request, tfhosts.Observed) error

	// machines has the changes of the first round, and newMachines the notes of the working directory. If unevaluated is not nil,
	// identify puts its failures there: a system may need a value that the file of the machines does not have yet.
	machines    map[string]machineChange
	newMachines map[string]workdir.NewMachine
	unevaluated map[string]error

	mu       sync.Mutex // several nodes are deployed at once
	nodes    nodes.Set
	built    map[string]nix.BuildResult // by config identity
	verdicts map[string]tfhosts.Verdict
	keys     map[string]nodeKeys // see compareKeys
}

func newFleet(cfg *Config, dir *workdir.Dir) *fleet {
	return &fleet{
		verb: cfg.Verb, origin: cfg.Origin, settings: cfg.Setup.Runner, dir: dir, hosts: cfg.Hosts, slots: cfg.DeploySlots,
		events: cfg.Events, fault: cfg.Fault, showPlan: cfg.showPlan, whatRestarts: cfg.WhatRestarts, installs: cfg.Install, lostMachines: cfg.lostMachines,
		nodes: cfg.graphNodes(), built: map[string]nix.BuildResult{}, verdicts: map[string]tfhosts.Verdict{}, keys: map[string]nodeKeys{},
		answers: map[string]tfhosts.Observed{}, held: map[string]bool{}, strayed: map[string]bool{}, refused: map[string]tfhosts.Verdict{}, stopAsking: func() {},
	}
}

// warn reports an error that does not stop the run. It ignores errors that come from an interrupt
// or from a missing Nix.
func (f *fleet) warn(op string, err error) {
	if err != nil && !errors.Is(err, context.Canceled) && !errors.Is(err, nix.ErrNotInstalled) {
		f.events.Warn(op, err.Error())
	}
}

// identify finds the config identities of nodes, which OpenTofu needs for a plan. found may be nil; see Hosts. The
// error names all nodes that fail.
func (f *fleet) identify(ctx context.Context, names []string, found func(node, identity string)) error {
	if len(names) == 0 {
		return nil
	}
	set := nodes.Set{}
	for _, name := range names {
		set[name] = f.nodes[name]
	}
	f.events.Step("identify", "reading the configuration of "+english.Plural(len(set), "node", ""))
	identities, failures := f.hosts.Identities(ctx, set, found)
	if err := tfhosts.Interrupted(ctx, "before the plan"); err != nil {
		return err
	}
	for name, identity := range identities {
		n := f.nodes[name]
		n.ConfigIdentity = identity
		f.nodes[name] = n
	}
	if f.unevaluated != nil {
		maps.Copy(f.unevaluated, failures)
		return nil
	}
	return f.evaluationFailure(failures)
}

// evaluationFailure returns the error of a run that ends because of these evaluations, or nil.
func (f *fleet) evaluationFailure(failures map[string]error) error {
	err := evaluationError(f.nodes, failures)
	hint := tfhosts.Say("nothing was changed; fix the configuration, then run the same command again")
	switch {
	case err == nil:
		return nil
	case strings.Contains(err.Error(), "cannot connect to socket at"):
		hint = tfhosts.Advise("the Nix daemon does not answer on this machine", tfhosts.Shell("systemctl start nix-daemon.socket"))
	case len(tfhosts.ExitErrors(err)) > 0: // the error has a better hint
		hint = nil
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, err)
}

// evaluationError returns the errors of evaluations, with the nixos_conf of each node.
func evaluationError(set nodes.Set, failures map[string]error) error {
	return nix.JoinFailures(failures, func(name string) string { return fmt.Sprintf("%q (nixos_conf %q)", name, set[name].NixosConf) })
}

// Identity returns the config identity of one node.
func Identity(ctx context.Context, hosts Hosts, node nodes.Node) (string, error) {
	set := nodes.Set{node.Name: node}
	identities, failures := hosts.Identities(ctx, set, nil)
	return identities[node.Name], evaluationError(set, failures)
}

// buildLimit limits a build if runner.limits.build does not.
const buildLimit = 2 * time.Hour

// build builds the systems that a plan deploys, all at once, and without those that this run has
// built before. A system that does not build only fails its own node.
func (f *fleet) build(ctx context.Context, changes []tofu.NodeChange) error {
	var identities []string
	for _, c := range f.withoutHeld(changes) {
		id := c.After.ConfigIdentity
		if _, built := f.built[id]; built || !c.Deploys || slices.Contains(identities, id) || f.nodes[c.Name].Settings.BuildOn == "target" {
			continue
		}
		identities = append(identities, id)
	}
	if len(identities) == 0 {
		return nil
	}
	limit := cmp.Or(time.Duration(f.settings.Limits.Build)*time.Second, buildLimit)
	limited, cancel := context.WithTimeoutCause(ctx, limit, tfhosts.WithExit(tfhosts.ExitFailed, "raise runner.limits.build, or build the systems before the apply",
		fmt.Errorf("the build did not finish within %s", limit)))
	defer cancel()
	built := f.early.finish(limited, identities, f.events)
	var err error
	if identities = slices.DeleteFunc(identities, func(id string) bool { _, done := built[id]; return done }); len(identities) > 0 {
		var rest map[string]nix.BuildResult
		rest, err = f.hosts.Build(limited, identities)
		maps.Copy(built, rest)
	}
	if err := tfhosts.Interrupted(ctx, "during the build; nothing was changed"); err != nil {
		return err
	}
	if err != nil {
		return fmt.Errorf("building the systems: %w", err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.Copy(f.built, built)
	return nil
}

// deploy deploys the node of a provisioner. When ctx ends, the deploy stops, unless the host is
// already activating the system.
func (f *fleet) deploy(ctx context.Context, name string, entry tfhosts.Node) tfhosts.Verdict {
	f.mu.Lock()
	node := f.nodes[name].With(entry)
	if node.Name = name; !f.nodes[name].Known() {
		f.nodes[name] = node
	}
	f.mu.Unlock()
	// OpenTofu stores a held node as deployed. That ends its taint, and it stays unchanged until its system changes.
	now, running := time.Now(), f.answers[name].Running
	v := tfhosts.Verdict{
		Node: name, Status: tfhosts.Unchanged, Sentence: "keeps the system that a rollback has restored",
		OldPath: running, NewPath: running, Generation: f.answers[name].Generation, Started: now, Ended: now,
	}
	if !f.held[name] {
		v = f.activate(ctx, node, wholeSystem)
	} else if len(f.keys[name].changes) > 0 {
		v = f.activate(ctx, node, onlyKeys)
	}
	f.addVerdict(v)
	return v
}

// job is what a run does on a node.
type job int

const (
	wholeSystem job = iota
	onlyKeys
	onlyReboot
)

// activate does a job on a node when one of the slots is free.
func (f *fleet) activate(ctx context.Context, node nodes.Node, what job) tfhosts.Verdict {
	if v, isRefused := f.refused[node.Name]; isRefused {
		return v
	}
	req, err := node.Request()
	if err != nil {
		return tfhosts.Verdict{Node: node.Name, Status: tfhosts.Unreachable, Code: tfhosts.Unreachable.ExitCode(), Sentence: err.Error()}
	}
	if f.slots != nil {
		select {
		case f.slots <- struct{}{}:
			defer func() { <-f.slots }()
		case <-ctx.Done():
		}
	}
	if ctx.Err() != nil {
		return droppedVerdict(node.Name)
	}
	f.mu.Lock()
	built := f.built[node.ConfigIdentity]
	f.mu.Unlock()
	req.Origin, req.OnlyKeys, req.OnlyReboot = f.origin, what == onlyKeys, what == onlyReboot
	if len(node.Keys) > 0 {
		req.Keys = f.hosts.ReadKeys(ctx, node)
	}
	if req.OnlyReboot {
		return f.hosts.Reboot(ctx, req)
	}
	req.Built, req.BuildErr, req.Restored = built.Out, built.Err, f.held[node.Name]
	f.addConsent(&req)
	if seen, asked := f.answers[node.Name]; f.check != nil && (!asked || seen.Status != "") {
		req.Check = func(seen tfhosts.Observed) error { return f.check(ctx, req, seen) }
	}
	return f.hosts.Deploy(ctx, req)
}

func (f *fleet) addVerdict(v tfhosts.Verdict) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.verdicts[v.Node] = v
}

// allVerdicts returns the verdicts so far.
func (f *fleet) allVerdicts() map[string]tfhosts.Verdict {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.verdicts)
}

// failed reports whether the deploy of a node failed.
func (f *fleet) failed(node string) bool {
	v, ok := f.allVerdicts()[node]
	return ok && v.Failed()
}

// countUnbuilt counts the nodes whose systems do not build.
func (f *fleet) countUnbuilt(changes []tofu.NodeChange) int {
	n := 0
	for _, c := range f.withoutHeld(changes) {
		if c.Deploys && f.built[c.After.ConfigIdentity].Err != nil {
			n++
		}
	}
	return n
}

// droppedVerdict is the verdict of a node whose deploy did not begin.
func droppedVerdict(node string) tfhosts.Verdict {
	now := time.Now()
	return tfhosts.Verdict{
		Node: node, Status: tfhosts.Dropped, Code: tfhosts.Dropped.ExitCode(), Sentence: "interrupted before its deploy began",
		Hint: "run the same command again", Started: now, Ended: now,
	}
}

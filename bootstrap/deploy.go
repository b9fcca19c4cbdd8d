package bootstrap

import (
	"context"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// deployer does the work on the nodes: systems, keys and reboots.
type deployer struct {
	*graph
	systems  *systems
	survey   *survey
	machines *machineFile
	report   *schedule.Report
	copies   *copies
	// slots has an entry for each host that is being changed.
	slots chan struct{}
	// agreed has the answers of the user, and refused the verdicts of the nodes that lack consent.
	agreed  consent.Agreed
	refused map[string]tfhosts.Verdict

	mu sync.Mutex // guards nodes while several are deployed
}

func newDeployer(r *run) *deployer {
	orOwn := func(shared chan struct{}) chan struct{} {
		if shared == nil {
			return make(chan struct{}, r.args.parallelism)
		}
		return shared
	}
	return &deployer{
		graph: r.graph, systems: r.systems, survey: r.survey, machines: r.machines, report: r.report,
		copies: newCopies(orOwn(r.CopySlots)), slots: orOwn(r.DeploySlots),
		refused: map[string]tfhosts.Verdict{},
	}
}

// deploy deploys the node of a provisioner. When ctx ends, the deploy stops, unless the host is
// already activating the system.
func (d *deployer) deploy(ctx context.Context, name string, entry tfhosts.Node) tfhosts.Verdict {
	d.mu.Lock()
	node := d.nodes[name].With(entry)
	if node.Name = name; !d.nodes[name].Known() {
		d.nodes[name] = node
	}
	d.mu.Unlock()
	// OpenTofu stores a held node as deployed. That ends its taint, and it stays unchanged until its system changes.
	seen := d.survey.answers[name]
	v := verdictNow(name, tfhosts.Unchanged, "keeps the system that a rollback has restored", "")
	v.OldPath, v.NewPath, v.Generation = seen.Running, seen.Running, seen.Generation
	if !d.survey.held[name] {
		v = d.activate(ctx, node, proposal.System)
	} else if len(d.survey.keys[name].changes) > 0 {
		v = d.activate(ctx, node, proposal.Key)
	}
	d.report.AddNode(v)
	return v
}

// activate changes the system or only the keys of a node, or only reboots it, when one of the slots is free.
func (d *deployer) activate(ctx context.Context, node nodes.Node, what proposal.Kind) tfhosts.Verdict {
	if v, isRefused := d.refused[node.Name]; isRefused {
		return v
	}
	req, err := node.Request()
	if err != nil {
		return tfhosts.Verdict{Node: node.Name, Status: tfhosts.Unreachable, Code: tfhosts.Unreachable.ExitCode(), Sentence: err.Error()}
	}
	select {
	case d.slots <- struct{}{}:
		free := sync.OnceFunc(func() { <-d.slots })
		defer free()
		if d.watchesWithoutSlot() {
			req.Watching = free
		}
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return droppedVerdict(node.Name)
	}
	req.Origin, req.OnlyKeys, req.OnlyReboot = d.Origin, what == proposal.Key, what == proposal.Reboot
	if len(node.Keys) > 0 {
		req.Keys = d.Hosts.ReadKeys(ctx, node)
	}
	if req.OnlyReboot {
		return d.Hosts.Reboot(ctx, req)
	}
	built := d.systems.built[node.ConfigIdentity]
	req.Built, req.BuildErr, req.Restored = built.Out, built.Err, d.survey.held[node.Name]
	if v, isRefused := d.checkAnswers(ctx, req); isRefused {
		return v
	}
	d.Allow.With(d.agreed).AddTo(&req.Settings, node.Name)
	d.machines.addConsent(&req)
	req.Copied = d.copies.await(ctx, req)
	if seen, asked := d.survey.answers[node.Name]; d.Verb.Name == "apply" && (!asked || seen.Status != "") {
		req.Check = func(seen tfhosts.Observed) error { return d.survey.checkLate(ctx, req, seen, d.agreed) }
	}
	return d.Hosts.Deploy(ctx, req)
}

// watchesWithoutSlot reports whether a host that only watches its services lets the next one begin. Whoever sets a parallelism may count on
// it for a rolling restart.
func (g *graph) watchesWithoutSlot() bool {
	return !g.args.hasParallelism && g.Setup.Runner.Parallelism == 0
}

// deployKeys deploys only the keys of some nodes.
func (d *deployer) deployKeys(ctx context.Context, names []string) {
	tfhosts.Each(len(names), d.args.parallelism, func(i int) { d.report.AddNode(d.activate(ctx, d.nodes[names[i]], proposal.Key)) })
}

// refuse makes only the deploys of some nodes fail, because they lack consent.
func (d *deployer) refuse(needs []consent.Need) {
	for _, n := range needs {
		warnAbout(d.Events, n.Host, "will not be deployed: "+n.Why, allowHint(d.graph, []consent.Need{n}))
		d.refused[n.Host] = d.refusal(n)
	}
}

func (d *deployer) refusal(n consent.Need) tfhosts.Verdict {
	hint := allowHint(d.graph, []consent.Need{n})
	return verdictNow(n.Host, tfhosts.CheckRefused, tfhosts.Printable(n.Why)+"; nothing was changed", hint.String())
}

// checkAnswers asks a host again if the user has agreed to replace what it runs. The state does not show that somebody has switched it
// by hand while the question waited.
func (d *deployer) checkAnswers(ctx context.Context, req runner.Request) (v tfhosts.Verdict, isRefused bool) {
	if !d.agreed.Concerns(req.Name) {
		return v, false
	}
	seen := d.Hosts.Observe(ctx, runner.Request{Name: req.Name, Node: req.Node, Settings: req.Settings, PinFile: req.PinFile})
	if seen.Status != "" {
		return verdictNow(req.Name, seen.Status, seen.Error, ""), true
	}
	needs := d.survey.needsOfHistories(ctx, []hostHistory{{host: req.Name, entries: seen.History, isNode: true}})
	if !req.OnlyKeys {
		needs = append(needs, needsOfSystem(req.Name, req.Settings, seen, req.Built)...)
	}
	if missing := d.agreed.Missing(d.Allow.Missing(needs)); len(missing) > 0 {
		return d.refusal(missing[0]), true
	}
	return v, false
}

// startsAfresh returns a function that reports whether the run replaces what is on a node before its steps run.
func (d *deployer) startsAfresh(p *proposal.Proposal) func(node string) bool {
	return func(node string) bool {
		consent := d.machines.installConsent(node)
		return p.Machines[node].IsNew() || consent.Requested || !consent.Created.IsZero()
	}
}

// verdictNow returns the verdict of a node on which nothing was done.
func verdictNow(node string, status tfhosts.Status, sentence, hint string) tfhosts.Verdict {
	now := time.Now()
	return tfhosts.Verdict{Node: node, Status: status, Code: status.ExitCode(), Sentence: sentence, Hint: hint, Started: now, Ended: now}
}

// droppedVerdict is the verdict of a node whose deploy did not begin.
func droppedVerdict(node string) tfhosts.Verdict {
	return verdictNow(node, tfhosts.NotStarted, "interrupted before its deploy began", "run the same command again")
}

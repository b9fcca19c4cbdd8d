// Package deploy does on the nodes what a proposal has decided: systems, keys and reboots. Package runner does the work on each host.
package deploy

import (
	"context"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// Runner changes one node at a time.
type Runner interface {
	// ReadKeys reads the keys of a node from their sources, each of them once in a run.
	ReadKeys(ctx context.Context, node nodes.Node) []tfhosts.KeyFile
	// CopyAhead copies a system to its host, for a later Deploy.
	CopyAhead(ctx context.Context, req runner.Request) runner.Copied
	// Deploy activates a system. The end of ctx interrupts it, but not an activation that has begun.
	Deploy(ctx context.Context, req runner.Request) tfhosts.Verdict
	// Reboot reboots a host into the system of its profile, if it needs that or the settings ask for it.
	Reboot(ctx context.Context, req runner.Request) tfhosts.Verdict
}

// Config configures a Deployer. Only Events may be nil.
type Config struct {
	Runner    Runner
	Nodes     nodes.Set
	Decisions map[string]decide.Decision
	Origin    tfhosts.Origin
	// Built returns the system with a config identity. If that is the zero value, the runner builds it.
	Built func(identity string) nix.BuildResult
	// Authorize completes the request for a system or for keys, or returns the verdict of a node that must not change.
	Authorize func(ctx context.Context, req *runner.Request) *tfhosts.Verdict
	Copies    *Copies
	// Slots has an entry for each host that is being changed.
	Slots         chan struct{}
	RebootsAtOnce int
	// No activation begins while Failures has more nodes than are Tolerated.
	Failures  *schedule.Failures
	Tolerated int
	// Silence is survey.Survey.Silence.
	Silence func(ctx context.Context, node nodes.Node) *tfhosts.Observed
	// Report receives the verdicts.
	Report *schedule.Report
	Events tfhosts.Events
}

// Deployer deploys the nodes of one proposal.
type Deployer struct {
	cfg Config
	mu  sync.Mutex // guards cfg.Nodes while several are deployed
}

// New returns a Deployer.
func New(cfg Config) *Deployer { return &Deployer{cfg: cfg} }

// HandedOver deploys the node of a provisioner. When ctx ends, the deploy stops, unless the host is already activating the system.
func (d *Deployer) HandedOver(ctx context.Context, name string, entry tfhosts.Node) tfhosts.Verdict {
	d.mu.Lock()
	node := d.cfg.Nodes[name].With(entry)
	node.Name = name
	if !d.cfg.Nodes[name].Known() {
		d.cfg.Nodes[name] = node
	}
	d.mu.Unlock()
	return d.System(ctx, node)
}

// System deploys the system of a node, unless a rollback holds it.
func (d *Deployer) System(ctx context.Context, node nodes.Node) tfhosts.Verdict {
	decision := d.cfg.Decisions[node.Name]
	if !decision.Held {
		return d.change(ctx, node, proposal.System)
	}
	v := tfhosts.Untouched(node.Name, tfhosts.Unchanged, "keeps the system that a rollback has restored", "")
	v.OldPath = decision.Running
	v.NewPath = decision.Running
	v.Generation = decision.Generation
	d.cfg.Report.AddNode(v)
	return v
}

// change is activate, and adds the result to the report.
func (d *Deployer) change(ctx context.Context, node nodes.Node, what proposal.Kind) tfhosts.Verdict {
	v := d.activate(ctx, node, what)
	if v.Status == tfhosts.NotStarted && d.hasStopped(node.Name) {
		d.cfg.Report.AddStopped(node.Name)
	} else {
		d.cfg.Report.AddNode(v)
	}
	return v
}

func (d *Deployer) hasStopped(node string) bool {
	return d.cfg.Failures.Stop(d.cfg.Tolerated, d.cfg.Decisions[node].IsRelease)
}

// refuse announces the verdict of a node that does not come as far as the runner.
func (d *Deployer) refuse(v tfhosts.Verdict) tfhosts.Verdict {
	d.cfg.Events.Send(tfhosts.Event{Kind: tfhosts.EventVerdict, Node: v.Node, Verdict: &v, Message: v.Sentence})
	return v
}

// Keys deploys only the keys of some nodes.
func (d *Deployer) Keys(ctx context.Context, names []string) {
	tfhosts.All(len(names), func(i int) { d.change(ctx, d.cfg.Nodes[names[i]], proposal.Key) })
}

// Reboot reboots nodes without deploying them, until one fails. Those that could not be checked come first: if one is down, the others stay up.
func (d *Deployer) Reboot(ctx context.Context, names []string) {
	var doubtful, sure []string
	for _, name := range names {
		if decision := d.cfg.Decisions[name]; decision.Running == "" || decision.OnTrial {
			doubtful = append(doubtful, name)
		} else {
			sure = append(sure, name)
		}
	}
	for _, part := range [][]string{doubtful, sure} {
		tfhosts.Each(len(part), d.cfg.RebootsAtOnce, func(i int) {
			if ctx.Err() == nil && schedule.CountFailed(d.cfg.Report.Nodes()) == 0 {
				v := d.activate(ctx, d.cfg.Nodes[part[i]], proposal.Reboot)
				v.OnlyReboot = true // also if it has not come as far as the runner
				d.cfg.Report.AddNode(v)
			}
		})
	}
}

// ShowRestarts reports what the activation of some systems would stop, start and restart. It copies them to their hosts, which changes nothing
// that runs there.
func (d *Deployer) ShowRestarts(ctx context.Context, names []string) {
	tfhosts.Each(len(names), cap(d.cfg.Slots), func(i int) {
		node := d.cfg.Nodes[names[i]]
		if d.cfg.Built(node.ConfigIdentity).Err != nil {
			return
		}
		node.Settings.Goal = "dry-activate"
		v := d.activate(ctx, node, proposal.System)
		event := tfhosts.Event{Kind: tfhosts.EventNotice, Node: node.Name, Op: "plan.restarts"}
		if v.Status != tfhosts.DryRun {
			event.Kind = tfhosts.EventWarning
			v.Log = []string{"cannot list the units that would restart: " + v.Sentence}
		}
		for _, event.Message = range v.Log {
			d.cfg.Events.Send(event)
		}
	})
}

// activate changes the system or only the keys of a node, or only reboots it, when one of the slots is free.
func (d *Deployer) activate(ctx context.Context, node nodes.Node, what proposal.Kind) tfhosts.Verdict {
	req, err := node.Request()
	if err != nil {
		return tfhosts.Untouched(node.Name, tfhosts.Unreachable, err.Error(), "")
	}
	if seen := d.cfg.Silence(ctx, node); seen != nil {
		return d.refuse(tfhosts.Untouched(node.Name, seen.Status, seen.Error, seen.Hint))
	}
	select {
	case d.cfg.Slots <- struct{}{}:
		defer func() { <-d.cfg.Slots }()
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return tfhosts.Dropped(node.Name)
	}
	req.HasStopped = func() bool { return d.hasStopped(node.Name) }
	if req.HasStopped() && node.Settings.Goal != "dry-activate" {
		return tfhosts.Untouched(node.Name, tfhosts.NotStarted, "the rollout has stopped; nothing was changed", "")
	}
	req.Origin = d.cfg.Origin
	req.OnlyKeys = what == proposal.Key
	req.OnlyReboot = what == proposal.Reboot
	if len(node.Keys) > 0 {
		req.Keys = d.cfg.Runner.ReadKeys(ctx, node)
	}
	if req.OnlyReboot {
		return d.cfg.Runner.Reboot(ctx, req)
	}
	built := d.cfg.Built(node.ConfigIdentity)
	req.Built = built.Out
	req.BuildErr = built.Err
	req.Restored = d.cfg.Decisions[node.Name].Held
	if refusal := d.cfg.Authorize(ctx, &req); refusal != nil {
		return d.refuse(*refusal)
	}
	req.Copied = d.cfg.Copies.await(ctx, req)
	v := d.cfg.Runner.Deploy(ctx, req)
	d.cfg.Failures.Add(v) // before the next node gets the slot
	return v
}

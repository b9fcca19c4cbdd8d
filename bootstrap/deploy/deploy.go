// Package deploy does on the nodes what a proposal has decided: systems, keys and reboots. Package runner does the work on each host.
package deploy

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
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
	// Silence returns the error of a host that has not answered twice, or nil.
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

// System deploys the system of a node.
func (d *Deployer) System(ctx context.Context, node nodes.Node) tfhosts.Verdict {
	return d.change(ctx, node, func(*runner.Request) {})
}

// change calls activate, and adds the result to the report.
func (d *Deployer) change(ctx context.Context, node nodes.Node, limit func(*runner.Request)) tfhosts.Verdict {
	v := d.activate(ctx, node, limit)
	if d.cfg.Decisions[node.Name].Off && v.Status == tfhosts.Unreachable {
		v.Hint = tfhosts.Say("it has gone off since the plan was made; it is optional, so a new plan leaves it out")
	}
	if d.cfg.Decisions[node.Name].StaysFailed(v) {
		d.cfg.Failures.AddNodes(node.Name)
	}
	if v.Status == tfhosts.NotStarted && d.hasStopped() {
		d.cfg.Report.AddStopped(node.Name)
	} else {
		d.cfg.Report.AddNode(v)
	}
	return v
}

func (d *Deployer) hasStopped() bool { return len(d.Failed()) > d.cfg.Tolerated }

// Failed returns the sorted nodes that have failed so far, also in other groups.
func (d *Deployer) Failed() []string { return d.cfg.Failures.Nodes() }

// IsDown reports whether a node that did not answer in time has not used its second chance either. It waits for that.
func (d *Deployer) IsDown(ctx context.Context, node string) bool {
	return d.cfg.Silence(ctx, d.cfg.Nodes[node]) != nil
}

// refuse announces the verdict of a node that does not come as far as the runner.
func (d *Deployer) refuse(v tfhosts.Verdict) tfhosts.Verdict {
	d.cfg.Events.Send(tfhosts.Event{Kind: tfhosts.EventVerdict, Node: v.Node, Verdict: &v, Message: v.Message})
	return v
}

// Keys deploys only the keys of some nodes.
func (d *Deployer) Keys(ctx context.Context, names []string) {
	tfhosts.All(len(names), func(i int) {
		d.change(ctx, d.cfg.Nodes[names[i]], func(req *runner.Request) { req.OnlyKeys = true })
	})
}

// LostKeys brings back the keys that some nodes had, and have lost. It leaves new and changed keys alone, so it also works after a failure.
func (d *Deployer) LostKeys(ctx context.Context, names []string) {
	d.cfg.Events.Notice("restoring only the lost keys of " + tfhosts.ListHosts(names))
	tfhosts.All(len(names), func(i int) {
		node := d.cfg.Nodes[names[i]]
		had := decide.LeftKeys(d.cfg.Decisions[node.Name].History, nil)
		node.Keys = maps.Clone(node.Keys)
		maps.DeleteFunc(node.Keys, func(_ string, key tfhosts.Key) bool { return !slices.Contains(had, key.Path) })
		d.change(ctx, node, func(req *runner.Request) {
			req.OnlyKeys = true
			req.OnlyLost = true
		})
	})
}

// Reboot reboots nodes without deploying them. Those that could not be checked come first, because they may be in a reboot already.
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
			if ctx.Err() == nil && !d.hasStopped() {
				d.change(ctx, d.cfg.Nodes[part[i]], func(req *runner.Request) { req.OnlyReboot = true })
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
		v := d.activate(ctx, node, func(*runner.Request) {})
		event := tfhosts.Event{Kind: tfhosts.EventNotice, Node: node.Name, Op: "plan.restarts"}
		if v.Status != tfhosts.DryRun {
			event.Kind = tfhosts.EventWarning
			v.Log = []string{"cannot list the units that would restart: " + v.Message}
		}
		for _, event.Message = range v.Log {
			d.cfg.Events.Send(event)
		}
	})
}

// activate changes a node when one of the slots is free. limit can reduce the request to the keys or the reboot.
func (d *Deployer) activate(ctx context.Context, node nodes.Node, limit func(*runner.Request)) (v tfhosts.Verdict) {
	req, err := node.Request()
	limit(&req)
	defer func() { v.OnlyReboot = req.OnlyReboot }() // also if it does not come as far as the runner
	if err != nil {
		return tfhosts.Untouched(node.Name, tfhosts.Unreachable, err.Error(), nil)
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
	req.HasStopped = d.hasStopped
	if req.HasStopped() && node.Settings.Goal != "dry-activate" && !req.OnlyLost {
		return tfhosts.Untouched(node.Name, tfhosts.NotStarted, "the rollout has stopped; nothing was changed", nil)
	}
	req.Origin = d.cfg.Origin
	if len(node.Keys) > 0 {
		req.Keys = d.cfg.Runner.ReadKeys(ctx, node)
	}
	if req.OnlyReboot {
		v = d.cfg.Runner.Reboot(ctx, req)
	} else {
		v = d.deploy(ctx, req)
	}
	d.cfg.Failures.Add(v) // before the next node gets the slot
	return v
}

func (d *Deployer) deploy(ctx context.Context, req runner.Request) tfhosts.Verdict {
	built := d.cfg.Built(req.Node.ConfigIdentity)
	req.Built = built.Out
	req.BuildErr = built.Err
	if release := d.cfg.Report.Release; len(release) > 0 {
		seen := d.cfg.Decisions[req.Name].Observed
		req.Keep = cmp.Or(decide.UndoRun(seen, release[0].Run).To, seen.Running)
	}
	if refusal := d.cfg.Authorize(ctx, &req); refusal != nil {
		return d.refuse(*refusal)
	}
	req.Copied = d.cfg.Copies.await(ctx, req)
	return d.cfg.Runner.Deploy(ctx, req)
}

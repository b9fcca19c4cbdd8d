package bootstrap

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
)

// diffs returns, for each node that is deployed, the system that the host runs as far as that is
// known, the new one, and how their packages differ. If something is missing or fails, the diff
// explains why, and the run continues.
func (s *systems) diffs(ctx context.Context, changes []tofu.NodeChange, answers map[string]tfhosts.Observed) map[string]tfhosts.Diff {
	diffs := map[string]tfhosts.Diff{}
	changes = slices.DeleteFunc(slices.Clone(changes), func(c tofu.NodeChange) bool { return !c.Deploys })
	if len(changes) == 0 {
		return diffs
	}
	record, err := workdir.ReadRecord(s.dir.Path)
	if err != nil {
		warn(s.Events, "plan", err)
		record = &workdir.Record{}
	}
	running, reported := s.running(ctx, changes, answers, record)
	systems := s.paths(ctx, changes)
	unreported := maps.Clone(running)
	maps.DeleteFunc(unreported, func(node, _ string) bool { return reported[node] != nil })
	known := s.knownPackages(ctx, unreported, systems)
	for _, c := range changes {
		old, system := running[c.Name], systems[c.After.ConfigIdentity]
		packages := map[string][]nix.Path{old: known[old], system: known[system]}
		if packages[old] == nil { // what a host reports counts only for its own node
			packages[old] = reported[c.Name]
		}
		d := s.diff(c, old, system, packages)
		d.Reason = reason(c, answers[c.Name].History, record)
		diffs[c.Name] = d
	}
	return diffs
}

// reason returns why a plan deploys a node although its setup may not have changed, see tfhosts.Diff.
func reason(c tofu.NodeChange, history []tfhosts.HistoryEntry, record *workdir.Record) string {
	if c.Reason != "tainted" {
		return c.Reason
	}
	cause := causeOnHost(history, c.Before.ConfigIdentity)
	if cause == string(tfhosts.RolledBack) {
		return "failed"
	}
	return cmp.Or(cause, whyTainted(c.Name, c.Before.ConfigIdentity, record))
}

// whyTainted returns why a node with this identity in the state is tainted, in the words of tfhosts.Diff. It has only the
// verdicts of this machine, and is for causes that the history of the host does not have.
func whyTainted(node, identity string, record *workdir.Record) string {
	switch last := record.Nodes[node]; {
	case last.Status == "", identity != "" && last.Identity != "" && last.Identity != identity:
		// Without a record, or after a deploy by another machine, nothing else is known.
	case last.Failed():
		return "failed"
	case last.Rollback:
		return "restored"
	case last.Run == record.Run && record.ExitCode == tfhosts.ExitInterrupted:
		return "interrupted" // OpenTofu was interrupted, but the deploy was completed
	}
	return "tainted"
}

// askLimit is how long a plan waits for the hosts to report which systems they run.
const askLimit = 10 * time.Second

// running returns the systems that the hosts of changed nodes run. It asks the hosts that this
// machine has not deployed last, and also returns their packages. Both maps are by node.
func (s *systems) running(ctx context.Context, changes []tofu.NodeChange, answers map[string]tfhosts.Observed, record *workdir.Record) (systems map[string]string, packages map[string][]nix.Path) {
	systems, packages = map[string]string{}, map[string][]nix.Path{}
	var ask []runner.Request
	for _, c := range changes {
		last := record.Nodes[c.Name]
		systems[c.Name] = last.RunningSystem()
		if before := c.Before.ConfigIdentity; before != "" && last.Identity != "" && last.Identity != before {
			systems[c.Name] = before // another machine has deployed it
			if c.Reason == "tainted" {
				systems[c.Name] = ""
			}
		} else if seen := answers[c.Name].Running; systems[c.Name] != "" && (seen == "" || seen == systems[c.Name]) {
			continue
		}
		if req, err := s.nodes[c.Name].Request(); err == nil && answers[c.Name].Status == "" { // a host without an address cannot be asked
			ask = append(ask, req)
		}
	}
	if len(ask) == 0 {
		return systems, packages
	}
	s.Events.Step("ask", "asking the hosts which systems they run")
	ctx, cancel := remote.WithLimit(ctx, askLimit, context.DeadlineExceeded)
	defer cancel()
	var mu sync.Mutex
	tfhosts.Each(len(ask), s.Setup.Runner.AtOnce(), func(i int) {
		system, closure, err := s.Hosts.Running(ctx, ask[i])
		if err == nil { // otherwise the plan shows how to compare them later
			mu.Lock()
			defer mu.Unlock()
			systems[ask[i].Name], packages[ask[i].Name] = system, closure
		}
	})
	return systems, packages
}

// Reasons why there is no diff.
const (
	failsToBuild = "the new system does not build"
	notBuilt     = "the new system is not built yet"
	hostBuilds   = `build_on is "target", so the host builds the new system, during an apply or with --what-restarts`
	missingNew   = "this machine does not have the new system"
	missingOld   = "this machine does not have the system that the host runs"
	unknownOld   = "this machine has no record of what the host runs, and could not ask the host"
)

// paths returns the store paths of the systems to deploy, by config identity, as far as they are known.
func (s *systems) paths(ctx context.Context, changes []tofu.NodeChange) map[string]string {
	systems := map[string]string{}
	var ask []string
	for _, c := range changes {
		id := c.After.ConfigIdentity
		if _, seen := systems[id]; seen {
			continue
		}
		systems[id] = s.built[id].Out
		switch {
		case systems[id] != "":
		case nix.IsStorePath(id) && !nix.IsDerivation(id):
			systems[id] = id
		default:
			ask = append(ask, id)
		}
	}
	if len(ask) > 0 {
		outs, err := s.Hosts.Outputs(ctx, ask)
		warn(s.Events, "plan", err)
		maps.Copy(systems, outs)
	}
	return systems
}

// knownPackages returns the packages of the running and of the new systems, as far as this machine has them.
func (s *systems) knownPackages(ctx context.Context, running, systems map[string]string) map[string][]nix.Path {
	known := map[string][]nix.Path{}
	var ask []string
	for _, system := range running {
		if known[system] != nil {
			continue
		}
		list, err := readList(s.dir.Path, system)
		warn(s.Events, "plan", err)
		if list == nil {
			ask = append(ask, system)
			continue
		}
		known[system] = list
	}
	ask = slices.AppendSeq(ask, maps.Values(systems))
	have, err := s.Hosts.Closures(ctx, slices.DeleteFunc(ask, func(p string) bool { return p == "" || nix.IsDerivation(p) }))
	warn(s.Events, "plan", err)
	maps.Copy(known, have)
	if s.Verb.Writes {
		for _, system := range systems {
			if list := have[system]; list != nil {
				warn(s.Events, "packages", writeList(s.dir.Path, system, list, s.Fault))
			}
		}
	}
	return known
}

// diff compares the system that a node runs with the new one. Either is "" if it is not known.
func (s *systems) diff(c tofu.NodeChange, old, system string, packages map[string][]nix.Path) tfhosts.Diff {
	d := tfhosts.Diff{Old: old, New: cmp.Or(system, c.After.ConfigIdentity)}
	built, tried := s.built[c.After.ConfigIdentity]
	switch {
	case built.Err != nil:
		d.Unavailable = failsToBuild
	case old == system && system != "":
	case packages[system] == nil && s.nodes[c.Name].Settings.BuildOn == "target":
		d.Unavailable = hostBuilds
	case packages[system] == nil && !tried:
		d.Unavailable = notBuilt
	case packages[system] == nil:
		d.Unavailable = missingNew
	case old == "":
		d.Unavailable = unknownOld
	case packages[old] == nil:
		d.Unavailable = missingOld
	default:
		d = nix.Diff(packages[old], packages[system])
		d.Old, d.New = old, system
	}
	return d
}

// showRestarts reports what the activation of each new system would stop, start and restart. It
// copies the systems to the hosts, which changes nothing that runs there.
func (d *deployer) showRestarts(ctx context.Context, changes []tofu.NodeChange) error {
	if !d.WhatRestarts {
		return nil
	}
	if err := d.Fault.At("plan.restarts"); err != nil {
		return err
	}
	d.copyShown(ctx, changes)
	tfhosts.Each(len(changes), d.Setup.Runner.AtOnce(), func(i int) {
		c := changes[i]
		if !c.Deploys || d.systems.built[c.After.ConfigIdentity].Err != nil {
			return
		}
		node := d.nodes[c.Name]
		node.Settings.Goal = "dry-activate"
		v := d.activate(ctx, node, proposal.System)
		event := tfhosts.Event{Kind: tfhosts.EventNotice, Node: c.Name, Op: "plan.restarts"}
		if v.Status != tfhosts.DryRun {
			event.Kind, v.Log = tfhosts.EventWarning, []string{"cannot list the units that would restart: " + v.Sentence}
		}
		for _, event.Message = range v.Log {
			d.Events.Send(event)
		}
	})
	return nil
}

package bootstrap

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/bootstrap/workspace"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// wanted is what a node should run.
type wanted struct {
	state.Node
	// system is the store path, or "" if this machine does not know it.
	system string
	last   workdir.NodeRecord
	// reason is why the node is tainted, and group the group of its state.
	reason, group string
}

// waitsForBoot reports whether a host is still as a deploy for its next boot has left it.
func (w wanted) waitsForBoot(o tfhosts.Observed) bool {
	e := lastOfSystem(o.History)
	return e != nil && e.Verdict == tfhosts.RebootPending && !e.Rollback && e.Identity == w.Triggers.ConfigIdentity &&
		o.Running == e.Before && !o.BootedAt.After(e.Time)
}

// Status compares nodes with the state, and also the host steps of the state. It takes no lock and
// changes nothing. If the state cannot be read, it returns that error together with what the hosts run.
func Status(ctx context.Context, cfg Config, names []string) (tfhosts.StatusResult, error) {
	all, body, unread := cfg.wantedNow(ctx, names)
	if all == nil {
		return tfhosts.StatusResult{}, unread
	}
	set := nodes.Of(cfg.Setup)
	maps.DeleteFunc(set, func(name string, _ nodes.Node) bool { return !slices.Contains(names, name) })
	var identities map[string]string
	var failures map[string]error
	var evaluating sync.WaitGroup
	evaluating.Go(func() { identities, failures = cfg.Hosts.Identities(ctx, set, nil) })
	for name, w := range all {
		if w.system == "" && !w.Tainted { // a fresh machine gets the derivation from the evaluation
			evaluating.Wait()
			w.system = cfg.systemOf(ctx, w.last, w.Triggers.ConfigIdentity)
			all[name] = w
		}
	}
	seen := tfhosts.StatusResult{Nodes: cfg.observe(ctx, set, names, all)}
	evaluating.Wait()
	if ctx.Err() != nil {
		return tfhosts.StatusResult{}, context.Cause(ctx)
	}
	maps.DeleteFunc(failures, func(name string, _ error) bool { return set[name].AwaitsMachine() })
	if err := evaluationError(set, failures); err != nil {
		cfg.Events.Warn("identify", fmt.Sprintf("cannot check whether a deploy is pending: %v", err))
	}
	if unread != nil {
		return seen, unread
	}
	cfg.addPending(ctx, seen.Nodes, all, identities)
	if cfg.Steps != nil && !gjson.GetBytes(body, "resources").Exists() {
		seen.Steps = cfg.Steps.Status.Unchecked("the state is missing; try tf-hosts drift")
		return seen, nil
	}
	if cfg.Steps != nil && len(cfg.Setup.Circuits) > 0 && !cfg.Steps.Status.KnowsLogins(body) {
		if _, err := cfg.planHosts(ctx, true); err != nil {
			cfg.Events.Warn("steps", "cannot find the logins of the circuits: "+err.Error())
		}
	}
	var err error
	seen.Steps, err = cfg.observeSteps(ctx, body)
	seen.LastApplies = cfg.lastApplies()
	return seen, err
}

// wantedNow returns what nodes should run according to the state, and the state. If "tf-hosts all"
// uses the address, it reads the states of the groups.
func (c *Config) wantedNow(ctx context.Context, names []string) (map[string]wanted, []byte, error) {
	plain, grouped, err := state.AddressesInUse(c.Setup, c.StateDir)
	if err != nil {
		all, err := c.wanted(ctx, names, nil, err)
		return all, nil, err
	}
	if !grouped {
		body, err := c.readState(ctx)
		if ctx.Err() != nil {
			return nil, nil, context.Cause(ctx)
		}
		// If this machine has deployed nothing, use the states of the groups only if there is no
		// other state.
		if _, groupErr := setup.Groups(c.Setup); plain || body != nil || err != nil && !errors.Is(err, api.ErrNotFound) || groupErr != nil {
			all, err := c.wanted(ctx, names, body, err)
			return all, body, err
		}
	}
	members := map[string][]string{}
	for _, name := range names {
		if group := c.Setup.Nodes[name].Group; group != "" {
			members[group] = append(members[group], name)
		}
	}
	groups := tfhosts.SortedNames(members)
	found, errs := make([]map[string]wanted, len(groups)), make([]error, len(groups))
	tfhosts.Each(len(groups), c.Setup.Runner.AtOnce(), func(i int) {
		found[i], errs[i] = c.wantedInGroup(ctx, groups[i], members[groups[i]])
	})
	all := map[string]wanted{}
	for _, wanted := range found {
		maps.Copy(all, wanted)
	}
	return all, nil, cmp.Or(errs...)
}

// wantedInGroup returns what the nodes of a group should run according to the state of the group.
func (c *Config) wantedInGroup(ctx context.Context, group string, names []string) (map[string]wanted, error) {
	own := *c
	own.Events = func(e tfhosts.Event) {
		e.Group = group
		c.Events.Send(e)
	}
	var err error
	if own.Setup, err = setup.ForGroup(c.Setup, group); err != nil {
		return nil, err
	}
	body, err := own.readState(ctx)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return own.wanted(ctx, names, body, err)
}

// readState reads the state without the lock of the working directory. If no backend answers, it reads
// the state in the working directory, if there is one.
func (c *Config) readState(ctx context.Context) (body []byte, err error) {
	e, err := state.Examine(ctx, state.Config{
		Setup: c.Setup, Nodes: c.graphNodes().KnownEntries(), StateDir: c.StateDir, Forward: c.forward, Events: c.Events, Fault: c.Fault,
		Readable: c.Readable,
	})
	c.warnIfLocked(ctx, e.Client)
	switch {
	case errors.Is(err, api.ErrUnreachable) && e.Body != nil:
		err = nil
	case err == nil && e.IsNew:
		err = tfhosts.WithExit(tfhosts.ExitLostState, e.LostHint, fmt.Errorf("there is %w at %s", api.ErrNotFound, c.Setup.Backend.Address))
	case err == nil && e.Lost != "":
		err = tfhosts.WithExit(tfhosts.ExitLostState, e.LostHint, errors.New(e.Lost))
	}
	if err = errors.Join(cmp.Or(err, e.Unreadable), e.Close()); err != nil {
		return nil, err
	}
	return e.Body, nil
}

// warnIfLocked names the holder of the lock, because hosts may be ahead of the state during its run, and after it was killed.
func (c *Config) warnIfLocked(ctx context.Context, backend any) {
	reader, ok := backend.(interface {
		Holder(context.Context) (*api.LockInfo, error)
	})
	if !ok {
		return
	}
	if holder, err := reader.Holder(ctx); err != nil {
		c.Events.Warn("lock", err.Error())
	} else if holder != nil {
		c.Events.Warn("lock", fmt.Sprintf("%v; hosts may be ahead of the state", &api.LockedError{Holder: *holder}))
	}
}

// Readable is workspace.Readable outside of a run. Args can have variables for the encryption.
func (c *Config) Readable(ctx context.Context, body []byte) (_ []byte, err error) {
	if !workspace.NeedsTofu(c.Setup, c.Environ, body) {
		return body, nil
	}
	own := Config{
		Setup: c.Setup, StateDir: c.StateDir, CallerDir: c.CallerDir, Engine: c.Engine, Environ: c.Environ, Stderr: c.Stderr, Events: c.Events,
		Executable: []string{"false"}, Steps: provider.NewHosts(provider.HostsConfig{}), // neither is used, but the configuration names them
	}
	defer func() { err = errors.Join(err, own.Steps.Close()) }()
	own.Verb, _ = tfhosts.LookupVerb("state-pull")
	if own.Args, err = WithEnvArgs(own.Verb, c.Args, c.Environ, c.Setup.RootModule); err != nil {
		return nil, err
	}
	g, err := openGraph(ctx, &own, nil)
	if err != nil {
		return nil, err
	}
	body, err = g.tofu.Readable(ctx, body)
	return body, errors.Join(err, g.close())
}

// wanted returns what nodes should run according to a state. If the state cannot be read (err), that is unknown for all of
// them, and wanted also returns the error.
func (c *Config) wanted(ctx context.Context, names []string, body []byte, err error) (map[string]wanted, error) {
	record, rerr := workdir.ReadRecord(workdir.Path(c.StateDir, c.Setup.Backend.Address))
	if rerr != nil {
		return nil, rerr
	}
	var stored map[string]state.Node
	if err == nil {
		stored, err = state.Nodes(body)
	}
	all := map[string]wanted{}
	for _, name := range names {
		if n, ok := stored[name]; ok || err != nil {
			w := wanted{Node: n, last: record.Nodes[name], group: c.Setup.Group}
			if !n.Tainted {
				w.system = c.systemOf(ctx, w.last, n.Triggers.ConfigIdentity)
			} else if w.reason = whyTainted(name, n.Triggers.ConfigIdentity, record); w.reason == "failed" && w.last.Status == tfhosts.RolledBack {
				w.reason = string(tfhosts.RolledBack)
			}
			all[name] = w
		}
	}
	return all, err
}

// systemOf returns the store path of the system with a config identity: from the last verdict, or
// from Nix. It is "" if this machine does not know it.
func (c *Config) systemOf(ctx context.Context, last workdir.NodeRecord, identity string) string {
	switch {
	case identity != "" && last.Identity == identity && last.Built != "":
		return last.Built
	case !strings.HasSuffix(identity, ".drv"):
		return identity
	}
	outs, err := c.Hosts.Outputs(ctx, []string{identity})
	if err != nil {
		return "" // there is no Nix
	}
	return outs[identity]
}

// observe checks nodes, several at the same time.
func (c *Config) observe(ctx context.Context, set nodes.Set, names []string, all map[string]wanted) []tfhosts.Observed {
	seen, files := make([]tfhosts.Observed, len(names)), c.readKeys(ctx, set, names)
	tfhosts.Each(len(names), c.Setup.Runner.AtOnce(), func(i int) {
		w, deployed := all[names[i]]
		if req, err := set[names[i]].Request(); err != nil {
			seen[i] = tfhosts.Observed{Node: names[i], Status: tfhosts.Unreachable, Error: err.Error()}
		} else {
			req.Built, req.Keys = w.system, files[i]
			seen[i] = c.Hosts.Observe(ctx, req)
			if e := seen[i].DeployOf(w.Triggers.ConfigIdentity); e != nil && w.system == "" && !w.Tainted { // Nix does not have it here
				req.Built = e.System
				seen[i] = c.Hosts.Observe(ctx, req)
			}
		}
		if w.Tainted {
			w.reason = cmp.Or(causeOnHost(seen[i].History, w.Triggers.ConfigIdentity), w.reason)
		}
		seen[i].Tainted, seen[i].Reason, seen[i].New, seen[i].Group = w.Tainted, w.reason, !deployed, w.group
		if seen[i].RebootPending = w.waitsForBoot(seen[i]); seen[i].RebootPending {
			seen[i].Drift = slices.DeleteFunc(seen[i].Drift, func(part string) bool { return part == "running" })
		}
		if seen[i].Held = deployed && seen[i].HeldRollback(w.Triggers.ConfigIdentity) != nil; seen[i].Held {
			seen[i].Reason, seen[i].Drift = "restored", nil
		}
		if deployed && slices.ContainsFunc(seen[i].Keys, func(c tfhosts.KeyChange) bool { return c.Change == tfhosts.KeyMissing }) {
			seen[i].Drift = append(seen[i].Drift, "keys")
		}
		seen[i].Off = c.isOff(names[i], seen[i])
		if seen[i].Status == tfhosts.Unreachable {
			seen[i].Error += w.last.NotBack()
		}
	})
	return seen
}

// addPending adds the systems that the next apply would deploy. identities are those of the setup.
func (c *Config) addPending(ctx context.Context, seen []tfhosts.Observed, all map[string]wanted, identities map[string]string) {
	for i := range seen {
		id := identities[seen[i].Node]
		if seen[i].Tainted && slices.Contains([]string{"failed", "interrupted", string(tfhosts.RolledBack)}, seen[i].Reason) && seen[i].Runs(id) {
			seen[i].Tainted, seen[i].Reason, seen[i].Wanted = false, "", seen[i].Running // only the state remembers that run
			continue
		}
		if id == "" || id == all[seen[i].Node].Triggers.ConfigIdentity && !seen[i].Tainted {
			continue
		}
		seen[i].Pending = cmp.Or(c.systemOf(ctx, workdir.NodeRecord{}, id), id)
	}
}

func (c *Config) observeSteps(ctx context.Context, body []byte) ([]tfhosts.ObservedStep, error) {
	if c.Steps == nil || !bytes.Contains(body, []byte(provider.Source)) {
		return nil, nil
	}
	return c.Steps.Status.FindDrift(ctx, body)
}

// lastApplies returns the last entry of each host whose steps this run has read.
func (c *Config) lastApplies() map[string]tfhosts.HistoryEntry {
	if c.Steps == nil {
		return nil
	}
	all := map[string]tfhosts.HistoryEntry{}
	for address, history := range c.Steps.History.All() {
		if len(history) > 0 {
			all[address] = tfhosts.LastChange(history)
		}
	}
	return all
}

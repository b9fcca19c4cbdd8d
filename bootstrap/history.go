package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// History reads the histories of nodes and of the hosts of circuits. only selects nodes, or is the name or the address of
// a host of a circuit; "" is all. It needs no state. It can return histories together with an error.
func History(ctx context.Context, cfg Config, only string) ([]tfhosts.HostHistory, error) {
	names, unknown := tfhosts.SortedNames(cfg.Setup.Nodes), error(nil)
	if only != "" {
		names, unknown = tfhosts.Select(cfg.Setup.Nodes, []string{only})
	}
	set, all := nodes.Of(cfg.Setup), make([]tfhosts.HostHistory, len(names))
	tfhosts.Each(len(names), cfg.Setup.Runner.AtOnce(), func(i int) {
		all[i].Host = names[i]
		if req, err := set[names[i]].Request(); err != nil {
			all[i].Error = err.Error()
		} else {
			seen := cfg.Hosts.Observe(ctx, req)
			all[i].Entries, all[i].Error = seen.History, seen.Error
		}
	})
	hosts, err := cfg.findStepHosts(ctx)
	wanted := func(address string) bool {
		return only == "" || only == address || only == hosts[address] ||
			slices.ContainsFunc(names, func(name string) bool { return cfg.Setup.Nodes[name].Host == address })
	}
	failures := cfg.Steps.ReadHistories(ctx, wanted)
	histories := cfg.Steps.Histories()
	for address := range failures {
		histories[address] = nil
	}
	for _, address := range slices.DeleteFunc(tfhosts.SortedNames(histories), func(address string) bool { return !wanted(address) }) {
		h := tfhosts.HostHistory{Host: cmp.Or(hosts[address], address), Address: address, Entries: histories[address]}
		if failures[address] != nil {
			h.Error = failures[address].Error()
		}
		all, unknown = append(all, h), nil
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return all, cmp.Or(err, unknown)
}

// mayHaveSteps may match too much, which only costs time.
var mayHaveSteps = regexp.MustCompile(`\b(circuit|module)"?[\s:{]+"|conn3x_`)

// findStepHosts passes the logins of the configuration to c.Steps, and returns the names of their hosts by address. Only
// OpenTofu can evaluate logins, so it makes a plan for an empty state, in a working directory of its own. Logins that depend
// on resources come from the last plan on this machine.
func (c Config) findStepHosts(ctx context.Context) (names map[string]string, err error) {
	if len(c.Setup.Circuits) == 0 {
		return nil, nil
	}
	sources, err := circuit.ReadAny(c.Setup.Circuits...)
	if err != nil || !slices.ContainsFunc(sources, func(s circuit.Source) bool { return mayHaveSteps.Match(s.Text) }) {
		return nil, err
	}
	if err := c.Steps.LoadLogins(workdir.StepLogins(workdir.Path(c.StateDir, c.Setup.Backend.Address)), ""); err != nil {
		return nil, err
	}
	c.Verb, _ = tfhosts.LookupVerb("plan")
	if c.StateDir, err = os.MkdirTemp("", "tf-hosts-history-"); err != nil {
		return nil, fmt.Errorf("creating a temporary directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(c.StateDir)) }()
	s, err := prepare(ctx, &c)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	if s.state, err = state.OpenLocal(s.dir, s.stateConfig()); err != nil {
		return nil, err
	}
	if err := s.connectTofu(ctx); err != nil {
		return nil, err
	}
	_, planned, err := s.planQuietly(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("looking for the hosts of the circuits: %w", err)
	}
	names = map[string]string{}
	for _, step := range planned.Others {
		if key, block := loginOf(step); key != "" && strings.Contains(step.Resource, "__") { // a step of a circuit
			names[provider.Address(block)], _, _ = strings.Cut(step.Key, "/")
		}
	}
	return names, nil
}

// lastOfSystem returns the newest entry of a deploy or a rollback that the state knows about, or nil.
func lastOfSystem(history []tfhosts.HistoryEntry) *tfhosts.HistoryEntry {
	return tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool {
		changed := e.Verdict.ExitCode() != 0 && e.Verdict != tfhosts.CheckRefused && e.Verdict != tfhosts.Locked
		return !e.OnlyKeys && !e.Test && (!e.OnlyReboot || changed) // only a failed reboot changes what the node has
	})
}

// causeOnHost returns why a node with this identity in the state is tainted, in the words of tfhosts.Observed. It returns ""
// if the host does not know that, as after "tf-hosts taint".
func causeOnHost(history []tfhosts.HistoryEntry, identity string) string {
	switch e := lastOfSystem(history); {
	case e == nil:
	case e.Identity != identity && !e.OnlyReboot: // the deploy has not come as far as the activation
		return "failed"
	case e.Verdict == "":
		return "interrupted"
	case e.Verdict == tfhosts.RolledBack:
		return string(tfhosts.RolledBack)
	case e.Verdict.ExitCode() != 0 && !e.Tolerated:
		return "failed"
	case e.Rollback:
		return "restored"
	}
	return ""
}

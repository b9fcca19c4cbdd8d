package bootstrap

import (
	"cmp"
	"context"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// History reads the histories of the nodes and the hosts of circuits that only selects; "" is all. It can return histories
// together with an error.
func History(ctx context.Context, cfg Config, only string, forState LoadSetup) ([]tfhosts.HostHistory, error) {
	var patterns, names []string
	if only != "" {
		patterns = []string{only}
	}
	hosts, err := pick(fleet.Of(cfg.Setup, nil, nil), patterns)
	if mayHaveSteps(cfg.Setup) {
		var found []*fleet.Host
		if found, err = cfg.findHosts(ctx, patterns, forState); err == nil {
			hosts = found
		}
	}
	byAddress := map[string]string{}
	for _, h := range hosts {
		byAddress[h.Address] = h.Name
		if h.IsNode {
			names = append(names, h.Name)
		}
	}
	set := nodes.Of(cfg.Setup)
	all := make([]tfhosts.HostHistory, len(names))
	tfhosts.All(len(names), func(i int) {
		all[i] = historyOfNode(ctx, cfg, set[names[i]], patterns)
	})
	all = slices.DeleteFunc(all, func(h tfhosts.HostHistory) bool { return h.Host == "" })
	wanted := func(address string) bool { return only == "" || byAddress[address] != "" }
	failures := cfg.Steps.History.ReadAll(ctx, wanted)
	histories := cfg.Steps.History.All()
	for address := range failures {
		histories[address] = nil
	}
	for _, address := range slices.DeleteFunc(tfhosts.SortedNames(histories), func(address string) bool { return !wanted(address) }) {
		h := tfhosts.HostHistory{Host: cmp.Or(byAddress[address], address), Address: address, Entries: histories[address]}
		if failures[address] != nil {
			h.Error = failures[address].Error()
		}
		all = append(all, h)
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return all, err
}

// historyOfNode returns the history and the generations of a node. It returns the zero value if the host may be off, and is.
func historyOfNode(ctx context.Context, cfg Config, node nodes.Node, on []string) tfhosts.HostHistory {
	req, err := node.Request()
	if err != nil {
		return tfhosts.HostHistory{Host: node.Name, Error: err.Error()}
	}
	seen := cfg.Driver.Observe(ctx, req)
	if seen.NoAnswer && cfg.Setup.MayBeOff(node.Name, on) {
		cfg.Events.Send(gather.Skipping(cfg.Setup, node.Name, seen.Error))
		return tfhosts.HostHistory{}
	}
	h := tfhosts.HostHistory{Host: node.Name, Entries: seen.History, Error: seen.Error}
	if seen.Status == "" && seen.Running != "" {
		if h.Generations, err = cfg.Driver.Generations(ctx, req); err != nil {
			h.Error = err.Error()
		}
	}
	return h
}

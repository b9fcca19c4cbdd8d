package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// forget removes everything that the state has for some hosts, in one write. It does not connect to them.
func forget(ctx context.Context, r *run) error {
	stored, err := storedInstances(ctx, r)
	if err != nil {
		return err
	}
	dropped := map[string]provider.StoredInstance{}
	for _, name := range r.args.operands {
		found, err := instancesOn(name, stored)
		if err != nil {
			return err
		}
		for _, i := range found {
			dropped[i.Address] = i
		}
	}
	addresses := tfhosts.SortedNames(dropped)
	for _, address := range addresses {
		if _, err := fmt.Fprintln(r.env.Stdout, tfhosts.Printable("  - "+address+" on "+dropped[address].Host)); err != nil {
			return err
		}
	}
	warnConfigured(ctx, r, slices.Collect(maps.Values(dropped)))
	if IsFlagOn(r.args.flags, "dry-run", false) {
		return nil
	}
	hosts := strings.Join(r.args.operands, ", ")
	count := english.Plural(len(addresses), "resource", "")
	if err := confirmForget(r, fmt.Sprintf("remove these %s from the state, and leave %s unchanged?", count, hosts)); err != nil {
		return err
	}
	if err := r.env.Fault.At("verb.forget"); err != nil {
		return err
	}
	err = r.tofu.RunVerb(ctx, r.args.scope, r.args.flags, addresses, 0, nil)
	if err := r.state.SaveRejected(); err != nil {
		return err
	}
	if err != nil {
		return r.session.Explain(ctx, err)
	}
	if stored, err = storedInstances(ctx, r); err != nil {
		return err
	}
	for _, name := range r.args.operands { // the lock was taken only after the question
		if left, _ := instancesOn(name, stored); len(left) > 0 {
			return tfhosts.WithExit(tfhosts.ExitFailed, session.StaleHint, fmt.Errorf("the state still has %s", left[0].Address))
		}
	}
	r.env.Events.Notice(fmt.Sprintf("forgot %s: removed %s from the state", hosts, count))
	return nil
}

func confirmForget(r *run, question string) error {
	if r.args.autoApprove {
		return nil
	}
	ask := r.asker()
	if ask == nil {
		return tfhosts.WithExit(tfhosts.ExitFailed, "if you want that, run the same command on a terminal or with -auto-approve", approval.ErrDeclined)
	}
	return approval.Agree(ask, question)
}

// storedInstances returns the steps, handlers, data sources and nodes of the state.
func storedInstances(ctx context.Context, r *run) ([]provider.StoredInstance, error) {
	body, err := r.session.ReadableState(ctx)
	if err != nil {
		return nil, err
	}
	all, err := provider.StoredInstances(body)
	if err != nil {
		return nil, err
	}
	nodes, err := state.Nodes(body)
	for _, name := range tfhosts.SortedNames(nodes) {
		all = append(all, provider.StoredInstance{Address: tfhosts.NodeAddress(name), Key: name, Host: strings.TrimSuffix(state.Endpoint(nodes[name].Triggers), ":22"), IsNode: true})
	}
	return all, err
}

// instancesOn returns the instances of a host, which is named by its key, its node or its address.
func instancesOn(name string, all []provider.StoredInstance) ([]provider.StoredInstance, error) {
	where := func(keep func(provider.StoredInstance) bool) []provider.StoredInstance {
		return slices.DeleteFunc(slices.Clone(all), func(i provider.StoredInstance) bool { return !keep(i) })
	}
	found := where(func(i provider.StoredInstance) bool {
		return i.Host == name || !i.IsData && (i.Key == name || strings.HasPrefix(i.Key, name+"/"))
	})
	if len(found) == 0 {
		names := map[string]bool{}
		for _, i := range where(func(i provider.StoredInstance) bool { return i.Key != "" && !i.IsData }) {
			key, _, _ := strings.Cut(i.Key, "/")
			names[key] = true
		}
		hint := "the state has no hosts"
		if len(names) > 0 {
			hint = tfhosts.SuggestOrList(name, "host", tfhosts.SortedNames(names))
		}
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("the state has no host %q", name))
	}
	machines := map[string]bool{}
	for _, i := range found {
		if !i.IsNode || !slices.ContainsFunc(found, func(step provider.StoredInstance) bool { return !step.IsNode && step.Host == i.Host }) {
			machines[i.Endpoint()] = true
		}
	}
	if len(machines) > 1 {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "name one of them by its address, or by a key that only this machine has",
			fmt.Errorf("%q names several machines: %s", name, strings.Join(tfhosts.SortedNames(machines), ", ")))
	}
	return where(func(i provider.StoredInstance) bool { // data sources, and steps on a node, can have any key
		isOnNode := slices.ContainsFunc(found, func(node provider.StoredInstance) bool { return node.IsNode && node.Host == i.Host })
		return slices.Contains(found, i) || i.IsData && machines[i.Endpoint()] || !i.IsNode && isOnNode
	}), nil
}

// warnConfigured warns about the hosts that the next apply would set up again.
func warnConfigured(ctx context.Context, r *run, dropped []provider.StoredInstance) {
	const effect = ", so the next apply treats it as new; if it is gone, remove it there too"
	hosts := map[string]bool{}
	for _, i := range dropped {
		if _, isInSetup := r.loaded.Setup.Nodes[i.Key]; i.IsNode && isInSetup {
			r.env.Events.Warn("forget", fmt.Sprintf("the setup still has the node %s%s", i.Key, effect))
		} else if !i.IsNode {
			hosts[i.Host] = true
		}
	}
	if len(hosts) == 0 || !mayHaveSteps(r.loaded.Setup) {
		return
	}
	cfg := Config{Request: r.req, Environment: r.env, Loaded: r.loaded}
	cfg.Args = r.args.variables
	cfg.Stderr = nil
	cfg.Events = nil
	set, err := cfg.planHosts(ctx, false)
	if err != nil {
		r.env.Events.Warn("forget", "if the configuration still has the host, the next apply treats it as new; that could not be checked: "+err.Error())
		return
	}
	for _, h := range set.WithSteps() {
		if hosts[h.Address] {
			r.env.Events.Warn("forget", fmt.Sprintf("a circuit still has the host %s (%s)%s", h.Name, h.Address, effect))
		}
	}
}

// checkEmptySetup refuses a setup without nodes and circuits, unless that removes the last steps of a state.
func checkEmptySetup(ctx context.Context, r *run) error {
	if !r.loaded.Setup.IsEmpty || !r.req.Verb.NeedsNodes || r.req.Verb.Name == "destroy" {
		return nil
	}
	body, err := r.session.ReadableState(ctx)
	if err != nil {
		return err
	}
	switch nodes, err := state.Nodes(body); {
	case err != nil:
		return err
	case len(nodes) > 0:
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("to remove all nodes from the state", tfhosts.Cmd("destroy")), errors.New("the setup has no nodes and no circuits, but the state has nodes"))
	case body == nil:
		return tfhosts.WithExit(tfhosts.ExitUsage, `add "nodes" or "circuits" to the setup file`, errors.New("the setup has no nodes and no circuits"))
	}
	return nil
}

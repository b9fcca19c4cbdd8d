package remote

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Node is a node of the setup, which may be the jump host of other hosts.
type Node struct {
	// Target has NewMachine set if the graph has created the machine, and its key is not pinned yet.
	Target Target
	// Err is the reason why the node has no Target.
	Err error
}

// Nodes returns the nodes of a setup by name. Reading a node from a flake is slow, so it may leave out all nodes except
// the one named need. If need is "*", it leaves out none. It must be safe for concurrent use.
type Nodes func(ctx context.Context, need string) (map[string]Node, error)

// Leg is one login on the way to a host.
type Leg struct {
	Target   Target
	Settings Settings
	// ConfigFile is the OpenSSH configuration of the settings, as in Config.
	ConfigFile string
	// SpareKeys are key files to offer in addition to the keys of the settings.
	SpareKeys []string
}

// Legs returns the logins that Dial makes for t, from the first jump host to t itself. It does not connect. The errors are
// those of Resolve and of Node.Err.
func (p *Pool) Legs(ctx context.Context, t Target) ([]Leg, error) {
	s, err := p.Resolve(ctx, t)
	if err != nil {
		return nil, err
	}
	var legs []Leg
	for r := (&route{target: t, settings: s}); r != nil; {
		legs = append(legs, Leg{Target: r.target, Settings: r.settings, ConfigFile: cmp.Or(r.resolvedBy, p).cfg.ConfigFile, SpareKeys: r.spareKeys})
		if r, err = p.jumpRoute(ctx, *r); err != nil {
			return nil, err
		}
	}
	slices.Reverse(legs)
	return legs, nil
}

// jumpRoute returns the route to the last jump host of r, or nil if r has none.
func (p *Pool) jumpRoute(ctx context.Context, r route) (*route, error) {
	hops := r.settings.Jumps
	if len(hops) == 0 {
		return nil, nil
	}
	last := hops[len(hops)-1]
	next, err := cmp.Or(r.hopsResolvedBy, p).resolveHop(ctx, last, hops[:len(hops)-1])
	if err != nil {
		return nil, fmt.Errorf("through the jump host %q: %w", last.Host, err)
	}
	next.jump = true
	next.behind = append(slices.Clone(r.behind), r.settings.login())
	if slices.Contains(next.behind, next.settings.login()) {
		reason := fmt.Sprintf("%q is a jump host for itself; give it its own ssh_opts, or exclude it from its Host block", last.Host)
		return nil, &OptionError{Name: "ProxyJump", Where: whereConfig, Reason: reason}
	}
	next.target.Name = r.target.label() + " via " + last.Host
	next.target.Tentative = r.target.Tentative
	isFirstLogin := r.target.NewMachine || r.jump && r.target.RetryRefused
	next.target.RetryRefused = isFirstLogin // the jump host may be new, too
	next.target.NewMachine = isFirstLogin && next.target.NewMachine
	if !next.settings.configuredKeys {
		next.spareKeys = slices.Concat(next.spareKeys, []string{r.target.KeyFile}, r.spareKeys)
	}
	next.spareKeys = slices.Compact(slices.DeleteFunc(next.spareKeys, func(file string) bool { return file == "" }))
	return &next, nil
}

// resolveHop returns the login to a jump host, which is reached through the hops before it. If it is a node, the node
// has the settings that the hop does not name.
func (p *Pool) resolveHop(ctx context.Context, hop Hop, before []Hop) (route, error) {
	t := Target{Host: hop.Host, User: hop.User}
	if hop.Port != 0 {
		t.Options = append(t.Options, "Port="+strconv.Itoa(hop.Port))
	}
	if len(before) > 0 {
		t.Options = append(t.Options, "ProxyJump="+joinHops(before))
	}
	s, err := p.resolve(ctx, t)
	if err != nil {
		return route{}, err
	}
	r := route{target: t, settings: s, resolvedBy: p, hopsResolvedBy: p}
	owner := cmp.Or(p.cfg.NodePool, p)
	node, err := owner.nodeOf(ctx, hop, r)
	if err != nil || node == nil {
		return r, err
	}
	if isAlias := !hop.hasNameOf(*node) && !hop.hasHostOf(*node) && !strings.EqualFold(hop.Host, s.HostName); isAlias {
		r.target.HostKey = node.HostKey // the OpenSSH configuration has the login of an alias
		return r, nil
	}
	r.target = Target{
		Node: node.Node, Host: node.Host, User: cmp.Or(hop.User, node.User), HostKey: node.HostKey, NewMachine: node.NewMachine,
		Options: slices.Concat(t.Options, node.Options), // the first option of a name counts
	}
	if r.target.User == node.User {
		r.target.KeyFile = node.KeyFile
	} else {
		r.spareKeys = []string{node.KeyFile}
	}
	r.resolvedBy = owner
	if len(before) == 0 {
		r.hopsResolvedBy = owner
	}
	r.settings, err = owner.resolve(ctx, r.target)
	r.settings.Jumps = hopsBefore(r.target, r.settings, true)
	return r, err
}

// hasNameOf reports whether a hop names a node. If the name is also its address, a port may lead to another machine.
func (h Hop) hasNameOf(node Target) bool {
	return h.Host == node.Node && (h.Port == 0 || !h.hasHostOf(node))
}

func (h Hop) hasHostOf(node Target) bool { return strings.EqualFold(h.Host, unbracket(node.Host)) }

// hopsBefore returns the jump hosts of a node up to the node itself, so that all nodes can share one ProxyJump. A hop with
// another user stays unless anyUser is set, because the node's user may be allowed to log in only from there.
func hopsBefore(node Target, s Settings, anyUser bool) []Hop {
	for i, hop := range s.Jumps {
		isSelf := hop.hasNameOf(node) || hop.hasHostOf(node) && cmp.Or(hop.Port, 22) == s.Port
		if isSelf && (anyUser || hop.User == "" || hop.User == s.User) {
			return s.Jumps[:i]
		}
		if isSelf {
			return s.Jumps[:i+1]
		}
	}
	return s.Jumps
}

// withoutOwnHop applies hopsBefore to the ssh_opts of a node. "ssh -G" would refuse them as a loop.
func withoutOwnHop(node Target, options []option) ([]option, error) {
	s, err := settingsOf(options)
	s.User = node.User
	hops := hopsBefore(node, s, false)
	if err != nil || len(hops) == len(s.Jumps) {
		return options, err
	}
	shorter, err := parseOption("ProxyJump=" + cmp.Or(joinHops(hops), "none"))
	options = slices.DeleteFunc(options, func(o option) bool { return o.key == shorter.key })
	return slices.Insert(options, 0, shorter), err
}

// nodeOf returns the node with the name or the address of a hop, or nil. r is the hop as ssh would resolve it.
func (p *Pool) nodeOf(ctx context.Context, hop Hop, r route) (*Target, error) {
	if p.cfg.Nodes == nil {
		return nil, nil
	}
	nodes, err := p.readNodes(ctx, hop.Host)
	if err != nil {
		return nil, err
	}
	if node, ok := nodes[hop.Host]; ok {
		if node.Err != nil {
			return nil, unreachable{node.Err}
		}
		if hop.hasNameOf(node.Target) {
			return &node.Target, nil
		}
	}
	if node, err := p.nodeAt(ctx, nodes, hop, r.settings); node != nil || err != nil {
		return node, err
	}
	// Without this exception, --on would evaluate every node of a fleet whose jump host is not a node.
	if known, err := p.knownKeys(r); err != nil || known.isVerified() {
		return nil, err
	}
	if nodes, err = p.readNodes(ctx, "*"); err != nil {
		return nil, err
	}
	return p.nodeAt(ctx, nodes, hop, r.settings)
}

// readNodes calls Config.Nodes once for each need. The time limits of the login wait for it.
func (p *Pool) readNodes(ctx context.Context, need string) (map[string]Node, error) {
	p.mu.Lock()
	nodes := p.nodes[need]
	if nodes == nil {
		nodes = startShared(p, func(ctx context.Context) (map[string]Node, error) { return p.cfg.Nodes(ctx, need) })
		p.nodes[need] = nodes
	}
	p.mu.Unlock()
	select {
	case <-nodes.done:
	default:
		defer hold(ctx)()
	}
	return nodes.wait(ctx)
}

// nodeAt returns the node at the address and port of a hop with the settings s, or nil. Private networks can use the same
// addresses, so the route decides between several nodes.
func (p *Pool) nodeAt(ctx context.Context, nodes map[string]Node, hop Hop, s Settings) (*Target, error) {
	var found []string
	for _, name := range tfhosts.SortedNames(nodes) {
		node := nodes[name].Target
		hasHostName := slices.ContainsFunc(node.Options, func(o string) bool { return strings.HasPrefix(strings.ToLower(o), "hostname") })
		if !hasHostName && !hop.hasHostOf(node) && !strings.EqualFold(s.HostName, unbracket(node.Host)) {
			continue // resolving it would start ssh
		}
		own, err := p.Resolve(ctx, node)
		if err != nil {
			return nil, err
		}
		if own.Port != s.Port || own.HostName != s.HostName && !hop.hasHostOf(node) {
			continue
		}
		if slices.Equal(hopsBefore(node, own, true), s.Jumps) && own.ProxyCommand == s.ProxyCommand {
			return &node, nil
		}
		found = append(found, name)
	}
	switch len(found) {
	case 0:
		return nil, nil
	case 1:
		return new(nodes[found[0]].Target), nil
	}
	return nil, &OptionError{Name: "ProxyJump", Where: whereOptions, Reason: fmt.Sprintf("the nodes %q have this address; use the name of one of them", found)}
}

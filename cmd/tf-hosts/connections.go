package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/bootstrap/workspace"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// connections are those of a verb: to the nodes, and for the host steps. close must be called.
type connections struct {
	pool  *remote.Pool
	hosts bootstrap.Hosts
	steps *provider.Hosts
	// temporary is a directory to remove, or "".
	temporary string
}

func (c *connections) close() error {
	return errors.Join(c.steps.Close(), c.pool.Close(), os.RemoveAll(c.temporary))
}

// newConnections is for a verb that changes hosts. The keys of new hosts are added to the known_hosts of workDir.
func (p *program) newConnections(s *tfhosts.Setup, workDir string, origin tfhosts.Origin) *connections {
	known := workdir.KnownHosts(workDir)
	pool := remote.NewPool(remote.Config{KnownHosts: known, Events: p.log.Event, Person: p.person})
	var all []tfhosts.Node
	for _, name := range tfhosts.SortedNames(s.Nodes) {
		all = append(all, s.Nodes[name].Node)
	}
	return &connections{
		pool: pool,
		hosts: bootstrap.NewHosts(bootstrap.HostsConfig{
			Dir: s.Dir, RootModule: s.RootModule, Scope: p.scope(), Pool: pool, Events: p.log.Event, Fault: p.fault, Nix: p.nixClient(s.Runner.NixOptions).WithSetup(s).WithRoots(workdir.Roots(workDir)),
		}),
		steps: provider.NewHosts(provider.HostsConfig{
			KnownHosts: known, Events: p.log.Event, Person: p.person, Fault: p.fault, Origin: origin, Node: nodes.Of(s).ForSteps(pool), Machines: s.Machines, Dir: workspace.CircuitDir(s),
			Nodes: all,
		}),
	}
}

// newReadOnlyConnections is for a verb that changes nothing. It uses a copy of the known_hosts,
// and reports only the warnings of connections. events receives those of Nix, and may be nil.
func (p *program) newReadOnlyConnections(s *tfhosts.Setup, events func(tfhosts.Event)) (*connections, error) {
	workDir, err := workDirOf(p.env, s)
	if err != nil {
		return nil, err
	}
	temporary, err := os.MkdirTemp("", "tf-hosts-look-")
	if err != nil {
		return nil, fmt.Errorf("creating a temporary directory: %w", err)
	}
	known := filepath.Join(temporary, "known_hosts")
	if text, err := os.ReadFile(workdir.KnownHosts(workDir)); err == nil {
		if err := os.WriteFile(known, text, 0o600); err != nil {
			return nil, errors.Join(fmt.Errorf("copying known_hosts: %w", err), os.RemoveAll(temporary))
		}
	}
	warnings := func(e tfhosts.Event) {
		if e.Kind == tfhosts.EventWarning {
			p.log.Event(e)
		}
	}
	pool := remote.NewPool(remote.Config{KnownHosts: known, Events: warnings, Person: p.person})
	return &connections{
		pool: pool, temporary: temporary,
		hosts: bootstrap.NewHosts(bootstrap.HostsConfig{Dir: s.Dir, RootModule: s.RootModule, Scope: p.scope(), Pool: pool, Nix: p.nixClient(s.Runner.NixOptions).WithSetup(s), Events: events}),
		steps: provider.NewHosts(provider.HostsConfig{
			KnownHosts: known, Events: warnings, Person: p.person, Node: nodes.Of(s).ForSteps(pool), Machines: s.Machines, Dir: workspace.CircuitDir(s),
		}),
	}, nil
}

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// connections are those of a verb: to the nodes, and for the host steps. close must be called.
type connections struct {
	pool   *remote.Pool
	driver bootstrap.Driver
	steps  *provider.Runtime
	// onHistory gets the history of each host of steps that the verb has read.
	onHistory func(host string, entries []tfhosts.HistoryEntry)
}

func (c *connections) close() error {
	for address, entries := range c.steps.History.All() {
		c.onHistory(address, entries)
	}
	return errors.Join(c.steps.Close(), c.pool.Close())
}

// newConnections is for a verb that changes hosts.
func (p *program) newConnections(s *tfhosts.Setup, workDir string, origin tfhosts.Origin) *connections {
	known := workdir.KnownHosts(workDir)
	pool := remote.NewPool(remote.Config{KnownHosts: known, Events: p.log.Event, Person: p.person, Logins: p.logins, Nodes: p.jumpHosts(s)})
	run := runner.NewRunID() // with the same one, its steps and its deploys do not wait for each other
	flags := p.hintFlags()
	flags.NoSetup = s.Path == ""
	var all []tfhosts.Node
	for _, name := range tfhosts.SortedNames(s.Nodes) {
		all = append(all, s.Nodes[name].Node)
	}
	return &connections{
		pool: pool, onHistory: p.warnOfNewerVersion,
		driver: bootstrap.NewDriver(bootstrap.DriverConfig{
			FollowsLog: p.verbose,
			Dir:        s.Dir, RootModule: s.RootModule, HintFlags: flags, Pool: pool, RunID: run, Events: p.log.Event, Fault: p.fault,
			Nix: p.nixClient(s.Runner.NixOptions).WithSetup(s).WithRoots(workdir.Roots(workDir)), Terminal: p.lend, OnHistory: p.warnOfNewerVersion,
		}),
		steps: provider.NewRuntime(provider.RuntimeConfig{
			KnownHosts: known, WorkDir: workDir, Events: p.log.Event, Person: p.person, Logins: p.logins, Fault: p.fault, Origin: origin, OriginRun: p.runID, Node: nodes.Of(s).ForSteps(pool), NodePool: pool, Machines: s.Machines, Dir: tofudir.CircuitDir(s),
			Nodes: all, RunID: run, ConfirmAfter: time.Duration(s.Runner.Limits.Guard) * time.Second,
		}),
	}
}

// newReadOnlyConnections is for a verb that keeps no systems in the working directory.
// It reports only the warnings, waits and new host keys of connections. events receives those of Nix, and may be nil.
func (p *program) newReadOnlyConnections(s *tfhosts.Setup, events func(tfhosts.Event)) (*connections, error) {
	workDir, err := workDirOf(p.env, s)
	if err != nil {
		return nil, err
	}
	known := workdir.KnownHosts(workDir)
	warnings := func(e tfhosts.Event) {
		if e.Kind == tfhosts.EventWarning || e.Kind == tfhosts.EventWait || e.Op == "connect.hostkey" {
			p.log.Event(e)
		}
	}
	pool := remote.NewPool(remote.Config{KnownHosts: known, Events: warnings, Person: p.person, Logins: p.logins, Nodes: p.jumpHosts(s)})
	return &connections{
		pool: pool, onHistory: p.warnOfNewerVersion,
		driver: bootstrap.NewDriver(bootstrap.DriverConfig{
			FollowsLog: p.verbose,
			Dir:        s.Dir, RootModule: s.RootModule, HintFlags: p.hintFlags(), Pool: pool, Events: events,
			Nix: p.nixClient(s.Runner.NixOptions).WithSetup(s), Terminal: p.lend, OnHistory: p.warnOfNewerVersion,
		}),
		steps: provider.NewRuntime(provider.RuntimeConfig{
			KnownHosts: known, WorkDir: workDir, Events: warnings, Person: p.person, Logins: p.logins, Node: nodes.Of(s).ForSteps(pool), NodePool: pool, Machines: s.Machines, Dir: tofudir.CircuitDir(s),
		}),
	}, nil
}

// lookConfig returns the configuration for a verb that deploys nothing, but may run OpenTofu to find the hosts of circuits.
func (p *program) lookConfig(s *tfhosts.Setup, conns *connections, variables []string) (bootstrap.Config, error) {
	cfg, err := p.baseConfig(s)
	cfg.Args, cfg.Driver, cfg.Steps = variables, conns.driver, conns.steps
	return cfg, err
}

// setupForState returns a function that reads the setup again, with what a connection to the state server needs.
func (p *program) setupForState(ctx context.Context) func() (*tfhosts.Setup, error) {
	return func() (*tfhosts.Setup, error) { return p.loadSetup(ctx, setup.Need{On: []string{"*"}}) }
}

// login is how to log in to a node or to a host of a circuit.
type login struct {
	name   string
	pool   *remote.Pool
	target remote.Target
	err    error // why there is no target
	// ifOff returns the notice with which a command skips the host if it is off. It is nil if the host has to answer.
	ifOff func(reason error) tfhosts.Event
}

// withLogins calls do with the logins of the selected nodes and hosts of circuits, which are those of an apply.
func (p *program) withLogins(ctx context.Context, on, variables []string, do func(s *tfhosts.Setup, logins []login) error) (err error) {
	s, err := p.loadWithoutSecrets(ctx, setup.Need{On: on})
	if err == nil && s.HasUnread() && !bootstrap.SelectsOnlyNodes(s, on) { // a circuit can have another name for a node
		s, err = p.loadWithoutSecrets(ctx, setup.Need{On: []string{"*"}})
	}
	if err != nil {
		return err
	}
	workDir, err := workDirOf(p.env, s)
	if err != nil {
		return err
	}
	conns := p.newConnections(s, workDir, tfhosts.Origin{})
	defer func() { err = errors.Join(err, conns.close()) }()
	cfg := bootstrap.Config{Loaded: bootstrap.Loaded{Setup: s}}
	if !bootstrap.SelectsOnlyNodes(s, on) {
		if cfg, err = p.lookConfig(s, conns, variables); err != nil {
			return err
		}
	}
	hosts, err := bootstrap.SelectHosts(ctx, cfg, on, p.setupForState(ctx))
	if err != nil {
		return err
	}
	set, logins := nodes.Of(s), make([]login, len(hosts))
	for i, h := range hosts {
		l := login{name: h.Name, pool: conns.pool}
		switch {
		case h.IsNode:
			if l.target, l.err = set[h.Name].Target(); s.MayBeOff(h.Name, on) {
				l.ifOff = func(reason error) tfhosts.Event { return gather.Skipping(s, h.Name, reason.Error()) }
			}
		case len(h.Logins()) == 0:
			l.err = tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("", tfhosts.Cmd("apply")), fmt.Errorf("the login of %q is only known after an apply", h.Name))
		default:
			l.pool, l.target = conns.steps.Conns.Reach(h.Logins())
			l.target.Name = h.Name
		}
		logins[i] = l
	}
	return do(s, logins)
}

package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Host is a node or a host of a circuit, for the verbs that only log in or look.
type Host struct {
	Name   string
	IsNode bool
	// Logins are the ssh blocks of its steps in the configuration, as in the JSON of a plan. Those that are only known after
	// an apply are left out.
	Logins []any

	inCircuits circuitHost
}

// LoadSetup reads the setup with the secrets that a connection to the state server needs.
type LoadSetup func() (*tfhosts.Setup, error)

// SelectsOnlyNodes reports whether a selection certainly has no other hosts than nodes. It needs no OpenTofu then.
func SelectsOnlyNodes(s *tfhosts.Setup, patterns []string) bool {
	isOther := func(word string) bool { _, isNode := s.Nodes[word]; return !isNode }
	return !slices.ContainsFunc(tfhosts.Selectors(patterns), isOther) || !mayHaveSteps(s)
}

// namesSteps may match too much, which only costs time.
var namesSteps = regexp.MustCompile(`\b(circuit|module)"?[\s:{]+"|conn3x_`)

func mayHaveSteps(s *tfhosts.Setup) bool {
	if len(s.Circuits) == 0 {
		return false
	}
	sources, err := circuit.ReadAny(s.Circuits...) // the plan reports the error
	return err != nil || slices.ContainsFunc(sources, func(s circuit.Source) bool { return namesSteps.Match(s.Text) })
}

// SelectHosts returns the selected nodes and hosts of circuits. It takes no lock and evaluates no system.
func SelectHosts(ctx context.Context, cfg Config, patterns []string, forState LoadSetup) ([]Host, error) {
	if SelectsOnlyNodes(cfg.Setup, patterns) {
		return (&hostSet{}).pick(cfg.Setup, patterns)
	}
	return cfg.findHosts(ctx, patterns, forState)
}

// findHosts returns the selected hosts, or all if patterns is nil, and passes the logins of the configuration to c.Steps. You need your
// hosts most when something is broken, so it reads the state only if the selection depends on it.
func (c Config) findHosts(ctx context.Context, patterns []string, forState LoadSetup) ([]Host, error) {
	quiet := c
	quiet.Stderr = io.Discard
	set, err := quiet.planHosts(ctx, false)
	if err == nil {
		hosts, err := set.pick(c.Setup, patterns)
		mustBeKnown := hosts
		if err != nil || strings.ContainsAny(strings.Join(patterns, ""), "*?[") { // an address that is not known yet may match
			mustBeKnown, _ = set.pick(c.Setup, nil)
		}
		if !slices.ContainsFunc(mustBeKnown, func(h Host) bool { return !h.IsNode && len(h.Logins) == 0 }) {
			return hosts, err
		}
	}
	if _, inPlan := errors.AsType[*tofu.ExitError](err); err == nil || inPlan && ctx.Err() == nil {
		withState := c
		if withState.Setup, err = forState(); err == nil {
			var complete *hostSet
			complete, err = withState.planHosts(ctx, true)
			set = cmp.Or(complete, set)
		}
	}
	switch {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case set == nil && len(c.Setup.Nodes) > 0:
		return nil, fmt.Errorf("looking for the hosts of the circuits (to avoid that, select only nodes, by their names): %w", err)
	case set == nil:
		return nil, fmt.Errorf("looking for the hosts of the circuits: %w", err)
	case err != nil:
		c.Events.Warn("steps", "cannot find the logins that depend on resources: "+err.Error())
	}
	return set.pick(c.Setup, patterns)
}

// planHosts lists the hosts in a run of its own. It leaves out the steps that only the state has.
func (c Config) planHosts(ctx context.Context, withState bool) (_ *hostSet, err error) {
	// The run saves the logins again, and without the state it may not find all of them.
	if err := c.Steps.LoadLogins(workdir.StepLogins(workdir.Path(c.StateDir, c.Setup.Backend.Address)), ""); err != nil {
		return nil, err
	}
	c.Verb, _ = tfhosts.LookupVerb("plan")
	c.Executable = []string{"false"} // nothing is deployed
	if c.Args, err = WithEnvArgs(c.Verb, c.Args, c.Environ, c.Setup.RootModule); err != nil {
		return nil, err
	}
	c.Args = onlyVariables(c.Args)
	s, err := prepare(ctx, &c)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	if withState {
		s.state, err = state.Open(ctx, s.dir, s.stateConfig())
	} else {
		s.state, err = state.OpenLocal(s.dir, s.stateConfig())
	}
	if err != nil {
		return nil, err
	}
	s.args.flags = []string{"-refresh=false"} // so that nobody connects ahead
	if err := s.connectTofu(ctx); err != nil {
		return nil, err
	}
	set, err := s.listHosts(ctx, nil)
	if err != nil {
		return nil, err
	}
	set.planned.Others = slices.DeleteFunc(set.planned.Others, func(c tofu.Change) bool { return c.After == nil })
	return s.hostsOf(set.planned), nil
}

// onlyVariables returns the flags -var and -var-file. Other flags of TF_CLI_ARGS_plan are for real plans.
func onlyVariables(args []string) (variables []string) {
	for _, a := range SplitArguments(args) {
		if a.Flag == "var" || a.Flag == "var-file" {
			variables = append(variables, a.String())
		}
	}
	return variables
}

// pick returns the selected nodes and hosts of the set, or all if patterns is nil.
func (set *hostSet) pick(setup *tfhosts.Setup, patterns []string) (hosts []Host, err error) {
	all, noun := set.withNodes(setup)
	names := tfhosts.SortedNames(all)
	if patterns != nil {
		if names, err = all.Select(noun, patterns); err != nil {
			return nil, err
		}
	}
	for _, name := range names {
		_, isNode := setup.Nodes[name]
		h := Host{Name: name, IsNode: isNode, inCircuits: *cmp.Or(set.hosts[name], &circuitHost{})}
		for _, p := range h.inCircuits.parts {
			for _, c := range p.instances {
				if c.After["ssh"] != nil && c.Unknown["ssh"] != true {
					h.Logins = append(h.Logins, c.After["ssh"])
				}
			}
		}
		hosts = append(hosts, h)
	}
	return hosts, nil
}

// LimitStatus limits the steps that Status checks to those on some hosts, and returns the names of their nodes.
func (c *Config) LimitStatus(hosts []Host) (nodes []string) {
	selected := map[string]bool{}
	for _, h := range hosts {
		if selected[h.inCircuits.machine] = true; h.IsNode {
			nodes = append(nodes, h.Name)
		}
		for _, p := range h.inCircuits.parts {
			for _, step := range p.instances { // the state may have another address for the host
				selected[step.Address] = true
			}
		}
	}
	c.Steps.OnlyCheck(func(address, machine, node string) bool {
		return address != "" && selected[address] || selected[machine] || slices.Contains(nodes, node)
	})
	return nodes
}

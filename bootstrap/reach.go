package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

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
	sources, err := language.ReadAny(s.Circuits...) // the plan reports the error
	return err != nil || slices.ContainsFunc(sources, func(s language.Source) bool { return namesSteps.Match(s.Text) })
}

// SelectHosts returns the selected nodes and hosts of circuits. It takes no lock and evaluates no system.
func SelectHosts(ctx context.Context, cfg Config, patterns []string, forState LoadSetup) ([]*fleet.Host, error) {
	if SelectsOnlyNodes(cfg.Setup, patterns) {
		return pick(fleet.Of(cfg.Setup, nil, nil), patterns)
	}
	return cfg.findHosts(ctx, patterns, forState)
}

// findHosts returns the selected hosts, or all if patterns is nil, and passes the logins of the configuration to c.Steps. You need your
// hosts most when something is broken, so it reads the state only if the selection depends on it.
func (c Config) findHosts(ctx context.Context, patterns []string, forState LoadSetup) ([]*fleet.Host, error) {
	quiet := c
	quiet.Stderr = io.Discard
	set, err := quiet.planHosts(ctx, false)
	if err == nil {
		hosts, err := pick(set, patterns)
		mustBeKnown := hosts
		if err != nil || strings.ContainsAny(strings.Join(patterns, ""), "*?[") { // an address that is not known yet may match
			mustBeKnown, _ = pick(set, nil)
		}
		if !slices.ContainsFunc(mustBeKnown, func(h *fleet.Host) bool { return !h.IsNode && len(h.Logins()) == 0 }) {
			return hosts, err
		}
	}
	if _, inPlan := errors.AsType[*tofu.ExitError](err); err == nil || inPlan && ctx.Err() == nil {
		withState := c
		if withState.Setup, err = forState(); err == nil {
			var complete fleet.Hosts
			if complete, err = withState.planHosts(ctx, true); complete != nil {
				set = complete
			}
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
	return pick(set, patterns)
}

// planHosts lists the hosts in a run of its own. It leaves out the steps that only the state has.
func (c Config) planHosts(ctx context.Context, withState bool) (_ fleet.Hosts, err error) {
	// The run saves the logins again, and without the state it may not find all of them.
	if err := c.Steps.Logins.Load(workdir.StepLogins(workdir.Path(c.StateDir, c.Setup.Backend.Address)), ""); err != nil {
		return nil, err
	}
	c.Verb, _ = tfhosts.LookupVerb("plan")
	c.Executable = []string{"false"} // nothing is deployed
	if c.Args, err = WithEnvArgs(c.Verb, c.Args, c.Environ, c.Setup.RootModule); err != nil {
		return nil, err
	}
	c.Args = append(onlyVariables(c.Args), "-refresh=false") // so that nobody connects ahead
	r, err := open(ctx, c)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.close()) }()
	if err := r.openState(ctx, !withState); err != nil {
		return nil, err
	}
	if err := r.session.Connect(ctx); err != nil {
		return nil, err
	}
	listed, err := r.session.List(ctx, r.args.scope)
	if err != nil {
		return nil, err
	}
	configured := slices.DeleteFunc(listed.Plan.Others, func(c tofu.Change) bool { return c.After == nil })
	return fleet.Of(r.loaded.Setup, configured, r.loaded.Steps.NodeOf), nil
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

// pick returns the selected hosts, or all if patterns is nil.
func pick(all fleet.Hosts, patterns []string) (hosts []*fleet.Host, err error) {
	names := tfhosts.SortedNames(all)
	if patterns != nil {
		if names, err = all.Select(patterns); err != nil {
			return nil, err
		}
	}
	for _, name := range names {
		hosts = append(hosts, all[name])
	}
	return hosts, nil
}

// LimitStatus limits the steps that Status checks to those on some hosts, and returns the names of their nodes.
func (c *Config) LimitStatus(hosts []*fleet.Host) (nodes []string) {
	selected := map[string]bool{}
	for _, h := range hosts {
		selected[h.Endpoint] = true
		if h.IsNode {
			nodes = append(nodes, h.Name)
		}
		for _, step := range h.Steps { // the state may have another address for the host
			selected[step.Address] = true
		}
	}
	c.Steps.Status.OnlyCheck(func(address, machine, node string) bool {
		return address != "" && selected[address] || selected[machine] || slices.Contains(nodes, node)
	})
	return nodes
}

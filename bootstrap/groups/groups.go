// Package groups runs a verb on every group of a setup. Each group has its own graph and
// its own state.
package groups

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/survey"
	"fediversity.eu/tf-hosts/internal/lines"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// group is the run of a verb on one group.
type group struct {
	name  string
	setup *tfhosts.Setup
	args  []string

	started  bool
	stdout   bytes.Buffer
	verdicts map[string]tfhosts.Verdict
	err      error
}

// Run runs a verb on every group, or on those in names, with run, which is bootstrap.Run or a
// similar function. The groups run in parallel and share one limit for running deploys, and every
// line of their output begins with "[GROUP] ".
//
// The group of the node that serves the states comes first in a bootstrap, and last in a destroy.
func Run(ctx context.Context, cfg bootstrap.Config, names []string, run func(context.Context, bootstrap.Config) error) error {
	if err := cfg.Check(); err != nil {
		return err
	}
	cfg.Stdout = cmp.Or(cfg.Stdout, io.Discard)
	// Several groups print at the same time.
	cfg.Stderr = lines.Prefix(cmp.Or(cfg.Stderr, io.Discard), "")
	groups, err := choose(&cfg, names)
	if err != nil {
		return err
	}
	if err := cfg.ReadDeployment(ctx); err != nil {
		return err
	}
	if err := claim(ctx, &cfg, groups); err != nil {
		return err
	}
	single := len(names) == 1 // its output and questions are the same as without "all"
	if cfg.Verb.Name == "destroy" && !single {
		if err := confirmDestroy(&cfg, groups); err != nil {
			return err
		}
	}
	cfg.Ask = oneAtATime(cfg.Ask)
	cfg.AskIfNeeded = oneAtATime(cfg.AskIfNeeded)
	cfg.DeploySlots = make(chan struct{}, parallelism(&cfg))
	cfg.CopySlots = make(chan struct{}, parallelism(&cfg))
	cfg.Failures = &schedule.Failures{}
	for _, batch := range inOrder(ctx, &cfg, groups) {
		var running sync.WaitGroup
		for _, g := range batch {
			own := cfg
			if !single {
				own.Stdout = &g.stdout
			}
			running.Go(func() { g.run(ctx, own, run) })
		}
		running.Wait()
		if failed := firstFailed(&cfg, batch); failed != nil {
			for _, g := range groups {
				if !g.started {
					g.err = tfhosts.WithExit(tfhosts.ExitCodeOf(failed.err), "", fmt.Errorf("not started, because the group %q failed", failed.name))
				}
			}
			break
		}
	}
	var errs []error
	for _, g := range groups {
		errs = append(errs, inGroup(g.name, g.err))
	}
	if !single {
		errs = append(errs, printResults(&cfg, groups))
	}
	return errors.Join(append(errs, printVerdicts(&cfg, groups))...)
}

func (g *group) run(ctx context.Context, cfg bootstrap.Config, run func(context.Context, bootstrap.Config) error) {
	g.started = true
	events := cfg.Events
	ask := cfg.Ask
	stderr := lines.Prefix(cfg.Stderr, "["+g.name+"] ")
	cfg.Setup = g.setup
	cfg.Args = g.args
	cfg.Stderr = stderr
	cfg.Origin.Group = g.name
	cfg.Environ = slices.Clip(cfg.Environ) // so that groups do not append to the same array
	cfg.SelfBackend = g.setup.Self != nil && g.setup.InGraph(g.setup.Self.Node)
	cfg.Bootstrap = cfg.Bootstrap && cfg.SelfBackend
	cfg.Verdicts = func(all map[string]tfhosts.Verdict) { g.verdicts = all }
	cfg.Events = func(e tfhosts.Event) {
		e.Group = cmp.Or(e.Group, g.name)
		events.Send(e)
	}
	if cfg.Driver != nil {
		cfg.Driver = cfg.Driver.With(cfg.Events)
	}
	if ask != nil {
		cfg.Ask = func(question string) (bool, error) { return ask("[" + g.name + "] " + question) }
	}
	g.err = errors.Join(run(ctx, cfg), stderr.Flush())
}

// choose returns the groups to run, with their setups and arguments.
func choose(cfg *bootstrap.Config, names []string) ([]*group, error) {
	if len(cfg.Setup.Circuits) > 0 {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, `move them to a separate setup file, or run the command without "all"`,
			errors.New("circuits and a root module do not belong to a group"))
	}
	known, err := setup.Groups(cfg.Setup)
	if err != nil {
		return nil, err
	}
	chosen := known
	if len(names) > 0 {
		chosen = tfhosts.Sorted(names)
	}
	for _, name := range chosen {
		if !slices.Contains(known, name) {
			return nil, tfhosts.WithExit(tfhosts.ExitUsage, "the groups are: "+strings.Join(known, ", "), fmt.Errorf("unknown group %q", name))
		}
	}
	if len(cfg.On) > 0 {
		nodes, err := tfhosts.Select(cfg.Setup.Nodes, cfg.On)
		if err != nil {
			return nil, err
		}
		wanted := chosen
		chosen = slices.DeleteFunc(slices.Clone(chosen), func(name string) bool {
			return !slices.ContainsFunc(nodes, func(node string) bool { return cfg.Setup.Nodes[node].Group == name })
		})
		if len(chosen) == 0 {
			return nil, tfhosts.WithExit(tfhosts.ExitUsage, "remove --group, or select nodes of that group",
				fmt.Errorf("--on selects no node of the group %s", strings.Join(wanted, ", ")))
		}
	}
	if err := checkBackendNode(cfg, chosen); err != nil {
		return nil, err
	}
	args := map[string][]string{chosen[0]: cfg.Args}
	if len(names) != 1 {
		if args, err = route(cfg, chosen); err != nil {
			return nil, err
		}
	}
	var groups []*group
	for _, name := range chosen {
		own, err := setup.ForGroup(cfg.Setup, name)
		if err != nil {
			return nil, err
		}
		if words, concerned := args[name]; concerned {
			groups = append(groups, &group{name: name, setup: own, args: words})
		}
	}
	return groups, nil
}

// checkBackendNode returns an error if a bootstrap or destroy needs the node that runs the state
// server, but the setup does not name it, or its group is not among the chosen ones.
func checkBackendNode(cfg *bootstrap.Config, chosen []string) error {
	self := cfg.Setup.Self
	switch {
	case self == nil && (cfg.Bootstrap || cfg.SelfBackend && cfg.Verb.Name == "destroy"):
		return tfhosts.WithExit(tfhosts.ExitUsage, "set self_backend in the setup file to the node that serves the states",
			errors.New("the setup does not name the node that runs the state server"))
	case cfg.Bootstrap && !slices.Contains(chosen, cfg.Setup.Nodes[self.Node].Group):
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("run its group first", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")).In(tfhosts.HintFlags{Group: cfg.Setup.Nodes[self.Node].Group}),
			fmt.Errorf("BOOTSTRAP=1 must include the group of %q, which runs the state server", self.Node))
	}
	return nil
}

// route returns the arguments for each group on which the verb must run. If an argument names a
// node, the verb runs only on the group of that node. Flags and verbs that concern a single state
// are refused: for them, the user must name a group.
func route(cfg *bootstrap.Config, chosen []string) (map[string][]string, error) {
	verb := cfg.Verb
	hint := tfhosts.Advise("name the group with", tfhosts.Flag("--group", "GROUP"))
	refuse := func(format string, args ...any) (map[string][]string, error) {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf(format, args...))
	}
	var flags, operands []string
	for _, a := range bootstrap.SplitArguments(cfg.Args) {
		switch {
		case a.Flag == "":
			operands = append(operands, a.Value)
		case a.OneState():
			return refuse("-%s cannot be used for several groups: each has its own state", a.Flag)
		default:
			flags = append(flags, a.String())
		}
	}
	args := map[string][]string{}
	if verb.Addresses == 0 || len(operands) == 0 {
		if len(operands) > 0 || verb.Name == "force-unlock" || verb.Name == "state-push" {
			return refuse("%s works on a single state, but each group has its own", strings.TrimSpace(verb.Command()+" "+strings.Join(operands, " ")))
		}
		for _, name := range chosen {
			args[name] = slices.Clip(flags)
		}
		return args, nil
	}
	for i, operand := range operands {
		if verb.Addresses > 0 && i >= verb.Addresses {
			break // the ID of an import
		}
		name := cfg.Setup.Nodes[tfhosts.NodeOf(operand)].Group
		switch {
		case name == "" && verb.Name == "state-mv" && len(operands) == 2: // one of the two names is not in the setup
			continue
		case name == "":
			return refuse("%q is not a node of the setup, so its group is unknown", operand)
		case !slices.Contains(chosen, name):
			return refuse("%q is in the group %q, which --group does not select", operand, name)
		case verb.Addresses < 0:
			if args[name] == nil {
				args[name] = slices.Clone(flags)
			}
			args[name] = append(args[name], operand)
		default:
			args[name] = append(slices.Clip(flags), operands...)
		}
	}
	switch {
	case len(args) == 0:
		return refuse("the setup has no node %s, so the group is unknown", strings.Join(operands, " or "))
	case verb.Addresses > 0 && len(args) > 1:
		return refuse("%s cannot work on two groups: each has its own state", verb.Name)
	}
	return args, nil
}

func claim(ctx context.Context, cfg *bootstrap.Config, groups []*group) error {
	addresses := map[string]string{}
	for _, g := range groups {
		addresses[g.name] = g.setup.Backend.Address
	}
	return cfg.ClaimGroups(ctx, addresses)
}

// confirmDestroy asks once before a destroy of several groups, and keeps the groups from asking. Otherwise, some would
// already be destroyed when the last one asks.
func confirmDestroy(cfg *bootstrap.Config, groups []*group) error {
	ask := cfg.Ask
	cfg.Ask = nil
	if ask == nil || bootstrap.IsFlagOn(cfg.Args, "auto-approve", false) {
		return nil
	}
	names := make([]string, len(groups))
	for i, g := range groups {
		names[i] = g.name
	}
	ok, err := ask(fmt.Sprintf("destroy the groups %s, as shown by tf-hosts all plan -destroy?", strings.Join(names, ", ")))
	if err == nil && !ok {
		err = approval.ErrDeclined
	}
	return err
}

// oneAtATime returns ask for groups that run in parallel. It may be nil.
func oneAtATime(ask func(string) (bool, error)) func(string) (bool, error) {
	if ask == nil {
		return nil
	}
	var mu sync.Mutex
	return func(question string) (bool, error) {
		mu.Lock()
		defer mu.Unlock()
		return ask(question)
	}
}

// inOrder returns the groups in batches. Those of a batch run at the same time.
func inOrder(ctx context.Context, cfg *bootstrap.Config, groups []*group) [][]*group {
	switch {
	case cfg.Verb.Name == "reboot": // one host goes down at a time
		return slices.Collect(slices.Chunk(slices.Concat(byLastRollout(ctx, cfg, groups)...), 1))
	case cfg.Verb.Name == "apply" && !cfg.Bootstrap:
		return byLastRollout(ctx, cfg, groups)
	case !cfg.Bootstrap && cfg.Verb.Name != "destroy":
		return [][]*group{groups}
	}
	var backend, others []*group
	for _, g := range groups {
		if g.setup.Self != nil && g.setup.InGraph(g.setup.Self.Node) {
			backend = append(backend, g)
		} else {
			others = append(others, g)
		}
	}
	if cfg.Bootstrap {
		return [][]*group{backend, others}
	}
	return [][]*group{others, backend}
}

// byLastRollout returns the groups with a node that was rolled back, then those with one that has failed, and then the others. Otherwise, the
// canaries of other groups would get a release before it is paused, or has failed again.
func byLastRollout(ctx context.Context, cfg *bootstrap.Config, groups []*group) [][]*group {
	if len(groups) == 1 || cfg.Driver == nil || !bootstrap.IsFlagOn(cfg.Args, "refresh", true) {
		return [][]*group{groups}
	}
	var selected []string
	for _, g := range groups {
		selected = append(selected, g.setup.Selected(cfg.On)...)
	}
	hosts := survey.New(cfg.Driver, nil)
	defer hosts.Stop()
	hosts.Begin(ctx, nodes.Of(cfg.Setup).Only(selected))
	const restored, failed, well = 0, 1, 2
	batches := make([][]*group, well+1)
	for _, g := range groups {
		rank := well
		for _, name := range g.setup.Selected(cfg.On) {
			wanted := decide.Wanted{Settings: cfg.Setup.Nodes[name].Runner}
			wanted.Settings.Reboot = cfg.Verb.Name == "reboot" // a failed reboot then counts
			switch d := decide.Host(wanted, decide.Stored{Unknown: true}, hosts.Facts(name), decide.Request{}); {
			case d.Rollback != nil && cfg.Verb.Name == "apply":
				rank = restored
			case d.GoesFirst != nil:
				rank = min(rank, failed)
			}
		}
		batches[rank] = append(batches[rank], g)
	}
	return batches
}

// firstFailed returns a group whose error stops the next batch, or nil. In an ordinary rollout, the shared count of failures decides about nodes.
func firstFailed(cfg *bootstrap.Config, batch []*group) *group {
	harmless := []int{tfhosts.ExitOK, tfhosts.ExitChanges}
	if !cfg.Bootstrap && cfg.Verb.Name != "destroy" {
		harmless = append(harmless, tfhosts.ExitNodesFailed)
	}
	for _, g := range batch {
		if !slices.Contains(harmless, tfhosts.ExitCodeOf(g.err)) {
			return g
		}
	}
	return nil
}

func parallelism(cfg *bootstrap.Config) int {
	n := cfg.Setup.Runner.AtOnce()
	for _, a := range bootstrap.SplitArguments(cfg.Args) {
		if given, err := strconv.Atoi(a.Value); err == nil && a.Flag == "parallelism" {
			n = given
		}
	}
	return n
}

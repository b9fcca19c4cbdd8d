package bootstrap

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/selection"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Check finds mistakes in the arguments and options before a run creates a file or opens a
// connection.
func (c *Config) Check() error {
	_, err := c.readArguments()
	return err
}

// readArguments returns the arguments of the verb, after all checks.
func (c *Config) readArguments() (*arguments, error) {
	if err := tofudir.CheckEnviron(c.Environ); err != nil {
		return nil, err
	}
	args, err := parseArguments(c.Verb, c.Args, c.CallerDir, c.Setup.Runner.AtOnce())
	if err != nil {
		return nil, err
	}
	if err := c.checkCount(args.operands); err != nil {
		return nil, err
	}
	if err := args.addresses(c.Verb, c.Setup); err != nil {
		return nil, err
	}
	if err := c.check(args); err != nil {
		return nil, err
	}
	args.waves, err = readWaves(c)
	return args, err
}

// readWaves returns the selectors of the waves for a plan, an apply or a reboot. It returns nil for other verbs, and with --no-waves. If the
// setup has circuits, only the schedule can check them.
func readWaves(c *Config) ([][]string, error) {
	if !slices.Contains([]string{"plan", "apply", "reboot"}, c.Verb.Name) || c.NoWaves {
		return nil, nil
	}
	var errs []error
	for i, patterns := range c.Setup.Runner.Waves {
		if _, err := tfhosts.Select(c.Setup.Nodes, patterns); err != nil && !c.Setup.HasUnread() && len(c.Setup.Circuits) == 0 {
			errs = append(errs, schedule.EmptyWave(i, err))
		}
	}
	return c.Setup.Runner.Waves, errors.Join(errs...)
}

// check refuses arguments and options that are wrong, or that cannot be combined.
func (c *Config) check(args *arguments) error {
	if c.Verb.Name == "apply" && c.Ask == nil && !IsFlagOn(c.Args, "auto-approve", true) {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("replace it with", tfhosts.Flag("--ask")), errors.New("-auto-approve=false has no effect: apply asks about every plan only with --ask"))
	}
	if err := c.checkOperands(args); err != nil {
		return err
	}
	if err := c.checkSavedPlan(args); err != nil {
		return err
	}
	if err := c.checkSelection(args); err != nil {
		return err
	}
	if err := errors.Join(c.checkSkip(args), c.checkRollout()); err != nil {
		return err
	}
	if err := c.checkInstall(args); err != nil {
		return err
	}
	return c.checkRedeploy()
}

// checkOperands refuses an argument of apply that is not a saved plan. The command line has already moved hosts to Config.On, unless
// their names are also goals.
func (c *Config) checkOperands(args *arguments) error {
	operands := args.operands
	if !c.Verb.Selects || len(operands) == 0 {
		return nil
	}
	if info, err := os.Stat(args.savedPlan); err == nil && !info.IsDir() {
		return nil
	}
	selectors := strings.Join(operands, ",")
	if _, err := tfhosts.Select(c.Setup.Nodes, operands); err == nil {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("to select nodes, write", tfhosts.Flag("--on", selectors)),
			fmt.Errorf("%q could be a node, a goal or a saved plan", selectors))
	}
	for _, word := range operands {
		if hint := GoalHint(word, slices.DeleteFunc(slices.Concat(c.On, operands), func(w string) bool { return w == word })); hint != nil {
			return tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("%s does not accept the goal %q as an argument", c.Verb.Command(), word))
		}
	}
	return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("to save one", tfhosts.Cmd("plan", "-out="+operands[0])), fmt.Errorf("there is no saved plan %q", operands[0]))
}

// checkCount refuses a wrong number of arguments, for which OpenTofu would print its whole help.
func (c *Config) checkCount(operands []string) error {
	needed := strings.Fields(c.Verb.Operands)
	if len(operands) > len(needed) && !c.Verb.Selects && !strings.Contains(c.Verb.Operands, "...") {
		return tfhosts.WithExit(tfhosts.ExitUsage, "", fmt.Errorf("%s does not accept the argument %q", c.Verb.Command(), operands[len(needed)]))
	}
	if len(operands) >= len(needed) || strings.HasPrefix(needed[0], "[") {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Command{Verb: c.Verb.Command(), Line: c.Verb.Operands}),
		fmt.Errorf("%s needs %s, but got %d", c.Verb.Command(), english.Plural(len(needed), "argument", ""), len(operands)))
}

// checkSavedPlan refuses flags and options that would change a saved plan.
func (c *Config) checkSavedPlan(args *arguments) error {
	installsLoader := slices.ContainsFunc(slices.Collect(maps.Values(c.Setup.Nodes)), func(n tfhosts.SetupNode) bool { return n.Runner.InstallBootloader })
	switch {
	case args.out != "" && installsLoader:
		return tfhosts.WithExit(tfhosts.ExitUsage, "apply without a saved plan", errors.New("a saved plan cannot have --install-bootloader"))
	case args.out != "" && c.HealthCheck != "": // it may contain a token, and the notes of a plan are not encrypted
		return tfhosts.WithExit(tfhosts.ExitUsage, "use it when you apply the plan", errors.New("a saved plan cannot have --health-check"))
	case args.savedPlan == "":
		return nil
	}
	refuse := func(option string) error {
		return tfhosts.WithExit(tfhosts.ExitUsage, "use it when you make the plan", fmt.Errorf("%s cannot change a saved plan", option))
	}
	switch {
	case len(args.operands) > 1:
		return tfhosts.WithExit(tfhosts.ExitUsage, "to select nodes, add --on when you make the plan", fmt.Errorf("apply does not accept the argument %q", args.operands[len(args.operands)-1]))
	case len(c.Redeploy) > 0:
		return tfhosts.WithExit(tfhosts.ExitUsage, "remove --redeploy, or apply without the saved plan", fmt.Errorf("--redeploy cannot change the saved plan %q", args.operands[0]))
	case installsLoader:
		return tfhosts.WithExit(tfhosts.ExitUsage, "remove --install-bootloader, or apply without the saved plan", fmt.Errorf("--install-bootloader cannot change the saved plan %q", args.operands[0]))
	case c.OnFailed:
		return refuse("--on-failed")
	case len(c.On) > 0:
		return refuse("--on")
	case c.SkipUnreachable:
		return refuse("--skip-unreachable")
	case len(args.ofScope) > 0:
		return refuse(args.ofScope[0].String())
	}
	return nil
}

// checkSelection refuses arguments that cannot be combined with --on and --on-failed, and unknown nodes.
func (c *Config) checkSelection(args *arguments) error {
	option := "--on"
	if c.OnFailed {
		option = "--on-failed"
	}
	narrower := slices.IndexFunc(args.ofScope, func(a Argument) bool { return tofuFlags[a.Flag].limits })
	selectsAll := len(c.On) == 0 && !c.OnFailed
	choosesHosts := (c.Verb.Name == "apply" || c.Verb.Name == "reboot") && args.savedPlan == ""
	switch {
	case selectsAll && choosesHosts && c.Setup.Hive.NeedsSelection:
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("select nodes with --on; to select all of them, add", tfhosts.Flag("--on", "*")),
			errors.New("the hive sets meta.allowApplyAll to false"))
	case selectsAll:
		return nil
	case c.OnFailed && c.Verb.Name != "apply" && c.Verb.Name != "plan", !c.Verb.Selects:
		return tfhosts.WithExit(tfhosts.ExitUsage, "remove "+option, fmt.Errorf("%s cannot be used with %s", option, c.Verb.Command()))
	case narrower >= 0:
		return tfhosts.WithExit(tfhosts.ExitUsage, "use only one of them", fmt.Errorf("%s cannot be combined with %s", option, args.ofScope[narrower]))
	case len(c.On) == 0, selection.CoversSteps(c.Verb.Name, c.Setup, args.scope): // only OpenTofu knows the hosts of circuits
		return nil
	}
	_, err := SelectNodes(c.Setup, c.On)
	return err
}

// checkSkip refuses arguments that cannot be combined with --skip-unreachable, which limits the
// plan itself.
func (c *Config) checkSkip(args *arguments) error {
	if c.SkipUnreachable && args.scope.IsLimited() {
		return tfhosts.WithExit(tfhosts.ExitUsage, "use only one of them", errors.New("--skip-unreachable cannot be combined with flags that limit the plan"))
	}
	return nil
}

// checkRedeploy refuses unknown names, and nodes that --on does not select.
func (c *Config) checkRedeploy() error {
	names := tfhosts.SortedNames(c.Setup.Nodes)
	selected := names
	if len(c.Redeploy) > 0 && len(c.On) > 0 {
		selected = tfhosts.Matching(c.Setup.Nodes, c.On)
	}
	for _, name := range c.Redeploy {
		switch {
		case name == gather.Drifted, slices.Contains(selected, name):
		case slices.Contains(names, name):
			return tfhosts.WithExit(tfhosts.ExitUsage, "select it with --on too, or remove --on", fmt.Errorf("--redeploy: --on does not select %q", name))
		default:
			hint := cmp.Or(tfhosts.Suggest(name, []string{gather.Drifted}), tfhosts.SuggestOrList(name, "node", names))
			return tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("--redeploy: unknown node %q", name))
		}
	}
	return nil
}

// checkRollout refuses invalid flags for batches and health checks.
func (c *Config) checkRollout() error {
	r := c.Rollout
	var err error
	switch {
	case r.Strategy != "" && r.Strategy != tfhosts.Lockstep && r.Strategy != tfhosts.PerHost:
		err = fmt.Errorf("invalid --strategy %q: must be %s or %s", r.Strategy, tfhosts.Lockstep, tfhosts.PerHost)
	case r.BatchSize != "" && r.BatchSize.Check(1) != nil:
		err = fmt.Errorf("invalid --batch-size %q: %w", r.BatchSize, r.BatchSize.Check(1))
	case r.MaxFailures != "" && r.MaxFailures.Check(0) != nil:
		err = fmt.Errorf("invalid --max-failures %q: %w", r.MaxFailures, r.MaxFailures.Check(0))
	case r.Strategy == tfhosts.Lockstep && len(c.Setup.Circuits) == 0:
		err = errors.New("--strategy lockstep needs circuits: nodes are always independent")
	case c.HealthTimeout != 0 && c.HealthCheck == "":
		err = errors.New("--health-timeout needs --health-check: a wait_for step has its own timeout")
	case c.HealthCheck != "":
		waitFor, _ := steps.Lookup("wait_for") // it exists
		if errs := waitFor.Check(c.healthCheck()); errs != nil {
			err = fmt.Errorf("invalid --health-check or --health-timeout: %w", errs)
		}
	}
	return tfhosts.WithExit(tfhosts.ExitUsage, "", err)
}

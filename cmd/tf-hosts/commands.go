package main

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newRootCommand(p *program) *cobra.Command {
	root := &cobra.Command{
		Use:           "tf-hosts",
		Short:         "deploy NixOS systems and configure Linux hosts with OpenTofu",
		Long:          `tf-hosts deploys NixOS systems and configures other Linux hosts over SSH.`,
		Version:       programVersion(),
		SilenceErrors: true,
		SilenceUsage:  true,
		Args:          cobra.ArbitraryArgs,
		RunE:          func(c *cobra.Command, args []string) error { return runBare(c, p.env, args) },
	}
	p.env.Flag = func(name string) (string, bool) { return flagOf(root, name) }
	root.SuggestionsMinimumDistance = 2
	root.SetFlagErrorFunc(flagError)
	root.Flags().BoolP("version", "v", false, "print the version")
	root.PersistentFlags().BoolVar(&p.json, "json", false, "print messages as JSON, one event per line")
	all := root.PersistentFlags().Bool("all", false, "with --help: show all commands and flags")
	root.PersistentFlags().Lookup("all").Hidden = true
	root.PersistentPreRunE = func(c *cobra.Command, _ []string) error {
		if *all {
			return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Say(c.CommandPath()+" --help --all").
				Advise("to run a command for every group of nodes", tfhosts.Cmd("all", "COMMAND")),
				errors.New("--all works only with --help"))
		}
		p.log.UseSetup(p.hintFlags().Setup)
		if p.json {
			p.log.PrintJSON()
		}
		return nil
	}
	root.AddCommand(newTofuCommands(p, asItIs)...)
	root.AddCommand(
		newRunCommand(p), newBackendCommand(p), newSchemaCommand(p),
		newAllCommand(p), newDoctorCommand(p), newExecCommand(p), newStatusCommand(p), onToOperands(newSSHCommand(p)), newInitCommand(p),
		newRollbackCommand(p), onToOperands(newHistoryCommand(p)), newProviderCommand(p), newPassCommand(p), newCircuitCommand(p),
	)
	addVariableFlags(root)
	addCompletions(p, root)
	addHelp(root, all)
	return root
}

// newParentCommand returns a command that only prints the help of the commands below it.
func newParentCommand(name, short string, commands ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{
		Use: name + " COMMAND", Short: short, Args: cobra.ArbitraryArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				return noVerbError(c, args[0])
			}
			return c.Help()
		},
	}
	c.SuggestionsMinimumDistance = 2
	c.AddCommand(commands...)
	return c
}

// noArguments refuses arguments, like cobra.NoArgs, but with a hint and exit code 64.
func noArguments(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitUsage, c.CommandPath()+" --help", fmt.Errorf("unexpected argument %q", args[0]))
}

// asItIs returns the flow unchanged, for the commands outside of "tf-hosts all".
func asItIs(run flow) flow { return run }

// newTofuCommands returns the verbs of OpenTofu, reboot, and those for the state. "tf-hosts all" has them, too; there, each
// runs a flow for every group.
func newTofuCommands(p *program, each func(flow) flow) []*cobra.Command {
	state := newParentCommand("state", "list, change, move or restore the state", newStateRestoreCommand(p, each), newStateMigrateCommand(p, each))
	run := each(bootstrap.Run)
	all := []*cobra.Command{state, newRebootCommand(p, run)}
	for _, verb := range tfhosts.Verbs() {
		switch {
		case verb.Name == "apply":
			all = append(all, newApplyCommand(p, verb, run))
		case verb.Name == "plan":
			all = append(all, newPlanCommand(p, verb, run))
		case verb.Name == "destroy":
			all = append(all, newDestroyCommand(p, verb, run))
		case verb.Name == "forget":
			all = append(all, newForgetCommand(p, verb, run))
		case verb.Name == "drift":
			c := newTofuCommand(p, verb, run)
			c.Long = `Checks your hosts, as "tf-hosts status" does, and uses OpenTofu to check the
other resources in your files. Use it in scripts and in CI.

The exit code is that of "tf-hosts status": 2 if something has changed, has
failed or was rolled back, and 6 if a host could not be checked.`
			all = append(all, c)
		case verb.Tofu[0] == "state":
			state.AddCommand(newTofuCommand(p, verb, run))
		default:
			all = append(all, newTofuCommand(p, verb, run))
		}
	}
	return all
}

// runBare runs a command line without a verb, of tf-hosts or of "tf-hosts all": TF_VERB names
// the verb, and BOOTSTRAP=1 is an apply. Otherwise it prints the help.
func runBare(c *cobra.Command, env setup.Environment, args []string) error {
	if len(args) > 0 {
		return noVerbError(c, args[0])
	}
	name := env.Value("TF_VERB")
	if name == "" {
		if bootstrap, err := isSet(env, "BOOTSTRAP"); err != nil || !bootstrap {
			return errors.Join(err, c.Help())
		}
		name = "apply"
	}
	verb := commandNamed(c, name)
	if _, ok := tfhosts.LookupVerb(name); !ok || verb == nil {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("--help")), fmt.Errorf("TF_VERB: unknown command %q", name))
	}
	verb.SetContext(c.Context())
	return verb.RunE(verb, nil)
}

func noVerbError(c *cobra.Command, word string) error {
	hint := tfhosts.Say(c.CommandPath() + " --help")
	near := c.SuggestionsFor(word)
	on, _ := flagOf(c.Root(), "on")
	switch goal := bootstrap.GoalHint(word, []string{on}); {
	case goal != nil:
		hint = goal
	case commandNamed(c.Root(), word) != nil: // such as "tf-hosts all status"
		hint = tfhosts.Advise("did you mean", tfhosts.Cmd(word))
	case otherToolsVerb(word) != nil:
		hint = otherToolsVerb(word)
	case len(near) > 0:
		hint = tfhosts.Advise("did you mean", commandOf(c, near[0]))
		for _, name := range near[1:] {
			hint = hint.Advise("or", commandOf(c, name))
		}
	}
	return tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("unknown command %q", word))
}

// commandOf returns a command, with more words, for a hint.
func commandOf(c *cobra.Command, more ...string) tfhosts.Command {
	return tfhosts.Cmd(strings.Join(append(strings.Fields(c.CommandPath())[1:], more...), " "))
}

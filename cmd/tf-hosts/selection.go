package main

import (
	"context"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Hosts can be named as operands or with --on. Each verb reads only one of the two, and gets the other one from this file.

// operandsToOn adds the operands of a command to --on.
func operandsToOn(c *cobra.Command, operands []string) error {
	for _, selectors := range operands {
		if err := c.Flags().Set("on", selectors); err != nil {
			return tfhosts.WithExit(tfhosts.ExitUsage, c.CommandPath()+" --help", err)
		}
	}
	return nil
}

// onToOperands gives a command the flag --on, whose values come before its operands.
func onToOperands(c *cobra.Command) *cobra.Command {
	on, run := &listFlag{value: "HOSTS"}, c.RunE
	c.Flags().Var(on, "on", "the same as naming them without a flag")
	c.RunE = func(c *cobra.Command, args []string) error {
		if on.text != "" {
			args = slices.Insert(args, 0, on.text)
		}
		return run(c, args)
	}
	return c
}

// cutHosts separates the operands of a verb of OpenTofu from its flags, if all of them are selectors. For apply, they may also be a saved
// plan, or a goal as in "colmena apply boot".
func cutHosts(verb tfhosts.Verb, args []string) (hosts, others []string) {
	for _, a := range bootstrap.SplitArguments(args) {
		if a.Flag != "" {
			others = append(others, a.String())
			continue
		}
		info, err := os.Stat(a.Value)
		isPlan := strings.Contains(strings.TrimSuffix(a.Value, "/"), "/") || err == nil && !info.IsDir() // a directory often has the name of its node
		if verb.Name == "apply" && (isPlan || bootstrap.GoalHint(a.Value, nil) != nil) {
			return nil, args
		}
		hosts = append(hosts, a.Value)
	}
	if !verb.Selects || len(hosts) == 0 {
		return nil, args
	}
	return hosts, others
}

// loadForCompletion reads the setup without running any of its code. You may press Tab in a project that you have not read yet.
func (p *program) loadForCompletion(ctx context.Context) (*tfhosts.Setup, error) {
	o := p.setupOptions(setup.Need{})
	o.WithoutSecrets = true
	o.WithoutEvaluation = true
	o.IsHere = nil
	o.Events = nil
	return setup.Load(ctx, o)
}

// completeNodes completes the names of nodes in a shell.
func (p *program) completeNodes(c *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	s, err := p.loadForCompletion(c.Context())
	if err != nil {
		return nil, cobra.ShellCompDirectiveDefault
	}
	return tfhosts.SortedNames(s.Nodes), cobra.ShellCompDirectiveNoFileComp
}

// completeHosts completes the last selector of a list: nodes, tags, and the hosts of circuits as far as they are known without OpenTofu.
func (p *program) completeHosts(c *cobra.Command, _ []string, typed string) ([]string, cobra.ShellCompDirective) {
	s, err := p.loadForCompletion(c.Context())
	if err != nil {
		return nil, cobra.ShellCompDirectiveDefault
	}
	before, words := typed[:strings.LastIndexAny(typed, ",!")+1], map[string]bool{}
	for name, node := range s.Nodes {
		words[before+name] = true
		for _, tag := range node.Tags {
			words[before+"@"+tag] = true
		}
	}
	for name, circuit := range bootstrap.WrittenHosts(s) {
		words[before+name], words[before+"@"+circuit] = true, true
	}
	return tfhosts.SortedNames(words), cobra.ShellCompDirectiveNoFileComp
}

// addCompletions completes the values of the flags of all commands.
func addCompletions(p *program, root *cobra.Command) {
	oneOf := func(values ...string) cobra.CompletionFunc {
		return cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp)
	}
	for _, c := range commandsBelow(root) {
		goals := runGoals[:2]
		if c.Name() == "run" {
			goals = runGoals[:]
		}
		for flag, complete := range map[string]cobra.CompletionFunc{
			"on": p.completeHosts, "redeploy": p.completeNodes, "install": p.completeNodes,
			"goal": oneOf(goals...), "strategy": oneOf(tfhosts.PerHost, tfhosts.Lockstep), "allow": oneOf(consent.Kinds()...),
		} {
			_ = c.RegisterFlagCompletionFunc(flag, complete) // it fails if the command lacks the flag, or shares it with an earlier one
		}
	}
}

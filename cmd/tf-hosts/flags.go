package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// variablesByCommand returns the variables with a flag that each command reads.
func variablesByCommand() map[string][]string {
	file := []string{"TF_HOSTS_SETUP"}
	graph := slices.Concat(file, []string{"BOOTSTRAP_ALLOW_LOST_STATE", "TF_RECLAIM_OWN_LOCK", "TF_HOSTS_ALLOW"})
	deploy := []string{"TF_HOSTS_INSTALL_BOOTLOADER", "TF_HOSTS_REBOOT_IF_NEEDED"}
	apply := slices.Concat(graph, deploy, []string{"TF_HOSTS_ON", "BOOTSTRAP", "TF_HOSTS_NO_WAVES"})
	commands := map[string][]string{
		"all":              apply, // they can stand before the verb
		"backend serve":    nil,
		"circuit fmt":      nil,
		"circuit show":     file,
		"circuit validate": file,
		"doctor":           append(slices.Clone(file), "TF_HOSTS_ON"),
		"exec":             file,
		"history":          file,
		"init":             append(slices.Clone(graph), "TF_HOSTS_ON"),
		"pass":             nil,
		"provider install": nil,
		"reboot":           append(slices.Clone(graph), "TF_HOSTS_ON", "TF_HOSTS_NO_WAVES"),
		"rollback":         append(slices.Clone(file), "TF_HOSTS_ON", "TF_HOSTS_REBOOT_IF_NEEDED", "TF_HOSTS_ALLOW"),
		"run":              slices.Concat(file, deploy, []string{"TF_HOSTS_ALLOW"}),
		"schema":           nil,
		"ssh":              file,
		"state migrate":    graph,
		"state restore":    graph,
		"status":           append(slices.Clone(file), "TF_HOSTS_ON"),
	}
	for _, verb := range tfhosts.Verbs() {
		switch {
		case verb.Name == "apply":
			commands[verb.Name] = apply
		case verb.Name == "plan":
			commands[verb.Name] = append(slices.Clone(graph), "TF_HOSTS_ON", "TF_HOSTS_NO_WAVES", "TF_HOSTS_INSTALL_BOOTLOADER", "TF_HOSTS_REBOOT_IF_NEEDED")
		case verb.Selects:
			commands[verb.Command()] = append(slices.Clone(graph), "TF_HOSTS_ON")
		default:
			commands[verb.Command()] = graph
		}
	}
	return commands
}

// addVariableFlags adds the flags of variables to root, and to the commands that read the variable.
// A flag is the same one everywhere, so it can stand before or after the command.
func addVariableFlags(root *cobra.Command) {
	flags := map[string]*pflag.Flag{}
	for _, v := range setup.Variables() {
		to := root.Flags()
		if v.Name == "NO_COLOR" {
			to = root.PersistentFlags()
		}
		switch {
		case v.Flag == "":
			continue
		case v.Bool:
			to.Bool(v.Flag, false, flagDoc(v))
		case v.List:
			to.Var(&listFlag{value: cmp.Or(v.Value, "HOSTS")}, v.Flag, flagDoc(v))
		default:
			to.Var(&textFlag{value: cmp.Or(v.Value, "VALUE")}, v.Flag, flagDoc(v))
		}
		flags[v.Name] = to.Lookup(v.Flag)
	}
	variables := variablesByCommand()
	for _, c := range commandsBelow(root) {
		for _, name := range variables[commandName(c)] {
			if f := flags[name]; c.Flag(f.Name) == nil {
				c.Flags().AddFlag(f)
			}
		}
	}
}

// flagOf returns the value of a flag, and whether the user has set it. It is the Flag of setup.Environment.
func flagOf(root *cobra.Command, name string) (string, bool) {
	f := root.Flag(name)
	if f == nil || !f.Changed {
		return "", false
	}
	if f.Value.Type() == "bool" {
		if f.Value.String() == "true" {
			return "1", true
		}
		return "0", true
	}
	return f.Value.String(), true
}

func flagDoc(v setup.Variable) string {
	if v.Default == "" {
		return v.Doc
	}
	return v.Doc + " (default " + v.Default + ")"
}

// commandName returns the words of a command without "tf-hosts" and "all".
func commandName(c *cobra.Command) string {
	name := strings.TrimPrefix(c.CommandPath(), c.Root().Name()+" ")
	return strings.TrimPrefix(name, "all ")
}

// tofuVerb returns the verb of OpenTofu that a command runs.
func tofuVerb(c *cobra.Command) (tfhosts.Verb, bool) {
	return tfhosts.LookupVerb(strings.ReplaceAll(commandName(c), " ", "-"))
}

// commandsBelow returns the commands below c, each before its subcommands.
func commandsBelow(c *cobra.Command) []*cobra.Command {
	var all []*cobra.Command
	for _, sub := range c.Commands() {
		all = append(append(all, sub), commandsBelow(sub)...)
	}
	return all
}

// flagError explains why a command refuses a flag, and names the commands that have it.
func flagError(c *cobra.Command, err error) error {
	var unknown *pflag.NotExistError
	if !errors.As(err, &unknown) {
		return tfhosts.WithExit(tfhosts.ExitUsage, c.CommandPath()+" --help", err)
	}
	if verb := c.Flags().Arg(0); !c.HasParent() && otherToolsVerb(verb) != nil { // such as "console -var-file=prod.tfvars"
		return noVerbError(c, verb)
	}
	name := unknown.GetSpecifiedName()
	word, _, _ := strings.Cut(cmp.Or(unknown.GetSpecifiedShortnames(), name), "=") // the value may be a password
	if hint := tofuInitFlag(word); hint != nil && c.Name() == "init" {
		return tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("%s has no flag -%s", c.CommandPath(), word))
	}
	if unknown.GetSpecifiedShortnames() == "" {
		name = "--" + name
	} else {
		name = "-" + name
	}
	if err := otherToolsFlag(c, name); err != nil {
		return err
	}
	name = unknown.GetSpecifiedName()
	if others := commandsWith(c, name); len(others) > 0 {
		return tfhosts.WithExit(tfhosts.ExitUsage, fmt.Sprintf("--%s works with %s", name, strings.Join(others, ", ")),
			fmt.Errorf("%s has no flag --%s", c.CommandPath(), name))
	}
	var known []string
	add := func(f *pflag.Flag) { known = append(known, f.Name) }
	c.LocalFlags().VisitAll(add)
	c.InheritedFlags().VisitAll(add)
	hint := c.CommandPath() + ` --help --all; flags of a newer OpenTofu go after "--"`
	if near := tfhosts.Near(name, known); near != "" {
		hint = "did you mean --" + near + "?"
	} else if name == "limit" && c.Flag("on") != nil { // of Ansible
		hint = "did you mean --on?"
	}
	return tfhosts.WithExit(tfhosts.ExitUsage, hint, err)
}

// commandsWith returns the commands that have a flag, up to five: those beside c, or else those
// beside the commands above it.
func commandsWith(c *cobra.Command, flag string) []string {
	for parent := c.Parent(); parent != nil; parent = parent.Parent() {
		var found []string
		for _, sub := range parent.Commands() {
			flags := sub.LocalFlags()
			if sub.HasSubCommands() {
				flags = sub.PersistentFlags()
			}
			if flags.Lookup(flag) != nil {
				found = append(found, sub.CommandPath())
			}
		}
		if len(found) > 5 {
			found = append(found[:5], "…")
		}
		if len(found) > 0 {
			return found
		}
	}
	return nil
}

// listFlag is a flag that may be repeated; its values are joined with commas. Like textFlag, it
// refuses an empty value: in a script that is a variable that is not set, and the verb would run
// on all nodes.
type listFlag struct{ text, value string }

func (l *listFlag) String() string { return l.text }
func (l *listFlag) Type() string   { return l.value }

func (l *listFlag) Set(value string) error {
	if strings.TrimSpace(value) == "" {
		return errors.New("the value is empty")
	}
	if l.text != "" {
		value = l.text + "," + value
	}
	l.text = value
	return nil
}

// textFlag is a flag with a text that is not empty. value is a word for it in the help.
type textFlag struct{ text, value string }

func (t *textFlag) String() string { return t.text }
func (t *textFlag) Type() string   { return t.value }

func (t *textFlag) Set(text string) error {
	if text == "" {
		return errors.New("the value is empty")
	}
	t.text = text
	return nil
}

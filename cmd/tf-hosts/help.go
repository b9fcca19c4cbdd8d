package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"fediversity.eu/tf-hosts/internal/nix"
)

// helpWidth is the width of the help. It fits on every terminal.
const helpWidth = 80

// commandGroup is a part of the list of commands.
type commandGroup struct {
	title    string
	commands []string
}

// everydayCommands are the commands that "tf-hosts" lists.
func everydayCommands() []commandGroup {
	return []commandGroup{
		{"Start", []string{"init", "doctor"}},
		{"Deploy", []string{"plan", "apply", "reboot", "rollback", "forget", "destroy"}},
		{"Check your hosts", []string{"status", "history", "exec", "ssh"}},
		{"Configure hosts without NixOS", []string{"circuit", "pass"}},
	}
}

// isRare reports whether "tf-hosts COMMAND --help" leaves out a flag.
func isRare(c *cobra.Command, f *pflag.Flag) bool {
	return f.Name == "allow" && c.Name() != "apply" || slices.Contains([]string{
		"json", "no-color", "setup", "allow-lost-state", "reclaim-own-lock", "bootstrap", "install", "install-bootloader",
		"no-waves", "max-failures", "strategy", "health-check", "health-timeout", "var", "var-file",
	}, f.Name)
}

const helpFooter = "tf-hosts COMMAND --help explains a command; tf-hosts --help --all lists more"

// addHelp replaces the help of cobra. If all is true, it also has the commands and flags that are
// rarely needed.
func addHelp(root *cobra.Command, all *bool) {
	for _, c := range commandsBelow(root) {
		if name, args, _ := strings.Cut(c.Use, " "); !c.HasSubCommands() {
			c.Use = strings.TrimSpace(name + " [flags] " + args)
		}
	}
	root.SetHelpFunc(func(c *cobra.Command, _ []string) {
		text := commandHelp(c, *all)
		if c == root {
			text = rootHelp(c, *all)
		}
		_, _ = io.WriteString(c.OutOrStdout(), text) // there is nobody to tell
	})
}

func rootHelp(root *cobra.Command, all bool) string {
	var lists []string
	shown := map[string]bool{}
	for _, g := range everydayCommands() {
		var commands []*cobra.Command
		for _, name := range g.commands {
			if c := commandNamed(root, name); c != nil {
				commands = append(commands, c)
				shown[name] = true
			}
		}
		lists = append(lists, commandList(g.title, commands))
	}
	parts := []string{root.Long, strings.Join(lists, "\n")}
	if all {
		var ofTofu, more []*cobra.Command
		for _, c := range root.Commands() {
			_, isVerb := tofuVerb(c)
			switch {
			case shown[c.Name()]:
			case isVerb, c.Name() == "state":
				ofTofu = append(ofTofu, c)
			default:
				more = append(more, c)
			}
		}
		parts = append(parts, commandList("Use OpenTofu and its state", ofTofu), commandList("More commands", more),
			"Flags, for the commands that use them\n"+flagList(root, all))
	}
	return strings.Join(append(parts, helpFooter), "\n\n") + "\n"
}

func commandHelp(c *cobra.Command, all bool) string {
	parts := []string{strings.ToUpper(c.Short[:1]) + c.Short[1:] + ".", "Usage: " + c.UseLine()}
	if c.Long != "" {
		parts = append(parts, c.Long)
	}
	if c.HasExample() {
		parts = append(parts, "Examples:\n"+c.Example)
	}
	if c.HasAvailableSubCommands() {
		parts = append(parts, commandList("Commands:", c.Commands()))
	}
	flags := flagList(c, all)
	if flags != "" {
		parts = append(parts, "Flags:\n"+flags)
	}
	if all && runsNix(c) {
		parts = append(parts, "Flags of Nix:\n  "+strings.Join(nix.Flags(), "\n  "))
	}
	var more []string
	hasRare := false
	c.LocalFlags().VisitAll(func(f *pflag.Flag) { hasRare = hasRare || isRare(c, f) })
	if !all && hasRare {
		more = append(more, "More flags: "+c.CommandPath()+" --help --all")
		if c.Name() == "plan" || c.Name() == "apply" {
			more = append(more, "Flags of Nix, such as --show-trace, --impure and -L, work too.")
		}
	}
	if _, ok := tofuVerb(c); ok {
		more = append(more, "Flags of OpenTofu: "+c.CommandPath()+" -help")
	}
	if len(more) > 0 {
		parts = append(parts, strings.Join(more, "\n"))
	}
	return strings.Join(parts, "\n\n") + "\n"
}

func commandList(title string, commands []*cobra.Command) string {
	var b strings.Builder
	b.WriteString(title)
	for _, c := range commands {
		if c.IsAvailableCommand() { // the command "help" is not
			fmt.Fprintf(&b, "\n  %-13s  %s%s", c.Name(), strings.ToLower(c.Short[:1]), c.Short[1:])
		}
	}
	return b.String()
}

// flagList returns the flags of a command in lines.
func flagList(c *cobra.Command, all bool) string {
	shown := pflag.NewFlagSet("", pflag.ContinueOnError)
	add := func(f *pflag.Flag) {
		if f.Name != "help" && (all || !isRare(c, f)) {
			shown.AddFlag(f)
		}
	}
	c.LocalFlags().VisitAll(add)
	c.InheritedFlags().VisitAll(add)
	return strings.TrimRight(shown.FlagUsagesWrapped(helpWidth), "\n")
}

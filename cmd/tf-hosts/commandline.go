package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// separateNixFlags removes the flags of Nix from a command line, because cobra cannot read those with two values. Relative
// paths in them start at dir. What follows "--", the node of ssh or the command of exec is left alone.
func separateNixFlags(root *cobra.Command, args []string, dir string) (others, ofNix []string, _ error) {
	c := root
	for len(args) > 0 && args[0] != "--" {
		word, n := args[0], 1
		flag, rest, err := nix.CutFlag(args, dir)
		if err != nil {
			return nil, nil, tfhosts.WithExit(tfhosts.ExitUsage, c.CommandPath()+" --help --all", err)
		} else if flag != nil {
			ofNix, args = append(ofNix, flag...), rest
			continue
		}
		if sub := commandNamed(c, word); sub != nil {
			c = sub
		} else if !strings.HasPrefix(word, "-") && (c == root || c.Name() == "ssh" || c.Name() == "exec") {
			break
		} else if strings.HasPrefix(word, "--") && takesValue(c, word) {
			n = min(2, len(args))
		}
		others, args = append(others, args[:n]...), args[n:]
	}
	if len(ofNix) > 0 && !runsNix(c) {
		return nil, nil, tfhosts.WithExit(tfhosts.ExitUsage, c.CommandPath()+" --help", fmt.Errorf("%s has no flag %s, because it does not run Nix", c.CommandPath(), ofNix[0]))
	}
	return append(others, args...), ofNix, nil
}

// runsNix reports whether a command takes the flags of Nix. Reading the setup can evaluate a flake.
func runsNix(c *cobra.Command) bool { return c.Flag("setup") != nil }

// separateTofuFlags rewrites a command line as people type it for OpenTofu: its flags move behind "--". These have one
// dash, or two dashes and a name that the verb has no flag for. "init -upgrade" becomes "init --upgrade".
//
// Flags before a command move behind it, because cobra does not find "list" in "--json state list".
func separateTofuFlags(root *cobra.Command, args []string) []string {
	c := root
	var before, chdir []string                                          // flags
	if len(args) > 0 && (args[0] == "-help" || args[0] == "-version") { // as in "tofu -help"
		return append([]string{"-" + args[0]}, args[1:]...)
	}
	for i := 0; i < len(args); i++ {
		word := args[i]
		if word == "--" || word == "--version" {
			return args
		}
		if strings.HasPrefix(word, "--") {
			before = append(before, word)
			if takesValue(c, word) && i+1 < len(args) {
				i++
				before = append(before, args[i])
			}
			continue
		}
		if strings.HasPrefix(word, "-chdir=") { // OpenTofu takes it before the verb; the verb explains why it is refused
			chdir = append(chdir, word)
			continue
		}
		if c = commandNamed(c, word); c == nil {
			return args
		}
		if c.HasSubCommands() {
			continue
		}
		rest := slices.Concat(chdir, args[i+1:])
		if _, ok := tofuVerb(c); ok {
			ours, tofus := split(c, rest)
			if rest = ours; len(tofus) > 0 {
				rest = slices.Concat(ours, []string{"--"}, tofus)
			}
		} else if c.Name() == "init" || c.Flag("var-file") != nil {
			rest = withTwoDashes(c, rest)
		}
		return slices.Concat(strings.Fields(c.CommandPath())[1:], before, rest)
	}
	return args
}

// withTwoDashes corrects the flags of a command that have one dash.
func withTwoDashes(c *cobra.Command, args []string) []string {
	args = slices.Clone(args)
	for i, word := range args {
		flag, _, _ := strings.Cut(word, "=")
		if name, ok := strings.CutPrefix(flag, "-"); ok && len(name) > 1 && c.Flag(name) != nil {
			args[i] = "-" + word
		}
	}
	return args
}

// split separates the flags of a verb from OpenTofu's arguments. A flag with two dashes that
// neither of them has is ours, so that cobra refuses it: it is probably misspelled.
func split(verb *cobra.Command, args []string) (ours, tofus []string) {
	for i := 0; i < len(args); i++ {
		word := args[i]
		name, _, _ := strings.Cut(strings.TrimPrefix(word, "--"), "=")
		switch {
		case word == "--":
			return ours, append(tofus, args[i+1:]...)
		case word == "-h", word == "--help",
			strings.HasPrefix(word, "--") && (verb.Flag(name) != nil || !bootstrap.IsTofuFlag(name)):
			ours = append(ours, word)
			if takesValue(verb, word) && i+1 < len(args) {
				i++
				ours = append(ours, args[i])
			}
		default:
			tofus = append(tofus, word)
		}
	}
	return ours, tofus
}

// insertVerb adds the verb of TF_VERB to a command line that has none but has
// arguments for it, as in TF_VERB=plan tf-hosts -detailed-exitcode.
func insertVerb(root *cobra.Command, args []string, verb string) []string {
	c, at := root, 0
	if len(args) > 0 && args[0] == "all" {
		c, at = commandNamed(root, "all"), 1
	}
	for i := at; i < len(args); i++ {
		word := args[i]
		name, _, hasValue := strings.Cut(strings.TrimPrefix(word, "--"), "=")
		switch {
		case !strings.HasPrefix(word, "-"), word == "-h", word == "--help", word == "--version":
			return args
		case word == "--" || !strings.HasPrefix(word, "--") || c.Flag(name) == nil:
			if verb == "" {
				return args
			}
			return slices.Insert(slices.Clone(args), at, verb)
		case !hasValue && takesValue(c, word) && i+1 < len(args):
			i++
		}
	}
	return args
}

// commandNamed returns the command below c with this name, or nil. "state-list" is "list" below "state".
func commandNamed(c *cobra.Command, name string) *cobra.Command {
	for _, sub := range c.Commands() {
		if sub.Name() == name {
			return sub
		}
	}
	if rest, ok := strings.CutPrefix(name, "state-"); ok {
		if state := commandNamed(c, "state"); state != nil {
			return commandNamed(state, rest)
		}
	}
	return nil
}

// takesValue reports whether the word after a flag of tf-hosts is its value.
func takesValue(c *cobra.Command, flag string) bool {
	f := c.Flag(strings.TrimPrefix(flag, "--"))
	return f != nil && f.NoOptDefVal == ""
}

package tfhosts

import (
	"cmp"
	"slices"
	"strings"

	"al.essio.dev/pkg/shellescape"
)

// Hint is what the user can do about a problem. Its commands are values, so that the code that finds the
// problem need not know with which --setup and --group the program runs.
type Hint []Advice

// Advice is a part of a hint: a text, a command, or a text that introduces a command.
type Advice struct {
	Text    string
	Command Command
}

// Advise returns a hint that is printed as "text: command". The text may be empty.
func Advise(text string, command Command) Hint { return Hint{{text, command}} }

// Say returns a hint without a command, or nil for an empty text.
func Say(text string) Hint {
	if text == "" {
		return nil
	}
	return Hint{{Text: text}}
}

// Advise returns the hint with one more command.
func (h Hint) Advise(text string, command Command) Hint {
	return slices.Concat(h, Advise(text, command))
}

// Say returns the hint with one more text.
func (h Hint) Say(text string) Hint { return slices.Concat(h, Say(text)) }

// In returns the hint with its commands in a scope. A command that has a setup or a group keeps it.
func (h Hint) In(scope HintFlags) Hint {
	h = slices.Clone(h)
	for i, a := range h {
		h[i].Command.HintFlags = HintFlags{Setup: cmp.Or(a.Command.Setup, scope.Setup), Group: cmp.Or(a.Command.Group, scope.Group)}
	}
	return h
}

// String returns the hint in one line.
func (h Hint) String() string {
	parts := make([]string, len(h))
	for i, a := range h {
		parts[i] = joinNonEmpty(": ", a.Text, a.Command.String())
	}
	return joinNonEmpty("; ", parts...)
}

// HintFlags has the values of --setup and --group. Without them, a command would work on another fleet or state.
type HintFlags struct {
	Setup, Group string
	// DeployVerb is the verb with which this run deploys; "" is apply. On and Allow are the values of its flags, or "". Only Allowing uses them.
	DeployVerb, On, Allow string
	// FromSavedPlan is set if that plan has the selection. It is used up, so a hint names its node.
	FromSavedPlan bool
}

// Allowing returns the command that repeats the deploy of a node with one more value of --allow.
func (f HintFlags) Allowing(kind, node string) Command {
	args := []string{"--allow", joinNonEmpty(",", f.Allow, kind)}
	if f.DeployVerb == "run" || f.FromSavedPlan {
		args = append(args, node)
	} else if f.On != "" {
		args = append(args, "--on", f.On)
	}
	again := Cmd(cmp.Or(f.DeployVerb, "apply"), args...)
	again.HintFlags = f
	return again
}

// Command is a command line that the user can paste.
type Command struct {
	// Verb is a command of tf-hosts, such as "state push". It is empty for other programs.
	Verb string
	// Env is the text for the shell before the program, and Args the text after the verb.
	Env, Args string
	HintFlags
}

// Cmd returns a command of tf-hosts. It quotes the arguments.
func Cmd(verb string, args ...string) Command {
	return Command{Verb: verb, Args: shellescape.QuoteCommand(args)}
}

// Flag returns words that the user adds to their own command. It quotes them.
func Flag(words ...string) Command { return Shell(shellescape.QuoteCommand(words)) }

// LeaveOut returns the advice to repeat a run without some hosts. on has its selectors, which are repeated because the flag replaces TF_HOSTS_ON.
func LeaveOut(purpose string, hosts, on []string, isSavedPlan bool) Hint {
	how := ", add"
	if isSavedPlan {
		how = ", make a new plan with"
	}
	if len(hosts) > SmallFleet {
		return Say(purpose + how + " --on and their names")
	}
	return Advise(purpose+how, Flag("--on", joinNonEmpty(",", strings.Join(on, ","), "!"+strings.Join(hosts, ",!"))))
}

// Shell returns the command line of another program, which must be quoted already.
func Shell(line string) Command { return Command{Args: line} }

// With returns the command with an environment variable.
func (c Command) With(variable, value string) Command {
	c.Env = joinNonEmpty(" ", c.Env, variable+"="+shellescape.Quote(value))
	return c
}

// String returns the command line, with the parts of its scope that its verb accepts.
func (c Command) String() string {
	if c.Verb == "" {
		return joinNonEmpty(" ", c.Env, c.Args)
	}
	words := []string{"tf-hosts"}
	withoutSetup := []string{"--help", "--version", "--setup", "backend serve", "circuit fmt", "pass", "provider install", "schema"}
	if c.Setup != "" && !slices.Contains(withoutSetup, c.Verb) {
		words = append(words, "--setup", c.Setup)
	}
	if _, ofTofu := LookupVerb(c.Verb); c.Group != "" && (ofTofu || c.Verb == "reboot" || strings.HasPrefix(c.Verb, "state ")) {
		words = append(words, "all", "--group", c.Group)
	}
	return joinNonEmpty(" ", c.Env, shellescape.QuoteCommand(words), c.Verb, c.Args)
}

func joinNonEmpty(separator string, parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), separator)
}

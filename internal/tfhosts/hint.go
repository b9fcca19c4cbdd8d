package tfhosts

import (
	"cmp"
	"slices"
	"strings"
	"unicode"

	"al.essio.dev/pkg/shellescape"
)

// Hint is what the user can do about a problem. Its commands are values, so that the code that finds the
// problem need not know with which --setup and --group the program runs.
type Hint []Advice

// Advice is a part of a hint: a text, a command, or a text that introduces a command.
type Advice struct {
	Text    string
	Command Command
	// IsOtherWay is set if it begins an alternative to the advice before it.
	IsOtherWay bool
}

// Advise returns a hint that is printed as "text: command". The text may be empty.
func Advise(text string, command Command) Hint { return Hint{{Text: text, Command: command}} }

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

// Or returns the hint with another way on, which is printed in a line of its own. other may be nil.
func (h Hint) Or(other Hint) Hint {
	all := slices.Concat(h, other)
	if len(other) > 0 {
		all[len(h)].IsOtherWay = true
	}
	return all
}

// Ways divides a hint where Or has joined it.
func (h Hint) Ways() (ways []Hint) {
	for i, a := range h {
		if i == 0 || a.IsOtherWay {
			ways = append(ways, nil)
		}
		ways[len(ways)-1] = append(ways[len(ways)-1], a)
	}
	return ways
}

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

// MarshalText returns String, which is the form of a hint in JSON.
func (h Hint) MarshalText() ([]byte, error) { return []byte(h.String()), nil }

// UnmarshalText reads a hint as one text.
func (h *Hint) UnmarshalText(text []byte) error {
	*h = Say(string(text))
	return nil
}

// MergeHints returns one hint for some hosts with the same problem. Arguments that differ become a comma-separated list, so that a command of
// tf-hosts or a flag covers all these hosts. The command of another program only shows the problem, so the one for the first host is enough.
func MergeHints(hosts []string, hintOf func(host string) Hint) (merged Hint) {
	type kindOfAdvice struct {
		text, verb, group string
		args              int
	}
	index := map[kindOfAdvice]int{}
	for _, host := range hosts {
		for _, a := range hintOf(host) {
			kind := kindOfAdvice{CauseOf(host, a.Text), a.Command.Verb, a.Command.Group, len(a.Command.Args)}
			at, isKnown := index[kind]
			if !isKnown {
				index[kind] = len(merged)
				a.Command.Args = slices.Clone(a.Command.Args)
				merged = append(merged, a)
				continue
			}
			for i, list := range merged[at].Command.Args {
				merged[at].Command.Args[i] = union(list, a.Command.Args[i])
			}
		}
	}
	return merged
}

// union returns a comma-separated list with the items of another one that it lacks.
func union(list, other string) string {
	items := strings.Split(list, ",")
	missing := slices.DeleteFunc(strings.Split(other, ","), func(item string) bool { return slices.Contains(items, item) })
	return strings.Join(append(items, missing...), ",")
}

// HintFlags has the values of --setup and --group. Without them, a command would work on another fleet or state.
type HintFlags struct {
	Setup, Group string
	// NoSetup is set if the run has no setup file, so that no command of tf-hosts can reach its host.
	NoSetup bool
}

// Command is a command line that the user can paste, or words to add to their own. A hint never repeats the user's command, because it would lose
// flags such as --goal.
type Command struct {
	// Verb is a command of tf-hosts, such as "state push". It is empty for other programs and for flags.
	Verb string
	Args []string
	// Env is the text for the shell before the program, and Line the text after the arguments.
	Env, Line string
	HintFlags
}

// Cmd returns a command of tf-hosts. It quotes the arguments.
func Cmd(verb string, args ...string) Command {
	return Command{Verb: verb, Args: args}
}

// Flag returns words that the user adds to their own command. It quotes them.
func Flag(words ...string) Command { return Command{Args: words} }

// Allow returns the flag that gives one kind of consent for one host.
func Allow(kind, host string) Command { return Flag("--allow", kind+":"+host) }

// Variable returns a variable that the user sets to 1 for their own command.
func Variable(name string) Command { return Command{}.With(name, "1") }

// LeaveOut returns the advice to repeat a run without some hosts. on has its selectors, which are repeated because the flag replaces TF_HOSTS_ON.
func LeaveOut(purpose string, hosts, on []string, isSavedPlan bool) Hint {
	how := ", add"
	if isSavedPlan {
		how = ", make a new plan with"
	}
	if len(hosts) > SmallFleet {
		return Say(purpose + how + " --on with the names of the other nodes")
	}
	return Advise(purpose+how, Flag("--on", joinNonEmpty(",", strings.Join(on, ","), "!"+strings.Join(hosts, ",!"))))
}

// IsPlain reports whether a value from a host, a server or a state may be a word of a hint: it has only ASCII letters, digits and "_@+=:,./-",
// and does not look like a flag. Quoting is not enough, because shells disagree about it: in fish, a backslash escapes a single quote.
func IsPlain(value string) bool {
	return value != "" && value[0] != '-' && !strings.ContainsFunc(value, isSpecial)
}

func isSpecial(r rune) bool {
	isAlphanumeric := r <= unicode.MaxASCII && (unicode.IsLetter(r) || unicode.IsDigit(r))
	return !isAlphanumeric && !strings.ContainsRune("_@+=:,./-", r)
}

// PlainOr returns value if it IsPlain, and otherwise a placeholder such as "LOCK-ID", which the user has to replace.
func PlainOr(value, placeholder string) string {
	if IsPlain(value) {
		return value
	}
	return placeholder
}

// PlainAddress is PlainOr for the address of a resource, a host or a server. It also accepts characters such as those of a["b"] and [::1]:22,
// which mean nothing in single quotes. The caller must quote the result, as Cmd does.
func PlainAddress(address string) string {
	if IsPlain(strings.NewReplacer("[", "", "]", "", `"`, "", " ", "", "?", "", "&", "", "%", "", "~", "").Replace(address)) {
		return address
	}
	return "ADDRESS"
}

// UnitPatterns returns the names of a host's units for a hint, with the wildcard "?" for each character that is not plain. Ordinary units have
// backslashes, and systemctl and journalctl accept patterns. The caller must quote them.
func UnitPatterns(units []string) []string {
	patterns := make([]string, len(units))
	for i, unit := range units {
		runes := []rune(unit)
		for at, r := range runes {
			if isSpecial(r) || at == 0 && r == '-' {
				runes[at] = '?'
			}
		}
		patterns[i] = string(runes)
	}
	return patterns
}

// Shell returns the command line of another program, which must be quoted already.
func Shell(line string) Command { return Command{Line: line} }

// With returns the command with an environment variable.
func (c Command) With(variable, value string) Command {
	c.Env = joinNonEmpty(" ", c.Env, variable+"="+shellescape.Quote(value))
	return c
}

// String returns the command line, with the parts of its scope that its verb accepts.
func (c Command) String() string {
	args := joinNonEmpty(" ", shellescape.QuoteCommand(c.Args), c.Line)
	if isVariable := c.Env != "" && c.Verb+args == ""; isVariable && c.Group != "" {
		return c.Env + ", with --group " + c.Group
	}
	if c.Verb == "" {
		return joinNonEmpty(" ", c.Env, args)
	}
	words := []string{"tf-hosts"}
	withoutSetup := []string{"--help", "--version", "--setup", "backend serve", "circuit fmt", "pass", "provider install", "schema"}
	if c.Setup != "" && !slices.Contains(withoutSetup, c.Verb) {
		words = append(words, "--setup", c.Setup)
	}
	if _, ofTofu := LookupVerb(c.Verb); c.Group != "" && (ofTofu || c.Verb == "reboot" || strings.HasPrefix(c.Verb, "state ")) {
		words = append(words, "all", "--group", c.Group)
	}
	return joinNonEmpty(" ", c.Env, shellescape.QuoteCommand(words), c.Verb, args)
}

func joinNonEmpty(separator string, parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), separator)
}

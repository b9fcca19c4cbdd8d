package bootstrap

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// tofuFlag is what tf-hosts knows about a flag of OpenTofu.
//
// A flag reaches OpenTofu in three steps. The command line moves it behind "--"
// (cmd/tf-hosts/commandline.go). parseArguments refuses it, keeps it for tf-hosts, or makes its
// path absolute. The verb's command gets it with arguments.scope or arguments.flags.
type tofuFlag struct {
	// value: it has a value, which may be the next word.
	value bool
	// file: the value is a path, relative to the caller's directory.
	file bool
	// plans: it changes what a plan contains, so it cannot be combined with a saved plan.
	plans bool
	// limits: it limits a plan to some resources.
	limits bool
	// refused explains why tf-hosts does not accept it.
	refused string
}

const stateIsOurs = "tf-hosts decides where the state is stored"

// tofuFlags are the flags of OpenTofu 1.12 for the verbs of tf-hosts. Other flags are passed on if
// they have one dash or come after "--".
var tofuFlags = map[string]tofuFlag{
	"allow-missing":          {},
	"allow-missing-config":   {},
	"auto-approve":           {},
	"backup":                 {value: true, refused: stateIsOurs},
	"backup-out":             {value: true, refused: stateIsOurs},
	"chdir":                  {value: true, refused: "OpenTofu runs in the root_module of the setup; use --setup to choose another setup"},
	"compact-warnings":       {},
	"concise":                {},
	"config":                 {},
	"consolidate-errors":     {},
	"consolidate-warnings":   {},
	"deprecation":            {value: true},
	"destroy":                {plans: true},
	"detailed-exitcode":      {},
	"draw-cycles":            {},
	"dry-run":                {},
	"exclude":                {value: true, plans: true, limits: true},
	"exclude-file":           {value: true, file: true, plans: true, limits: true},
	"force":                  {},
	"generate-config-out":    {value: true, file: true},
	"id":                     {value: true},
	"ignore-remote-version":  {},
	"input":                  {},
	"json":                   {},
	"json-into":              {value: true, file: true},
	"lock":                   {},
	"lock-timeout":           {value: true},
	"module":                 {value: true},
	"module-depth":           {value: true},
	"no-color":               {},
	"no-tests":               {},
	"out":                    {value: true, file: true},
	"parallelism":            {value: true},
	"plan":                   {value: true, file: true},
	"raw":                    {},
	"refresh":                {plans: true},
	"refresh-only":           {plans: true},
	"replace":                {value: true, plans: true},
	"show-sensitive":         {},
	"state":                  {refused: stateIsOurs},
	"state-out":              {value: true, refused: stateIsOurs},
	"suppress-forget-errors": {},
	"target":                 {value: true, plans: true, limits: true},
	"target-file":            {value: true, file: true, plans: true, limits: true},
	"test-directory":         {value: true},
	"type":                   {value: true},
	"var":                    {value: true, plans: true},
	"var-file":               {value: true, file: true, plans: true},
	"verbose":                {},
}

// IsTofuFlag reports whether OpenTofu has a flag of this name.
func IsTofuFlag(name string) bool {
	_, ok := tofuFlags[name]
	return ok
}

// IsRefused reports whether a verb refuses a flag of OpenTofu, as its help writes it: "-lock=false" or "-state=path".
func IsRefused(verb tfhosts.Verb, word string) bool {
	a := SplitArguments([]string{word})[0]
	return tofuFlags[a.Flag].refused != "" && a.hasValue || word == "-lock=false" && verb.Writes || word == "-destroy" && verb.Name == "apply"
}

// Argument is one argument of a verb: an operand, or a flag with its value.
type Argument struct {
	// Flag is the name of the flag; empty for an operand.
	Flag  string
	Value string

	hasValue bool
}

func (a Argument) String() string {
	switch {
	case a.Flag == "":
		return a.Value
	case a.hasValue:
		return "-" + a.Flag + "=" + a.Value
	}
	return "-" + a.Flag
}

// IsOn reports whether a flag such as -json, -json=true or -json=1 is set. OpenTofu refuses values that are not boolean.
func (a Argument) IsOn() bool {
	on, _ := strconv.ParseBool(a.Value)
	return on || !a.hasValue
}

// IsFlagOn reports whether a flag is set among the words after a verb. The last one counts; unset is the default.
func IsFlagOn(words []string, flag string, unset bool) bool {
	on := unset
	for _, a := range SplitArguments(words) {
		if a.Flag == flag {
			on = a.IsOn()
		}
	}
	return on
}

// OneState reports whether the value is a file that belongs to a single state, as of -out.
func (a Argument) OneState() bool { return tofuFlags[a.Flag].file && !tofuFlags[a.Flag].plans }

// SplitArguments finds the flags among the words after a verb. They are Go flags: they have one
// dash or two, and a value follows "=" or is the next word.
func SplitArguments(words []string) []Argument {
	var all []Argument
	for i := 0; i < len(words); i++ {
		word := words[i]
		if !strings.HasPrefix(word, "-") || word == "-" {
			all = append(all, Argument{Value: word})
			continue
		}
		var a Argument
		a.Flag, a.Value, a.hasValue = strings.Cut(strings.TrimLeft(word, "-"), "=")
		if !a.hasValue && tofuFlags[a.Flag].value && i+1 < len(words) {
			i++
			a.Value = words[i]
			a.hasValue = true
		}
		all = append(all, a)
	}
	return all
}

const defaultLockTimeout = 60 * time.Second

// arguments are the arguments of a verb after tf-hosts has looked at them.
type arguments struct {
	// scope has the flags that decide what a plan contains, and ofScope these flags as they were written.
	scope   fleet.Scope
	ofScope []Argument
	// flags are the others that are passed to OpenTofu's command, operands after them.
	flags    []string
	operands []string
	// savedPlan is the absolute path of the plan to apply, or "".
	savedPlan string
	note      proposal.Note
	// waves has the selectors of each wave.
	waves [][]string

	// variables are the flags -var and -var-file, which are not in flags.
	variables []string

	parallelism      int // of an apply
	planParallelism  int
	rebootsAtOnce    int // 1 without -parallelism: runner.parallelism would take ten hosts down
	wait             time.Duration
	lock             bool // -lock=true was given
	detailedExitcode bool
	autoApprove      bool
	json             bool
	out              string // absolute path of -out
	jsonInto         string // absolute path of -json-into, if the verb plans
}

// parseArguments parses the words after a verb. It refuses flags that would bypass the relay or
// the lock; the error names all of them and has exit code 64.
func parseArguments(verb tfhosts.Verb, words []string, callerDir string, parallelism int) (*arguments, error) {
	a := &arguments{
		parallelism: parallelism,
		// A plan changes nothing, and mostly waits for its hosts.
		planParallelism: 50,
		rebootsAtOnce:   1,
		wait:            defaultLockTimeout,
		scope:           fleet.Scope{Destroy: verb.Name == "destroy", RefreshOnly: verb.Name == "drift"},
	}
	var errs []error
	hint := "remove these flags"
	for _, arg := range SplitArguments(words) {
		flag := tofuFlags[arg.Flag]
		if flag.file && arg.hasValue {
			arg.Value = absolute(callerDir, arg.Value)
		}
		switch {
		case arg.Flag == "":
			a.operands = append(a.operands, arg.Value)
		case flag.refused != "" && (verb.Name != "show" || arg.hasValue): // "show -state" names no file
			errs = append(errs, fmt.Errorf("-%s is not supported: %s", arg.Flag, flag.refused))
		case flag.value && !arg.hasValue:
			errs = append(errs, fmt.Errorf("-%s needs a value", arg.Flag))
		case arg.Flag == "destroy" && verb.Name == "apply" && arg.IsOn():
			errs = append(errs, errors.New("-destroy is not supported"))
			hint = "use the command destroy instead, with your other flags"
		case arg.Flag == "v", arg.Flag == "version": // OpenTofu would print its version instead of running the verb
			errs = append(errs, fmt.Errorf("-%s is not supported: to see everything, use --verbose; to see the version, use --version without a command", arg.Flag))
		case arg.Flag == "dry-run" && verb.Selects:
			errs = append(errs, errors.New("-dry-run is not supported"))
			hint = "use the command plan instead, with your other flags"
		case arg.Flag == "lock" && arg.IsOn():
			a.lock = true
		case arg.Flag == "lock" && verb.Writes:
			errs = append(errs, fmt.Errorf("-lock=false is not supported: %s writes the state, which needs the lock", verb.Command()))
		case arg.Flag == "lock", arg.Flag == "input", arg.Flag == "no-color": // OpenTofu never asks, and Config has the colours
		case arg.Flag == "var", arg.Flag == "var-file":
			a.variables = append(a.variables, arg.String())
		case flag.plans:
			errs = append(errs, a.addToScope(arg))
		case arg.Flag == "json-into" && slices.Contains([]string{"plan", "apply", "destroy", "drift"}, verb.Name):
			a.jsonInto = arg.Value
		case arg.Flag == "json":
			a.json = arg.IsOn()
		case arg.Flag == "parallelism":
			n, err := strconv.Atoi(arg.Value)
			if err != nil || n < 1 {
				errs = append(errs, fmt.Errorf("invalid -parallelism %q: must be at least 1", arg.Value))
			}
			a.parallelism = n
			a.planParallelism = n
			a.rebootsAtOnce = n
		case arg.Flag == "lock-timeout":
			wait, err := time.ParseDuration(arg.Value)
			if err != nil {
				errs = append(errs, fmt.Errorf("invalid -lock-timeout %q: must be a duration such as 60s", arg.Value))
			}
			a.wait = wait
		case arg.Flag == "detailed-exitcode":
			a.detailedExitcode = arg.IsOn()
		case arg.Flag == "auto-approve":
			a.autoApprove = arg.IsOn()
		case arg.Flag == "out":
			a.out = arg.Value
		default:
			a.flags = append(a.flags, arg.String())
		}
	}
	if a.json {
		a.flags = append(a.flags, "-json")
	}
	if verb.Name == "apply" && len(a.operands) > 0 {
		a.savedPlan = absolute(callerDir, a.operands[0])
	}
	return a, tfhosts.WithExit(tfhosts.ExitUsage, hint, errors.Join(errs...))
}

// addToScope adds a flag that decides what a plan contains.
func (a *arguments) addToScope(arg Argument) error {
	s := &a.scope
	a.ofScope = append(a.ofScope, arg)
	lists := map[string]*[]string{"target": &s.Targets, "exclude": &s.Excludes, "target-file": &s.TargetFiles, "exclude-file": &s.ExcludeFiles, "replace": &s.Replace}
	if list := lists[arg.Flag]; list != nil {
		*list = append(*list, arg.Value)
		return nil
	}
	if _, err := strconv.ParseBool(arg.Value); err != nil && arg.hasValue {
		return fmt.Errorf("invalid -%s %q: must be true or false", arg.Flag, arg.Value)
	}
	switch arg.Flag {
	case "destroy":
		s.Destroy = s.Destroy || arg.IsOn()
	case "refresh-only":
		s.RefreshOnly = arg.IsOn()
	case "refresh":
		s.SkipRefresh = !arg.IsOn()
	}
	return nil
}

// refreshesAll reports whether OpenTofu is going to read every resource of the state, and not only some of them.
func (a *arguments) refreshesAll(verb tfhosts.Verb) bool {
	inStages := len(a.waves) > 0 && verb.Name != "plan"
	return verb.Name != "import" && a.savedPlan == "" && !inStages && !a.scope.SkipRefresh && !a.scope.IsLimited()
}

// WithEnvArgs returns the words after a verb, behind those of TF_CLI_ARGS and TF_CLI_ARGS_name. As under tofu, relative
// paths in these variables start in the root module, if there is one.
func WithEnvArgs(verb tfhosts.Verb, words, environ []string, rootModule string) ([]string, error) {
	if len(verb.Tofu) == 0 {
		return words, nil
	}
	extra, err := tofudir.EnvArgs(environ, strings.TrimSuffix(strings.Join(verb.Tofu, " "), " -refresh-only"))
	var all []string
	for _, a := range SplitArguments(extra) {
		if tofuFlags[a.Flag].file {
			a.Value = absolute(rootModule, a.Value)
		}
		all = append(all, a.String())
	}
	return append(all, words...), err
}

func absolute(dir, path string) string {
	if path == "" || path == "-" || filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}

// addresses replaces the names of nodes with the addresses of their resources, in the operands of a verb and in
// -target, -replace and -exclude. It refuses unknown nodes, about which OpenTofu would print an error of syntax.
func (a *arguments) addresses(verb tfhosts.Verb, s *tfhosts.Setup) error {
	isNode := func(word string) bool {
		_, ok := s.Nodes[word]
		return ok
	}
	address := func(word string) (string, error) {
		if !isNode(word) && tofudir.IsCircuit(word) {
			return "", tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("name a step; to see their addresses", tfhosts.Cmd("state", "list")),
				fmt.Errorf("%s is a whole circuit, which only -target and -exclude accept", word))
		}
		if !isNode(word) && isAddress(word) {
			return word, nil
		}
		_, err := NodeNamed(s, word)
		return tfhosts.NodeAddress(word), err
	}
	// A node that is renamed has only one of its names in the setup.
	renamed := false
	if verb.Name == "state-mv" {
		for _, op := range a.operands {
			renamed = renamed || isNode(op) || strings.HasPrefix(op, "terraform_data.nixos[")
		}
	}
	for i, op := range a.operands {
		if verb.Addresses >= 0 && i >= verb.Addresses {
			break
		}
		if renamed && !strings.ContainsAny(op, `["`) && !strings.HasPrefix(op, "terraform_data.") {
			a.operands[i] = tfhosts.NodeAddress(op)
			continue
		}
		resource, err := address(op)
		if err != nil {
			return err
		}
		a.operands[i] = resource
	}
	for name, list := range map[string][]string{"-target": a.scope.Targets, "-replace": a.scope.Replace, "-exclude": a.scope.Excludes} {
		for i, value := range list {
			if name != "-replace" && !isNode(value) && tofudir.IsCircuit(value) { // only the compiled modules show its steps
				continue
			}
			var err error
			if list[i], err = address(value); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	return nil
}

// isAddress reports whether a word can be the address of a resource or module, such as conn3x_file.web__motd, and not
// only a mistyped node, such as prod.ap1.
func isAddress(word string) bool {
	return strings.HasPrefix(word, "module.") || strings.HasPrefix(word, "data.") ||
		strings.Contains(word, ".") && strings.ContainsAny(word, "_[")
}

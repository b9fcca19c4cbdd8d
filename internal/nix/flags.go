package nix

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// flagUse says which commands get a flag.
type flagUse int

const (
	asSetting      flagUse = iota // all of them, as --option
	forEvaluations                // nix eval, nix flake and nix-instantiate
	forFlakes                     // nix eval and nix flake
	forClient                     // none: it changes what this package does, or asks for what it always does
	writesLock                    // none: it is refused
)

// flag is a flag of Nix. Its first name is the one that all tools understand.
type flag struct {
	names, values string
	use           flagUse
}

var flags = []flag{
	{"--show-trace -t", "", forClient},
	{"--print-build-logs -L", "", forClient},
	{"--impure", "", forEvaluations},
	{"--override-input", "INPUT URL", forFlakes},
	{"--option --nix-option", "NAME VALUE", asSetting},
	{"--max-jobs -j", "N", asSetting},
	{"--cores", "N", asSetting},
	{"--builders", "MACHINES", asSetting},
	{"--substituters", "URLS", asSetting},
	{"--extra-substituters", "URLS", asSetting},
	{"--keep-going -k", "", asSetting},
	{"--keep-failed -K", "", asSetting},
	{"--fallback", "", asSetting},
	{"--accept-flake-config", "", asSetting},
	{"--no-eval-cache", "", asSetting},
	{"-I --include", "PATH", forEvaluations},
	{"--override-flake", "FLAKE URL", forEvaluations},
	{"--offline --no-net", "", forFlakes},
	{"--refresh", "", forFlakes},
	{"--no-registries --no-use-registries", "", forFlakes},
	{"--repair", "", forClient},
	{"--log-format", "FORMAT", forClient},
	{"--no-build-output -Q", "", forClient},
	{"--no-update-lock-file", "", forClient},
	{"--no-write-lock-file", "", forClient},
	{"--update-input", "", writesLock},
	{"--recreate-lock-file", "", writesLock},
	{"--commit-lock-file", "", writesLock},
	{"--output-lock-file", "", writesLock},
}

// Flags returns the flags that Config.Options can contain, as in "--max-jobs/-j N".
func Flags() (all []string) {
	for _, f := range flags {
		if f.use != writesLock {
			all = append(all, strings.TrimSpace(strings.ReplaceAll(f.names, " ", "/")+" "+f.values))
		}
	}
	return all
}

// shortJobs matches "-j4", but not OpenTofu's "-json".
var shortJobs = regexp.MustCompile(`^-j(\d+|auto)$`)

// cutFlag returns the flag at the start of args, its name and values, and the arguments after them. words is
// nil if args does not start with a flag of Nix.
func cutFlag(args []string) (f flag, words, rest []string, err error) {
	name, value, joined := strings.Cut(args[0], "=")
	if m := shortJobs.FindStringSubmatch(args[0]); m != nil {
		name, value, joined = "-j", m[1], true
	}
	i := slices.IndexFunc(flags, func(f flag) bool { return slices.Contains(strings.Fields(f.names), name) })
	if i < 0 {
		return f, nil, args, nil
	}
	f, rest = flags[i], args[1:]
	n := len(strings.Fields(f.values))
	switch {
	case f.use == writesLock:
		return f, nil, args, fmt.Errorf(`%s is not supported, because tf-hosts never changes flake.lock; run "nix flake update" first`, name)
	case joined && n != 1: // such as OpenTofu's --refresh=false
		return f, nil, args, nil
	case joined:
		rest = append([]string{value}, rest...)
	}
	if len(rest) < n || slices.ContainsFunc(rest[:n], func(v string) bool { return strings.HasPrefix(v, "--") }) {
		return f, nil, args, fmt.Errorf("%s needs %s", name, f.values)
	}
	words = append(strings.Fields(f.names)[:1], rest[:n]...)
	if name == "--log-format" && !slices.Contains([]string{"raw", "bar", "multiline"}, strings.TrimSuffix(words[1], "-with-logs")) {
		return f, nil, args, fmt.Errorf("--log-format %s is not supported, because tf-hosts shows the builds itself; use -L or --json", words[1])
	}
	return f, words, rest[n:], nil
}

// CutFlag returns the flag of Nix at the start of a command line, with its values, and the arguments after it.
// words is nil if there is none. Relative paths start at dir and become absolute, because Nix runs elsewhere.
func CutFlag(args []string, dir string) (words, rest []string, err error) {
	_, words, rest, err = cutFlag(args)
	if words == nil {
		return nil, rest, err
	}
	relative := map[string]string{"-I": `^([^=:]*=|)([^/=:][^=:]*)$`, "--override-input": relativeFlake, "--override-flake": relativeFlake}
	if pattern, last := relative[words[0]], &words[len(words)-1]; pattern != "" {
		if m := regexp.MustCompile(pattern).FindStringSubmatch(*last); m != nil {
			*last = m[1] + filepath.Join(dir, m[2])
		}
	}
	return words, rest, nil
}

const relativeFlake = `^(path:|git\+file:|)(\..*)$`

// options are the flags of a client, sorted by their use.
type options struct {
	settings, evaluations, flakes []string
	// given has the first name of each flag.
	given map[string]bool
}

// CheckOptions returns an error if args is not valid as Config.Options.
func CheckOptions(args []string) error {
	_, err := parseOptions(args)
	return err
}

func parseOptions(args []string) (o options, err error) {
	o.given = map[string]bool{}
	for len(args) > 0 {
		f, words, rest, err := cutFlag(args)
		if err != nil {
			return o, err
		} else if words == nil {
			return o, fmt.Errorf(`unknown flag %q; write a setting of Nix as "--option", "NAME", "VALUE"`, args[0])
		}
		args, o.given[words[0]] = rest, true
		switch name, off := strings.CutPrefix(strings.TrimPrefix(words[0], "--"), "no-"); {
		case f.use == forEvaluations:
			o.evaluations = append(o.evaluations, words...)
		case f.use == forFlakes:
			o.flakes = append(o.flakes, words...)
		case name == "log-format" && strings.HasSuffix(words[1], "-with-logs"):
			o.given["--print-build-logs"] = true
		case name == "build-output":
			o.given["--print-build-logs"] = false
		case f.use == forClient:
		case name == "option":
			o.settings = append(o.settings, words...)
		default:
			o.settings = append(o.settings, "--option", name, append(words, fmt.Sprint(!off))[1])
		}
	}
	return o, nil
}

// Overrides returns the flags that replace inputs of flakes, with their values.
func (c *Client) Overrides() (words []string) {
	for i, word := range c.options.flakes {
		if word == "--override-input" {
			words = append(words, c.options.flakes[i:i+3]...)
		}
	}
	return words
}

// argv returns the command line of a tool, with those flags of the user that the command understands.
func (c *Client) argv(tool string, args ...string) []string {
	argv := []string{tool}
	if c.cfg.BinDir != "" {
		argv[0] = filepath.Join(c.cfg.BinDir, tool)
	}
	argv = slices.Concat(argv, []string{"--extra-experimental-features", "nix-command flakes"}, c.options.settings, args)
	readsFlake := tool == "nix" && (args[0] == "eval" || args[0] == "flake")
	if readsFlake {
		// --no-update-lock-file would let inputs with uncommitted changes pass; see unlockedInputs.
		argv = slices.Concat(argv, c.options.flakes, []string{"--no-write-lock-file"})
	}
	if readsFlake || tool == "nix-instantiate" {
		// Only the whole trace is sure to contain the user's files. errorText shortens it.
		argv = slices.Concat(argv, c.options.evaluations, []string{"--show-trace"})
	}
	if tool != "nix" && c.options.given["--offline"] { // this is what the flag means to nix
		argv = append(argv, "--option", "substitute", "false", "--option", "tarball-ttl", "4294967295")
	}
	return argv
}

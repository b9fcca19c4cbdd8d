package steps

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func commandType() *Type {
	return &Type{
		Name: "command", runsPrograms: true, Acts: true,
		Doc: "Runs a command when the step is new, and when an argument or a trigger changes. creates, removes and unless are conditions: if you set any of them, the command instead runs whenever one is not met. If one is still not met afterwards, the step fails. Every plan checks the conditions, and the apply checks them again right before it runs the command, and after the handlers. So a command that sets a password must have no condition.",
		Attributes: []Attribute{
			{Name: "command", Type: String, Doc: "A command line for /bin/sh. Set either command or argv."},
			{Name: "argv", Type: StringList, Doc: "A program and its arguments, which run without a shell."},
			{Name: "creates", Type: String, check: checkPath, Doc: "A path that the command creates. The condition is met if the path exists."},
			{Name: "removes", Type: String, check: checkPath, Doc: "A path that the command removes. The condition is met if the path does not exist."},
			{Name: "unless", Type: String, InCheck: "unless", Doc: "A command line for /bin/sh, which must not change the host. The condition is met if it exits with 0."},
			triggersAttribute("When it changes, the command runs again, unless its conditions are met."),
			{Name: "environment", Type: StringMap, InCheck: "unless", check: checkEnvironment, Doc: "Additional environment variables."},
			{Name: "environment_wo", Type: StringMap, WriteOnly: true, check: checkEnvironment, Doc: "Secret environment variables, which are never stored, so a new value alone does not run the command; use stdin_wo for that. A plan runs unless without them. While the command runs, root and the user of the command can read them on the host."},
			{Name: "stdin", Type: String, Doc: "The standard input of the command. By default it is empty."},
			{Name: "stdin_wo", Type: String, WriteOnly: true, Doc: "Secret standard input, which is never stored. When it changes, the command runs again, unless its conditions are met."},
			{Name: "stdin_hmac", Type: String, Computed: true, HMACOf: "stdin_wo", same: sameSecret, Doc: "An HMAC of stdin_wo, to detect changes."},
			{Name: "working_dir", Type: String, InCheck: "unless", check: checkDirectory, Doc: "The working directory. Default /."},
			{Name: "run_as", Type: String, InCheck: "unless", check: checkAccount, Doc: "The user that runs the command. By default it is the user that runs the steps."},
			{Name: "timeout", Type: String, Inert: true, check: checkDuration, Doc: "How long the command can take before it is stopped. By default there is no limit."},
			{Name: "exit_codes", Type: IntList, Default: []int64{0}, Doc: "Exit codes that mean success."},
			{Name: "store_output", Type: Bool, Default: true, Inert: true, Doc: "Store the output in stdout and stderr."},
			{Name: "stdout", Type: String, Computed: true, Sensitive: true, Doc: "The first 4 KiB of the output. Invalid UTF-8 is replaced."},
			{Name: "stderr", Type: String, Computed: true, Sensitive: true, Doc: "The last 4 KiB of the error output."},
			{Name: "exit_code", Type: Int, Computed: true, Doc: "The exit code."},
			{Name: "satisfied", Type: Bool, Computed: true, Doc: "Whether all conditions are met. Without conditions, it is true."},
		},
		check: checkCommand,
		predict: func(s *Step, computed Values) error {
			computed["satisfied"] = true
			if s.isDue() || s.Prior["satisfied"] == false {
				for _, name := range []string{"stdout", "stderr", "exit_code"} {
					computed[name] = Unknown{}
				}
			}
			return nil
		},

		want: func(s *Step) (Wanted, error) {
			if len(s.guards()) > 0 { // the guards decide, even if a trigger has changed
				return Wanted{Values: Values{"satisfied": true}}, nil
			}
			return Wanted{Act: s.isDue()}, nil
		},
		queue:   "commands", // one for all, because an edited command has nothing in common with its earlier version
		observe: each(readGuards, guardArguments, parseSatisfied),
		apply:   applyCommand,
	}
}

// sameSecret compares two HMACs. HMACs of different keys count as equal, so that a new key does not run the command
// again.
func sameSecret(want, got string) bool {
	keyOf := func(hmac string) string { return hmac[:strings.LastIndexByte(hmac, ':')+1] }
	return want == got || keyOf(want) != keyOf(got)
}

// guards returns the guards of a command (creates, removes and unless), for messages.
func (s *Step) guards() []string {
	var all []string
	for _, name := range []string{"creates", "removes"} {
		if s.Args.Has(name) {
			all = append(all, fmt.Sprintf("%s = %q", name, s.Args.Text(name)))
		}
	}
	if s.Args.Has("unless") {
		all = append(all, "unless") // without its command line, which may be sensitive
	}
	return all
}

// IsConditional reports whether the step is a command with creates, removes or unless.
func (s *Step) IsConditional() bool { return s.Type.Name == "command" && len(s.guards()) > 0 }

func checkEnvironment(v any) string {
	for name := range v.(map[string]string) {
		if !regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`).MatchString(name) {
			return fmt.Sprintf("%q is not the name of a variable", name)
		}
	}
	return ""
}

func checkCommand(args Values, errs *ArgumentErrors) {
	checkExactlyOne(args, errs, "command", "argv")
	if args.Has("argv") && len(args.List("argv")) == 0 {
		errs.add("argv", "must not be empty")
	}
	checkAtMostOne(args, errs, "stdin", "stdin_wo")
}

// Reading

var readGuards = execAsFunction + loadScript("command/read.sh")

// guardArguments returns the arguments for readGuards.
func guardArguments(s *Step) []string {
	check := s.Args.Text("unless")
	if check != "" {
		check = s.shellScript(quoteAll([]string{"/bin/sh", "-c", check}))
	}
	return []string{s.Args.Text("creates"), s.Args.Text("removes"), check}
}

// shellScript returns a script that runs a command with the environment, the working directory and the user of
// the step.
func (s *Step) shellScript(command string) string {
	var exports strings.Builder
	for _, name := range []string{"environment", "environment_wo"} {
		env := s.Args.Map(name)
		for _, k := range tfhosts.SortedNames(env) {
			fmt.Fprintf(&exports, "export %s=%s\n", k, quote(env[k]))
		}
	}
	dir := cmp.Or(s.Args.Text("working_dir"), "/")
	return fmt.Sprintf("cd %s || exit 93\nexec_as %s %s %s\n", quote(dir), quote(s.Args.Text("run_as")), quote(exports.String()), command)
}

var (
	environmentFunction = loadScript("command/environment.sh")
	newLogin            = environmentFunction + loadScript("command/login.sh")
	execAsFunction      = entryFunction + declare(map[string]string{"new_login": newLogin}) + loadScript("command/user.sh")
)

// limited returns a command that runs argv for at most some seconds.
func limited(seconds int, argv ...string) string {
	return quoteAll(append([]string{"/bin/sh", "-c", limitTime, "sh", strconv.Itoa(seconds)}, argv...))
}

var limitTime = loadScript("command/timeout.sh")

// noLimit is for commands and guards of the user, which have no time limit. If the connection is
// lost, the wait for them ends earlier.
const noLimit = 365 * 24 * time.Hour

// killAfter is how long limitTime waits before it kills a command that does not end.
const killAfter = 5 * time.Second

// Running

var (
	captured   = loadScript("command/capture.sh")
	runCommand = readGuards + captured + loadScript("command/run.sh")
)

func applyCommand(ctx context.Context, h *Host, s *Step, _ Reading, _ Plan) (*Reading, error) {
	argv := s.Args.List("argv")
	if argv == nil {
		argv = []string{"/bin/sh", "-c", s.Args.Text("command")}
	}
	limit, line := noLimit, quoteAll(argv)
	if s.Args.Has("timeout") {
		seconds := s.seconds("timeout")
		limit, line = time.Duration(seconds)*time.Second, limited(seconds, argv...)
	}
	var output string
	c := change{script: runCommand, args: append([]string{s.shellScript(line)}, guardArguments(s)...), output: &output, limit: limit + killAfter + time.Minute}
	// By default, stdin is /dev/null. Some programs, such as rg, read an empty pipe instead of the working directory.
	if text := s.Args.Text("stdin") + s.Args.Text("stdin_wo"); text != "" { // one of them
		c.input = strings.NewReader(text)
	}
	after, err := h.change(ctx, s, "run", c)
	if err != nil {
		return after, err
	}
	if output == "met\n" {
		return &Reading{Exists: true, Values: Values{"satisfied": true}}, errDone
	}
	code, stdout, stderr, err := parseOutput(output)
	if err != nil {
		return after, err
	}
	if after != nil && after.Err == nil {
		after.Values["exit_code"] = int64(code)
		if s.Args["store_output"] != false {
			after.Values["stdout"], after.Values["stderr"] = stdout, stderr
		}
	}
	success, _ := s.Args["exit_codes"].([]int64)
	switch {
	case code == 0 && success == nil, slices.Contains(success, int64(code)):
		if after != nil && after.Values["satisfied"] == false {
			return after, fmt.Errorf("the command on %q succeeded, but a condition is still not met: %s", h.cfg.Name, strings.Join(s.guards(), ", "))
		}
		return after, nil
	case limit != noLimit && (code == 124 || code == 137):
		return after, fmt.Errorf("the command on %q took longer than %v and was stopped: %s", h.cfg.Name, limit, endOf(stderr, 5))
	}
	if strings.TrimSpace(stderr) == "" && stdout != "" {
		stderr = "the output is not shown, because it can contain secrets; to see it here, add >&2 to the command"
	}
	// No message quotes a command line. It may contain a sensitive value, and OpenTofu does not tell providers which ones are.
	return after, &ScriptError{Host: h.cfg.Name, What: "the command", Code: code, Output: strings.TrimSpace(endOf(stderr, 20))}
}

// parseOutput parses what captured prints. The host can print any sizes.
func parseOutput(output string) (code int, stdout, stderr string, err error) {
	if len(output) > 3*maxCaptured { // both outputs, and their sizes
		return 0, "", "", errTooLarge
	}
	var out, errs int
	sizes, rest, _ := strings.Cut(output, "\n")
	if _, err := fmt.Sscanf(sizes, "%d %d %d", &code, &out, &errs); err != nil || out < 0 || out > len(rest) || errs < 0 || errs > len(rest)-out {
		return 0, "", "", errAnswer
	}
	valid := func(s string) string { return strings.ToValidUTF8(s, string(utf8.RuneError)) }
	return code, valid(rest[:out]), valid(rest[out : out+errs]), nil
}

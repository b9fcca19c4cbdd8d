package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/internal/lines"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

type execOptions struct {
	on, variables []string
	sudo          bool
	timeout       time.Duration
}

func newExecCommand(p *program) *cobra.Command {
	opts := &execOptions{}
	c := &cobra.Command{
		Use:   "exec HOST... -- COMMAND [ARG...]",
		Short: "run a command on many hosts",
		Long: `Runs a command on the selected nodes and hosts of circuits, up to
runner.parallelism at once. It logs in as an apply does, but becomes root only
with --sudo.

The command runs without a shell. If you need one, start it yourself:
-- sh -c 'cd /etc && ls'. The stdin of the command is empty.

Each line of the output begins with the name of its host. Control characters
are replaced. With --json, they are kept, and stdout has one object for each
host: {"node", "code", "stdout", "stderr", "seconds"}, or "error" instead of
"code" if there is no exit code. Invalid UTF-8 is then replaced, and more than
8 MiB of output is an error.

The exit code is the highest exit code of the commands. It is 6 if no command
failed, but tf-hosts could not log in to a host, lost the connection or reached
the --timeout. Such a command may still be running on its host.`,
		Example:           "  tf-hosts exec --on 'prod.*' -- uptime\n  tf-hosts exec --on '@web,!prod.app3' --sudo -- systemctl restart nginx",
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: p.completeHosts,
		RunE: func(c *cobra.Command, args []string) error {
			if dashes := slices.Index(args, "--"); dashes > 0 && len(opts.on) == 0 && c.ArgsLenAtDash() < 0 { // hosts and more flags come first
				c.Flags().SetInterspersed(true)
				if err := c.Flags().Parse(args[:dashes]); err != nil {
					return flagError(c, err)
				}
				opts.on, args = append(opts.on, c.Flags().Args()...), args[dashes+1:]
			}
			return runExec(c.Context(), p, opts, args)
		},
	}
	c.Flags().StringArrayVar(&opts.on, "on", nil, "run it on `HOSTS`: names, patterns or @tags, separated by commas; ! excludes, '*' is all")
	c.Flags().BoolVar(&opts.sudo, "sudo", false, "run the command as root")
	c.Flags().DurationVar(&opts.timeout, "timeout", 10*time.Minute, "stop waiting after `TIME`; 0 waits forever")
	addTofuVariables(c, &opts.variables, "the hosts of circuits")
	c.Flags().SetInterspersed(false) // what follows the command is its own
	return c
}

// execResult is the result of the command on one host.
type execResult struct {
	Node    string  `json:"node"`
	Code    *int    `json:"code,omitempty"` // nil if there is none
	Stdout  string  `json:"stdout"`
	Stderr  string  `json:"stderr"`
	Seconds float64 `json:"seconds"`
	Error   string  `json:"error,omitempty"`
}

func runExec(ctx context.Context, p *program, opts *execOptions, argv []string) error {
	usage := func(err error) error {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("exec", "--on", "*", "--", "uptime")), err)
	}
	switch {
	case len(opts.on) == 0:
		return usage(errors.New(`name the hosts before "--", or with --on`))
	case len(argv) == 0:
		return usage(errors.New("the command is missing"))
	case opts.timeout < 0:
		return usage(errors.New("--timeout must not be negative"))
	}
	var results []execResult
	err := p.withLogins(ctx, opts.on, opts.variables, func(s *tfhosts.Setup, logins []login) error {
		results = make([]execResult, len(logins))
		errs := make([]error, len(logins))
		slots := make(chan struct{}, s.Runner.AtOnce())
		tfhosts.All(len(logins), func(i int) { results[i], errs[i] = execOn(ctx, p, opts, argv, logins[i], slots) })
		return cmp.Or(errs...)
	})
	if results == nil {
		return err
	}
	if ctx.Err() != nil {
		return errors.Join(fmt.Errorf("%w; commands may still be running on their hosts", context.Cause(ctx)), err)
	}
	if n := failedOn(results); n > 0 {
		code := execCode(results)
		err = errors.Join(tfhosts.WithExit(code, shellHint(code, argv), fmt.Errorf("the command failed on %d of %s", n, english.Plural(len(results), "host", ""))), err)
	}
	return err
}

// execCode returns the highest exit code of the commands. If no command failed, but a host has
// no result, it returns 6.
func execCode(results []execResult) int {
	worst, missing := 0, false
	for _, r := range results {
		if r.Code == nil {
			missing = true
		} else {
			worst = max(worst, *r.Code)
		}
	}
	if worst == 0 && missing {
		return tfhosts.ExitNodesFailed
	}
	return worst
}

// shellHint returns a hint if the whole command was quoted as one word, as for ssh. Without a shell, that is the name
// of a program, which the host does not find (exit code 127).
func shellHint(code int, argv []string) tfhosts.Hint {
	if code != 127 || len(argv) != 1 || !strings.ContainsAny(argv[0], " \t\n") {
		return nil
	}
	return tfhosts.Advise("the command runs without a shell; to start one, end it with", tfhosts.Flag("--", "sh", "-c", argv[0]))
}

func failedOn(results []execResult) int {
	n := 0
	for _, r := range results {
		if r.Code == nil || *r.Code != 0 {
			n++
		}
	}
	return n
}

// execScript also searches directories that are missing from PATH without a login shell. The
// host's own PATH comes first.
const execScript = `PATH=$PATH:/run/current-system/sw/bin:/nix/var/nix/profiles/default/bin:/usr/sbin:/usr/bin:/sbin:/bin
export PATH
exec "$@"`

// noLimit is a limit that no command reaches.
const noLimit = 10 * 365 * 24 * time.Hour

// execOn runs the command on one host and prints its output. The error is one of printing.
func execOn(ctx context.Context, p *program, opts *execOptions, argv []string, host login, slots chan struct{}) (execResult, error) {
	cmd := remote.Command{Script: execScript, Args: argv, Become: opts.sudo, Timeout: cmp.Or(opts.timeout, noLimit)}
	var stdout, stderr *lines.Writer
	if !p.json {
		stdout, stderr = lines.Prefix(p.stdout, host.name+": "), lines.Prefix(p.log, host.name+": ")
		cmd.Stdout, cmd.Stderr = stdout, stderr
	}
	res := execResult{Node: host.name}
	start := time.Now()
	out, err := runOn(ctx, host, cmd, slots)
	if host.ifOff != nil && remote.IsOff(err) && ctx.Err() == nil {
		p.log.Event(host.ifOff(err))
		return execResult{Code: new(0)}, nil
	}
	res.Seconds = time.Since(start).Seconds()
	res.Stdout, res.Stderr = string(out.Stdout), string(out.Stderr)
	if err == nil {
		res.Code = &out.Code
	} else {
		res.Error = err.Error()
		if ctx.Err() == nil {
			p.log.Event(tfhosts.Event{Kind: tfhosts.EventError, Node: host.name, Message: tfhosts.Printable(res.Error)})
		}
	}
	if !p.json {
		err = errors.Join(stdout.Flush(), stderr.Flush())
	} else {
		err = json.NewEncoder(p.stdout).Encode(res)
	}
	if err != nil {
		err = fmt.Errorf("printing the output: %w", err)
	}
	return execResult{Code: res.Code}, err // the output of all hosts may not fit into the memory
}

// runOn logs in, and only then waits for one of the slots, so that a dead host has none.
func runOn(ctx context.Context, host login, cmd remote.Command, slots chan struct{}) (remote.Result, error) {
	if ctx.Err() != nil {
		return remote.Result{}, context.Cause(ctx)
	}
	if host.err != nil {
		return remote.Result{}, host.err
	}
	conn, err := host.pool.Dial(ctx, host.target)
	if err != nil {
		return remote.Result{}, err
	}
	defer conn.Close()
	slots <- struct{}{}
	defer func() { <-slots }()
	if ctx.Err() != nil {
		return remote.Result{}, context.Cause(ctx)
	}
	return conn.Run(ctx, cmd)
}

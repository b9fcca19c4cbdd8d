package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

type passOptions struct {
	host, keyFile, hostKey, sudoPasswordFile string
	sshOpts                                  []string
	noSudo, noGuard, check                   bool
}

func newPassCommand(p *program) *cobra.Command {
	opts := &passOptions{}
	c := &cobra.Command{
		Use:   "pass CIRCUIT...",
		Short: "run circuits on one host, without OpenTofu or a state",
		Long: `This command is experimental, and may change or go away.

Runs the steps of circuits on this machine, or on the host in --host. It
ignores the hosts and the ssh block in the circuits. CIRCUIT is a file, or a
directory with *.circuit.hcl and *.tf files. A pass changes only one host, so it
stays within any batch_size and max_failures.

First, pass reads the host and prints what it will change. Then it runs the
steps in order, and checks the result of each. It does not touch attributes
that you have not set. If a step fails, the later steps of its circuit are
skipped. Nothing is retried: run the command again to continue.

With --host, pass logs in again at the end. If that fails, the host undoes the
changes to sshd, sudo, PAM, login keys, the network and the firewall.

There is no state, so pass runs some steps only after a change. A handler runs
if a step that notifies it has changed something, or if its unit has failed. A
reboot, and a command without "creates" or "unless", run if an earlier step has
changed something.

Circuits for pass cannot use variables, data sources, modules or other
resources, because these need OpenTofu.

With --host, a user other than root runs the steps with sudo, unless you use
--no-sudo. On this machine, the steps run as your user. To run them as root, use
"sudo tf-hosts pass".

The exit code is 0 if the host matches all steps, 1 if a step failed or was
skipped or rolled back, 2 if --check found a difference, and 64 if a circuit is
invalid.`,
		Example: "  tf-hosts pass web.circuit.hcl --check\n  tf-hosts pass web.circuit.hcl --host ssh://deploy@web1.example.org",
		Args:    cobra.ArbitraryArgs,
		RunE:    func(c *cobra.Command, args []string) error { return runPass(c.Context(), p, opts, args) },
	}
	f := c.Flags()
	f.StringVar(&opts.host, "host", "", "connect to `ADDRESS`, as ssh://[USER@]HOST[:PORT]; the default is this machine")
	f.StringVar(&opts.keyFile, "key-file", "", "log in with the private key in `FILE`")
	f.StringVar(&opts.hostKey, "host-key", "", "accept only this public `KEY` of the host")
	f.StringArrayVar(&opts.sshOpts, "ssh-opt", nil, "set an OpenSSH `OPTION`, as Key=Value; can be repeated")
	f.StringVar(&opts.sudoPasswordFile, "sudo-password-file", "", "read the sudo password from the first line of `FILE`")
	f.BoolVar(&opts.noSudo, "no-sudo", false, "do not use sudo")
	f.BoolVar(&opts.noGuard, "no-guard", false, "keep changes even if they break the login")
	f.BoolVar(&opts.check, "check", false, "only print the plan; exit with 2 if the host differs")
	return c
}

func runPass(ctx context.Context, p *program, opts *passOptions, args []string) error {
	if len(args) == 0 {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("pass", "FILE"+language.Suffix)), errors.New("pass needs a circuit"))
	}
	program, err := parseCircuits(ctx, p, args)
	if err != nil {
		return err
	}
	program.Warn(p.log.Event)
	target, err := passTarget(opts)
	if err != nil {
		return tfhosts.WithExit(tfhosts.ExitUsage, "--host ssh://USER@HOST:PORT", err)
	}
	name := target.Host
	if name == "" {
		name, _ = os.Hostname() // without a name, expressions can only use a single host
	}
	pass, err := steps.NewPass(program, name)
	if err != nil {
		return err
	}
	guard := steps.NewGuard()
	host, done, err := passHost(p, opts, target, guard)
	if err != nil {
		return err
	}
	out := &passPrinter{w: p.stdout, silent: p.json}
	results, err := pass.Run(ctx, host, steps.PassOptions{Check: opts.check, Planned: out.planned, Done: out.done})
	outcome := steps.PassOutcome(results)
	var lockout *steps.LockoutError
	if err == nil && !opts.check {
		if lockout = guard.Confirm(ctx, outcome != steps.Failed); lockout != nil {
			outcome = steps.Outcome(lockout.Status)
		}
	}
	if err := errors.Join(err, done()); err != nil {
		return err
	}
	if p.json {
		out.err = printJSON(p.stdout, "the results", newPassJSON(host.Name(), outcome, out.summary, results))
	} else {
		out.printf("%s: %s\n", host.Name(), passWord(outcome))
	}
	switch {
	case out.err != nil:
		return out.err
	case lockout != nil:
		return tfhosts.WithExit(tfhosts.ExitFailed, lockout.Hint, errors.New(strings.Join(append([]string{lockout.String()}, lockout.Log...), "\n")))
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case outcome == steps.Failed:
		return tfhosts.Exit(tfhosts.ExitFailed)
	case outcome == steps.Drifted:
		return tfhosts.Exit(tfhosts.ExitChanges)
	}
	return nil
}

// passTarget returns the host in --host, or nothing for this machine.
func passTarget(opts *passOptions) (remote.Target, error) {
	if opts.host == "" {
		if opts.keyFile != "" || opts.hostKey != "" || len(opts.sshOpts) > 0 || opts.sudoPasswordFile != "" {
			return remote.Target{}, errors.New("--key-file, --host-key, --ssh-opt and --sudo-password-file need --host")
		}
		return remote.Target{}, nil
	}
	u, err := url.Parse(opts.host)
	switch {
	case err != nil || u.Scheme != "ssh" || u.Hostname() == "": // the errors do not repeat the URL, which can contain a password
		return remote.Target{}, errors.New("invalid --host: must be ssh://USER@HOST")
	case u.Path != "" && u.Path != "/" || u.RawQuery != "" || u.Fragment != "":
		return remote.Target{}, errors.New("invalid --host: can contain only a user, a host and a port")
	}
	if _, secret := u.User.Password(); secret {
		return remote.Target{}, errors.New("--host must not contain a password; log in with a key")
	}
	t := remote.Target{
		Name: u.Hostname(), Host: u.Hostname(), User: u.User.Username(), KeyFile: opts.keyFile, HostKey: opts.hostKey,
		Options: opts.sshOpts, Become: remote.Become{PasswordFile: opts.sudoPasswordFile},
	}
	if u.Port() != "" {
		t.Options = append([]string{"Port=" + u.Port()}, t.Options...)
	}
	return t, nil
}

// passHost returns the host to run on, and a function that closes its connection.
func passHost(p *program, opts *passOptions, target remote.Target, guard *steps.Guard) (host *steps.Host, done func() error, err error) {
	if target.Host == "" {
		host = steps.NewHost(steps.Config{Events: p.log.Event, Unguarded: "pass has no login to try without --host"})
		return host, host.Close, nil
	}
	dir, err := stateDirOf(p.env)
	if err != nil {
		return nil, nil, err
	}
	if err := workdir.MakePrivate(dir); err != nil {
		return nil, nil, err
	}
	pool := remote.NewPool(remote.Config{
		KnownHosts: filepath.Join(dir, "known_hosts"), OnlyKnownHosts: true, Events: p.log.Event, Person: p.person, Logins: p.logins,
		HostKeyFlag: "--host-key", PasswordFlag: "--sudo-password-file",
	})
	login := steps.Config{
		Name: target.Host, Become: !opts.noSudo, Events: p.log.Event, Unguarded: "of --no-guard",
		Dial: func(ctx context.Context) (*remote.Conn, error) { return pool.Dial(ctx, target) },
	}
	cfg, again := login, target
	again.RetryRefused = true // after a rollback
	login.Dial = func(ctx context.Context) (*remote.Conn, error) { return pool.Dial(ctx, again) }
	if !opts.noGuard {
		cfg.Guard, cfg.LogIn = guard, func() *steps.Host { return steps.NewHost(login) }
	}
	host = steps.NewHost(cfg)
	return host, func() error { return errors.Join(host.Close(), pool.Close()) }, nil
}

// passWord returns the outcome of a pass in words. JSON has the outcome itself.
func passWord(outcome steps.Outcome) string {
	switch outcome {
	case steps.Converged:
		return "unchanged"
	case steps.Drifted:
		return "needs changes"
	}
	return string(outcome)
}

// passPrinter prints the plan and the results of a pass.
type passPrinter struct {
	w       io.Writer
	silent  bool
	err     error
	summary steps.PassSummary
}

func (o *passPrinter) printf(format string, args ...any) {
	if o.err == nil && !o.silent {
		_, o.err = fmt.Fprintf(o.w, format, args...)
	}
}

func (o *passPrinter) planned(all []steps.PassResult) {
	o.summary = steps.Summarize(all)
	width := 0
	for _, r := range all {
		width = max(width, len(r.Name))
	}
	for _, r := range all {
		action := string(cmp.Or(r.Plan.Action, steps.Skip))
		if r.Plan.Action == steps.None {
			action = "unchanged"
		}
		o.printf("%-*s  %s\n", width, r.Name, action)
		if r.Plan.Action == steps.Create {
			o.printf("    does not exist\n")
		} else {
			for _, d := range r.Plan.Differences {
				o.printf("    %s\n", tfhosts.Printable(d.String()))
			}
		}
		for _, name := range r.Plan.Unobservable {
			o.printf("    %s: cannot be read\n", name)
		}
		if r.Plan.Reason != "" {
			o.printf("    %s\n", tfhosts.Printable(r.Plan.Reason))
		}
		if r.Err != nil {
			o.printf("    %s\n", indented(r.Err))
		}
	}
	o.printf("%s\n", o.summary)
}

func (o *passPrinter) done(r steps.PassResult) {
	switch outcome := r.Outcome(); outcome {
	case steps.Converged:
	case steps.Failed:
		o.printf("%s: failed: %s\n", r.Name, indented(r.Err))
	case steps.Skipped:
		o.printf("%s: skipped: %s\n", r.Name, tfhosts.Printable(r.Plan.Reason))
	default:
		o.printf("%s: %s\n", r.Name, outcome)
	}
}

func indented(err error) string {
	return strings.ReplaceAll(tfhosts.Printable(err.Error()), "\n", "\n    ")
}

// passJSON is the document of --json.
type passJSON struct {
	Host      string            `json:"host"`
	Outcome   steps.Outcome     `json:"outcome"`
	Plan      steps.PassSummary `json:"plan"`
	Resources []passStepJSON    `json:"resources"`
}

type passStepJSON struct {
	Address      string           `json:"address"`
	Action       steps.Action     `json:"action"`
	Outcome      steps.Outcome    `json:"outcome"`
	Differences  []differenceJSON `json:"differences,omitempty"`
	Unverified   []differenceJSON `json:"unverified,omitempty"`
	Unobservable []string         `json:"unobservable,omitempty"`
	Reason       string           `json:"reason,omitempty"`
	Error        string           `json:"error,omitempty"`
}

type differenceJSON struct {
	Field string `json:"field"`
	Want  string `json:"want"`
	Got   string `json:"got"`
}

func differencesJSON(differences []steps.Difference) []differenceJSON {
	var all []differenceJSON
	for _, d := range differences {
		want, got := d.Texts()
		all = append(all, differenceJSON{d.Name, want, got})
	}
	return all
}

func newPassJSON(host string, outcome steps.Outcome, plan steps.PassSummary, results []steps.PassResult) passJSON {
	doc := passJSON{Host: host, Outcome: outcome, Plan: plan, Resources: []passStepJSON{}}
	for _, r := range results {
		s := passStepJSON{
			Address: r.Name, Action: cmp.Or(r.Plan.Action, steps.Skip), Outcome: r.Outcome(), Reason: r.Plan.Reason,
			Differences: differencesJSON(r.Plan.Differences), Unverified: differencesJSON(r.Unverified()), Unobservable: r.Plan.Unobservable,
		}
		if r.Err != nil {
			s.Error = r.Err.Error()
		}
		doc.Resources = append(doc.Resources, s)
	}
	return doc
}

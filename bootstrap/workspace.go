package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/bootstrap/module"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/tfgen/explain"
)

// Files in the directory of a run.
const (
	graphFile    = "main.tf.json"
	planFile     = "plan"
	dataDir      = "data"
	lockFile     = ".terraform.lock.hcl"
	stdoutSuffix = ".stdout"
	stderrSuffix = ".stderr"
)

// workspace is the directory in which OpenTofu runs, with its configuration and environment.
type workspace struct {
	*Config
	args   *arguments
	dir    *workdir.Dir
	engine *tofu.Engine // without a path if the verb does not run OpenTofu
	env    []string
	// state is the one that OpenTofu works on.
	state *state.State
	// failed reports whether the deploy of a node failed in this run.
	failed func(node string) bool

	// circuits are those of the setup, if the verb needs them, and tree is their configuration with
	// that of all modules. Without circuits, it is empty.
	circuits *circuit.Program
	tree     *module.Tree
	// shape is the part of the configuration that determines the result of "tofu init".
	shape       []byte
	initialized bool
	// upgrade makes init ignore the pinned versions of the providers, and pin the newest ones.
	upgrade bool
	// steps serves the provider of the host steps, and serving is its part for the current
	// commands. Both are nil if no step needs it.
	steps   *provider.Server
	serving *provider.Serving
}

// newWorkspace finds OpenTofu, if the verb needs it, and reads the circuits. failed reports whether the deploy of a node
// failed.
func newWorkspace(ctx context.Context, cfg *Config, args *arguments, dir *workdir.Dir, failed func(node string) bool) (*workspace, error) {
	w := &workspace{Config: cfg, args: args, dir: dir, failed: failed, tree: &module.Tree{}}
	if len(cfg.Verb.Tofu) == 0 {
		w.engine = &tofu.Engine{}
		return w, nil
	}
	var err error
	if len(cfg.Setup.Circuits) > 0 && readsCircuits(cfg.Verb) {
		if w.circuits, err = cfg.readCircuits(); err != nil {
			return nil, err
		}
		w.warnOfVariables()
	}
	find := cfg.Engine
	find.Check = w.checkEngine
	if w.engine, err = tofu.Get(ctx, find); err != nil && ctx.Err() != nil {
		return nil, interrupted(ctx, "while looking for OpenTofu")
	}
	return w, err
}

// file returns the path of a file in the workspace.
func (w *workspace) file(name string) string { return filepath.Join(w.dir.RunPath, name) }

// newPlan returns the path of a plan file. name describes its purpose.
func (w *workspace) newPlan(name string) string {
	if name == "" {
		return w.file(planFile)
	}
	path := w.file(planFile + "-" + name)
	for n := 2; ; n++ {
		if _, err := os.Stat(path); err != nil {
			return path
		}
		path = w.file(planFile + "-" + name + "-" + strconv.Itoa(n))
	}
}

// command is one command of OpenTofu.
type command struct {
	args []string
	// stdout receives the output while the command runs, and stderr the errors and warnings. The default of stderr is
	// Config.Stderr.
	stdout, stderr io.Writer
	stdin          io.Reader
	// env is added to the environment.
	env []string
}

// run runs a command of OpenTofu and returns its exit code. If ctx ends, OpenTofu stores its state
// and exits.
func (w *workspace) run(ctx context.Context, c command) (int, error) {
	name := c.args[0]
	if err := interrupted(ctx, "before tofu "+name); err != nil {
		return 0, err
	}
	if !w.Color && !w.isBrief(name) {
		words := 1
		if name == "state" {
			words = 2
		}
		c.args = slices.Insert(slices.Clone(c.args), words, "-no-color")
	}
	stdout := w.explained(ctx, c.args, c.stdout, nil) // a plan must show the paths that it is going to write
	stderr := w.explained(ctx, c.args, cmp.Or(c.stderr, w.Stderr), w.tree.SourcePaths)
	code, err := w.engine.Run(ctx, tofu.Command{
		Args: c.args, Dir: w.dir.RunPath, Env: slices.Concat(w.env, c.env), // the last of a name counts
		StdoutFile: w.file(name + stdoutSuffix), StderrFile: w.file(name + stderrSuffix),
		Stdout: stdout, Stderr: stderr, Stdin: c.stdin,
	})
	return code, errors.Join(err, stdout.Flush(), stderr.Flush())
}

// runChecked runs a command of OpenTofu, and returns why it failed.
func (w *workspace) runChecked(ctx context.Context, c command) error {
	code, err := w.run(ctx, c)
	if err == nil && code != 0 {
		err = w.failure(ctx, c.args[0], code)
	}
	return err
}

// flusher is a writer that may hold text back until Flush.
type flusher interface {
	io.Writer
	Flush() error
}

// isBrief reports whether a person sees only what a command of OpenTofu prints about other resources
// than nodes and steps.
func (w *workspace) isBrief(name string) bool {
	return !w.Verbose && (name == "plan" || name == "apply" || name == "taint") // a rollback taints its node
}

// explained returns a writer to out for the output of a command of OpenTofu. It replaces places in
// generated files with places in the circuits, and does not mention a plan file that only tf-hosts
// uses. If paths is not nil, it translates the other paths in a message.
func (w *workspace) explained(ctx context.Context, args []string, out io.Writer, paths func(message string) string) flusher {
	if out == nil {
		out = io.Discard
	}
	var hide []string
	if w.Verb.Name == "plan" && w.args.out == "" {
		hide = []string{w.file(planFile), explain.PlanFileHint}
	}
	text := explain.Output(out, w.tree.Files(), w.tree.Generated, paths, hide...)
	if w.isBrief(args[0]) {
		// After an interrupt, OpenTofu kills its provisioners, but the deploys still get their verdicts.
		others := explain.NewOthers(text, w.Color, func(node string) bool { return ctx.Err() != nil || w.failed(node) })
		// showCircuits describes the steps, but not what a refresh-only plan has found.
		others.HidesSteps = w.circuits != nil && !slices.ContainsFunc(args, func(flag string) bool { return strings.HasPrefix(flag, "-refresh-only") })
		return others
	}
	return text
}

// showCircuits prints what a plan changes, in terms of the circuits.
func (w *workspace) showCircuits(planned *tofu.Planned) error {
	if w.circuits == nil {
		return nil
	}
	text := explain.Plan(w.tree.Modules, planned, steps.ResourcePrefix)
	if len(text) == 0 {
		return nil
	}
	_, err := fmt.Fprintln(w.planOutput(), tfhosts.Printable("\n"+strings.Join(text, "\n")))
	return err
}

// showOutput prints the output of a command whose stdout was discarded.
func (w *workspace) showOutput(ctx context.Context, name string) {
	b, err := os.ReadFile(w.file(name + stdoutSuffix))
	if err == nil {
		stderr := w.explained(ctx, []string{name}, w.Stderr, nil)
		stderr.Write(b) //nolint:errcheck // it never fails
		stderr.Flush()  //nolint:errcheck // the error of the command follows
	}
}

func (w *workspace) readPlan(ctx context.Context, plan string) (*tofu.Planned, error) {
	planned, err := w.engine.ReadPlan(ctx, w.dir.RunPath, plan, w.env)
	if err != nil {
		return nil, cmp.Or(interrupted(ctx, "while reading the plan"), err)
	}
	return planned, nil
}

// tofuError is returned if a command of OpenTofu failed and only its own output explains why.
type tofuError struct {
	name string
	code int
}

func (e *tofuError) Error() string {
	return fmt.Sprintf("tofu %s failed (exit code %d); its errors are above", e.name, e.code)
}

// failure explains why a command of OpenTofu failed: from the requests to the state, and never from
// its output.
func (w *workspace) failure(ctx context.Context, name string, code int) error {
	why := w.state.Failure()
	if err := interrupted(ctx, "during tofu "+name); err != nil {
		if why != nil && tfhosts.WorstExit(tfhosts.ExitCodeOf(why), tfhosts.ExitInterrupted) != tfhosts.ExitInterrupted {
			return errors.Join(why, err) // OpenTofu was waiting for the state when it was interrupted
		}
		return err
	}
	if why != nil {
		return why
	}
	hint := tfhosts.Say(w.decryptHint())
	if w.state.Served() == nil && w.Verb.Addresses != 0 && !w.Verb.NeedsNodes { // OpenTofu suggests its flag -state
		hint = tfhosts.Say("nothing has been applied yet, so there is no state")
	}
	if hint == nil && (name == "apply" || name == "plan") {
		hint = w.skipHint()
	}
	if hint == nil && name == "apply" && w.args.savedPlan != "" && w.state.StoredCount() == 0 {
		hint = tfhosts.Advise("if your configuration has changed since the plan, make and review a new one", tfhosts.Cmd("plan", "-out="+w.args.operands[0]))
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, &tofuError{name, code})
}

// decryptHint returns a hint if OpenTofu may have failed to decrypt the state.
func (w *workspace) decryptHint() string {
	if meta, err := api.ParseMeta(w.state.Served()); err != nil || !meta.Encrypted || w.state.StoredCount() > 0 {
		return ""
	}
	return "the state is encrypted: if OpenTofu could not decrypt it, set TF_ENCRYPTION to the value with which it was written; nothing is lost"
}

// skipHint returns a hint if hosts of circuits did not answer.
func (w *workspace) skipHint() tfhosts.Hint {
	plans := w.Verb.Name == "plan" || w.Verb.Name == "apply"
	if !plans || w.circuits == nil || w.SkipUnreachable || w.Steps == nil {
		return nil
	}
	dead := w.Steps.Unreachable()
	if len(dead) == 0 {
		return nil
	}
	return tfhosts.Advise("to leave out the hosts that do not answer ("+strings.Join(dead, ", ")+")", tfhosts.Cmd(w.Verb.Name, "--skip-unreachable"))
}

func (w *workspace) close() error {
	w.stopServing()
	if w.steps == nil {
		return nil
	}
	if w.Steps.Configured() {
		if err := w.Steps.SaveLogins(workdir.StepLogins(w.dir.Path), ""); err != nil {
			w.Events.Warn("steps", "the command status may not be able to check the circuits, because their SSH settings could not be saved: "+err.Error())
		}
	}
	return w.steps.Close()
}

package tofu

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/hashicorp/terraform-exec/tfexec"
	tfjson "github.com/hashicorp/terraform-json"
)

func (c Call) lockTimeout() *tfexec.LockTimeoutOption {
	return tfexec.LockTimeout(c.LockTimeout.String())
}

func (c Call) with(flags ...string) Call {
	c.Flags = slices.Concat(c.Flags, flags)
	return c
}

// isJSON reports whether the user asked for JSON.
func (c Call) isJSON() bool { return slices.Contains(c.Flags, "-json") }

// InitBackend records the backend in the data directory.
func (r *Runner) InitBackend(ctx context.Context, c Call) error {
	return r.init(ctx, c, tfexec.Get(false))
}

// InitProviders installs the providers, and updates the lock file. With upgrade, it ignores the versions in that file.
func (r *Runner) InitProviders(ctx context.Context, c Call, upgrade bool) error {
	return r.init(ctx, c, tfexec.Backend(false), tfexec.Get(false), tfexec.Upgrade(upgrade))
}

// InitModules downloads modules, and installs no provider. It fails if the configuration needs one. Unlike "tofu get",
// it lists the modules in modules.json even if they have errors, such as circuits.
func (r *Runner) InitModules(ctx context.Context, c Call) error {
	if c.Attend != nil { // git may ask for a login, and terraform-exec cannot give it a terminal
		return r.Print(ctx, c.with("-lockfile=readonly", "-backend=false", "-plugin-dir="+os.DevNull, "-test-directory=", "-input=false"), []string{"init"})
	}
	return r.init(ctx, c.with("-lockfile=readonly"), tfexec.Backend(false), tfexec.PluginDir(os.DevNull))
}

func (r *Runner) init(ctx context.Context, c Call, options ...tfexec.InitOption) error {
	// Nothing needs the modules and providers of "tofu test".
	return r.run(ctx, command{name: "init", asksVersion: true}, c.with("-test-directory="), func(ctx context.Context) error {
		return r.tf.Init(ctx, options...)
	})
}

// PlanOptions are the options of Plan.
type PlanOptions struct {
	// Out is the file for the plan, or "".
	Out                        string
	Destroy, RefreshOnly, Lock bool
	Parallelism                int
	// JSONInto receives the messages of -json-into when the command has ended. It may be nil.
	JSONInto io.Writer
}

// Plan makes a plan. It does not rely on the exit code 2 for changes, which wrappers such as OpenTofu's GitHub action
// turn into 0.
func (r *Runner) Plan(ctx context.Context, c Call, o PlanOptions) (Summary, error) {
	var changes bool
	stream, err := r.runWithStream(ctx, command{name: "plan", asksVersion: o.RefreshOnly}, c, o.JSONInto, func(ctx context.Context) (err error) {
		changes, err = r.tf.Plan(ctx, tfexec.Out(o.Out), tfexec.Destroy(o.Destroy), tfexec.RefreshOnly(o.RefreshOnly),
			tfexec.Lock(o.Lock), c.lockTimeout(), tfexec.Parallelism(o.Parallelism))
		return err
	})
	if err != nil {
		return Summary{}, withCause(err, stream)
	}
	summary, err := summarize(stream, o.RefreshOnly)
	summary.Changes = summary.Changes || changes
	return summary, err
}

// Apply applies a saved plan. jsonInto is a file for the JSON events of OpenTofu.
func (r *Runner) Apply(ctx context.Context, c Call, plan string, parallelism int, jsonInto io.Writer) error {
	cmd, apply := command{name: "apply", operands: 1}, func(ctx context.Context) error {
		return r.tf.Apply(ctx, tfexec.DirOrPlan(plan), c.lockTimeout(), tfexec.Parallelism(parallelism))
	}
	if jsonInto == nil {
		return r.run(ctx, cmd, c, apply)
	}
	_, err := r.runWithStream(ctx, cmd, c, jsonInto, apply)
	return err
}

// runWithStream runs a command, and returns its messages as JSON lines. It also writes them to into, unless that is nil.
func (r *Runner) runWithStream(ctx context.Context, cmd command, c Call, into io.Writer, method func(context.Context) error) ([]byte, error) {
	file := r.logFile(cmd.name, stdoutSuffix)
	if !c.isJSON() {
		file = r.logFile(cmd.name, streamSuffix)
		c = c.with("-json-into=" + file)
	}
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		return nil, fmt.Errorf("starting tofu %s: %w", cmd.name, err)
	}
	failure := r.run(ctx, cmd, c, method)
	stream, err := os.ReadFile(file)
	if err == nil && into != nil {
		_, err = into.Write(stream)
	}
	return stream, errors.Join(failure, err)
}

// ReadPlan reads a saved plan. It prints the plan as JSON.
func (r *Runner) ReadPlan(ctx context.Context, c Call, file string) (*Planned, error) {
	var plan *tfjson.Plan
	err := r.run(ctx, command{name: "show", operands: 1, asksVersion: true, answers: true}, c, func(ctx context.Context) (err error) {
		plan, err = r.tf.ShowPlanFile(ctx, file)
		return err
	})
	if err != nil {
		return nil, err
	}
	return newPlanned(plan)
}

// Show prints the state, or a file with a plan or a state.
func (r *Runner) Show(ctx context.Context, c Call, files ...string) error {
	if len(files) == 1 {
		return r.run(ctx, command{name: "show", operands: 1, answers: true}, c, func(ctx context.Context) error {
			return onlyError(r.tf.ShowPlanFileRaw(ctx, files[0]))
		})
	}
	if len(files) > 0 || !slices.Equal(c.Flags, []string{"-json"}) { // other flags can ask for another document
		return r.Print(ctx, c, []string{"show"}, files...)
	}
	return r.run(ctx, command{name: "show", asksVersion: true, answers: true}, c, func(ctx context.Context) error {
		return onlyError(r.tf.Show(ctx))
	})
}

// Output prints all outputs, or the one that is named.
func (r *Runner) Output(ctx context.Context, c Call, names ...string) error {
	if len(names) > 0 || !c.isJSON() {
		return r.Print(ctx, c, []string{"output"}, names...)
	}
	return r.run(ctx, command{name: "output", answers: true}, c, func(ctx context.Context) error { return onlyError(r.tf.Output(ctx)) })
}

// Diagnostic is an error or a warning of OpenTofu.
type Diagnostic = tfjson.Diagnostic

// Validate checks the configuration, without the files for "tofu test". With -json, it also returns the errors and
// warnings.
func (r *Runner) Validate(ctx context.Context, c Call) ([]Diagnostic, error) {
	if c = c.with("-no-tests"); !c.isJSON() {
		return nil, r.Print(ctx, c, []string{"validate"})
	}
	var result *tfjson.ValidateOutput
	err := r.run(ctx, command{name: "validate", asksVersion: true, answers: true}, c, func(ctx context.Context) (err error) {
		result, err = r.tf.Validate(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}
	if !result.Valid {
		err = &ExitError{Command: "validate", Code: 1}
	}
	return result.Diagnostics, err
}

// Graph prints the dependency graph.
func (r *Runner) Graph(ctx context.Context, c Call) error {
	return r.run(ctx, command{name: "graph", answers: true}, c, func(ctx context.Context) error { return onlyError(r.tf.Graph(ctx)) })
}

// Refresh updates the state from the real resources.
func (r *Runner) Refresh(ctx context.Context, c Call, parallelism int) error {
	return r.run(ctx, command{name: "refresh"}, c.with(fmt.Sprintf("-parallelism=%d", parallelism)), func(ctx context.Context) error {
		return r.tf.Refresh(ctx, c.lockTimeout())
	})
}

// Import adds an existing object to the state.
func (r *Runner) Import(ctx context.Context, c Call, address, id string) error {
	return r.run(ctx, command{name: "import", operands: 2}, c, func(ctx context.Context) error {
		return r.tf.Import(ctx, address, id, c.lockTimeout())
	})
}

// Taint marks a resource, so that the next plan replaces it.
func (r *Runner) Taint(ctx context.Context, c Call, address string) error {
	return r.run(ctx, command{name: "taint", operands: 1, asksVersion: true}, c, func(ctx context.Context) error {
		return r.tf.Taint(ctx, address, c.lockTimeout())
	})
}

// Untaint undoes Taint.
func (r *Runner) Untaint(ctx context.Context, c Call, address string) error {
	return r.run(ctx, command{name: "untaint", operands: 1, asksVersion: true}, c, func(ctx context.Context) error {
		return r.tf.Untaint(ctx, address, c.lockTimeout())
	})
}

// ForceUnlock releases a lock without asking.
func (r *Runner) ForceUnlock(ctx context.Context, c Call, id string) error {
	return r.run(ctx, command{name: "force-unlock", operands: 1}, c, func(ctx context.Context) error { return r.tf.ForceUnlock(ctx, id) })
}

// StateMv renames a resource in the state.
func (r *Runner) StateMv(ctx context.Context, c Call, from, to string) error {
	return r.run(ctx, command{name: "state mv", operands: 2}, c, func(ctx context.Context) error {
		return r.tf.StateMv(ctx, from, to, c.lockTimeout())
	})
}

// StateRm removes resources from the state, all in one write.
func (r *Runner) StateRm(ctx context.Context, c Call, address string, more ...string) error {
	return r.run(ctx, command{name: "state rm", operands: 1}, c.with(more...), func(ctx context.Context) error {
		return r.tf.StateRm(ctx, address, c.lockTimeout())
	})
}

// StatePull prints the state without its encryption.
func (r *Runner) StatePull(ctx context.Context, c Call) error {
	return r.run(ctx, command{name: "state pull", answers: true}, c, func(ctx context.Context) error { return onlyError(r.tf.StatePull(ctx)) })
}

// StatePush replaces the state with a file.
func (r *Runner) StatePush(ctx context.Context, c Call, file string) error {
	return r.run(ctx, command{name: "state push", operands: 1}, c, func(ctx context.Context) error {
		return r.tf.StatePush(ctx, file, tfexec.Lock(true), c.lockTimeout())
	})
}

// onlyError drops a result that Call.Stdout receives as text.
func onlyError[T any](_ T, err error) error { return err }

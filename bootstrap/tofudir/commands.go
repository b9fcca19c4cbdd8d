package tofudir

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// run calls a method of the runner while the generated files are in the root module. It completes c.
func (w *Dir) run(ctx context.Context, name string, c tofu.Call, method func(tofu.Call) error) error {
	if err := tfhosts.Interrupted(ctx, "before tofu "+name); err != nil {
		return err
	}
	stdout := w.explained(ctx, name, c.Flags, c.Stdout, nil) // a plan must show the paths that it is going to write
	stderr := w.explained(ctx, name, c.Flags, cmp.Or(c.Stderr, w.cfg.Stderr), w.tree.SourcePaths)
	c = tofu.Call{
		Flags: slices.Concat(w.cfg.Variables, c.Flags), Env: slices.Concat(w.env, c.Env), LockTimeout: w.cfg.LockTimeout,
		Stdout: stdout, Stderr: stderr, Color: w.cfg.Color && c.Stderr == nil || w.isBrief(name), Attend: w.cfg.Attend,
	}
	return errors.Join(w.overlay.during(ctx, func() error { return method(c) }), stdout.Flush(), stderr.Flush())
}

// runQuietly runs a command of OpenTofu, and prints its output only if it fails.
func (w *Dir) runQuietly(ctx context.Context, name string, c tofu.Call, method func(tofu.Call) error) error {
	var out bytes.Buffer
	c.Stdout = &out
	err := w.run(ctx, name, c, method)
	if err != nil {
		_, unprinted := out.WriteTo(w.cfg.Stderr)
		err = errors.Join(err, unprinted)
	}
	return err
}

const planFile = "plan"

// NewPlan returns a path for a plan. It is removed at the end of the run, because it contains sensitive variables.
func (w *Dir) NewPlan() string {
	first := filepath.Join(w.File(workdir.Spool), planFile)
	path := first
	for n := 2; IsFile(path); n++ {
		path = first + "-" + strconv.Itoa(n)
	}
	return path
}

// PlanOptions are the options of Plan.
type PlanOptions struct {
	Scope fleet.Scope
	// Out is the file for the plan, or "". Shown is set if nobody is going to apply it.
	Out   string
	Shown bool
	// Flags are those that change only the output.
	Flags       []string
	Lock        bool
	Parallelism int
	JSONInto    io.Writer
}

// Plan makes a plan. If stdout is nil, its text is shown only after a failure.
//
// Only this user can read the file of the plan, since it contains everything that the state contains. It also gets hashes
// of the files that the configuration reads, so that an apply notices if they have changed.
func (w *Dir) Plan(ctx context.Context, o PlanOptions, stdout io.Writer) (summary tofu.Summary, err error) {
	if err := w.cfg.Fault.At("plan"); err != nil {
		return summary, err
	}
	w.cfg.Events.Step("plan", "planning")
	var created bool
	if o.Out != "" {
		if created, err = privateFile(o.Out); err != nil {
			return summary, fmt.Errorf("writing the plan: %w", err)
		}
	}
	run := w.run
	if stdout == nil {
		run = w.runQuietly
	}
	flags, err := w.flagsOf(o.Scope)
	if err == nil {
		err = run(ctx, "plan", tofu.Call{Flags: slices.Concat(flags, o.Flags), Stdout: stdout}, func(c tofu.Call) (err error) {
			summary, err = w.runner.Plan(ctx, c, tofu.PlanOptions{
				Out: o.Out, Destroy: o.Scope.Destroy, RefreshOnly: o.Scope.RefreshOnly, Lock: o.Lock, Parallelism: o.Parallelism, JSONInto: o.JSONInto,
			})
			return err
		})
	}
	switch {
	case err != nil && created:
		err = errors.Join(err, os.Remove(o.Out))
	case err == nil && !o.Shown && IsFile(o.Out):
		err = w.addReads(o.Out, w.hashReads(o.Out)) // only now, because data sources can write files
	}
	return summary, err
}

// IsFile reports whether a file exists and can be read more than once. A pipe cannot.
func IsFile(path string) bool {
	fi, err := os.Stat(path)
	return err == nil && fi.Mode().IsRegular()
}

// privateFile makes sure that only this user can read a file that OpenTofu is going to write.
func privateFile(path string) (created bool, err error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err == nil {
		return true, f.Close()
	}
	if !errors.Is(err, fs.ErrExist) {
		return false, err
	}
	if fi, err := os.Stat(path); err != nil || !fi.Mode().IsRegular() {
		return false, err
	}
	return false, os.Chmod(path, 0o600)
}

// ReadPlan reads a saved plan.
func (w *Dir) ReadPlan(ctx context.Context, file string) (planned *tofu.Planned, err error) {
	err = w.run(ctx, "show", tofu.Call{}, func(c tofu.Call) (err error) {
		c.Stdout = nil
		planned, err = w.runner.ReadPlan(ctx, c, file)
		return err
	})
	if err != nil {
		return nil, err
	}
	planned.Commands = map[string]string{}
	for _, f := range w.tree.Files().Files {
		planned.Texts = append(planned.Texts, string(f.Text))
		for resource, text := range f.LocalCommands() {
			planned.Commands[resource] += text
		}
	}
	hashes, err := readHashes(file)
	planned.File = file
	planned.Files = map[string]string{}
	for name, hash := range hashes {
		if isConfiguration(name) {
			planned.Inputs[w.tree.SourcePath(name)] = hash
		} else {
			planned.Files[w.readPath(name)] = hash
		}
	}
	return planned, err
}

// Graph returns the dependencies in the configuration.
func (w *Dir) Graph(ctx context.Context) (tofu.Graph, error) {
	if w.graph == nil {
		var dot bytes.Buffer
		err := w.run(ctx, "graph", tofu.Call{}, func(c tofu.Call) error {
			c.Stdout = &dot
			return w.runner.Graph(ctx, c)
		})
		if err != nil {
			return nil, err
		}
		w.graph = tofu.ParseGraph(dot.String())
	}
	return w.graph, nil
}

// UseVariablesOf gives all further commands the variables of a saved plan. It has no ephemeral ones.
func (w *Dir) UseVariablesOf(planned *tofu.Planned) error {
	values := map[string]any{}
	for input, value := range planned.Inputs {
		if name, ok := strings.CutPrefix(input, "var."); ok && value != nil && !strings.Contains(name, ".") { // not a file such as var.tf
			values[name] = value
		}
	}
	text, err := json.Marshal(values)
	if err != nil {
		return fmt.Errorf("reading the variables of the saved plan: %w", err)
	}
	file, err := w.Spool(bytes.NewReader(text), ".json")
	w.cfg.Variables = append(w.cfg.Variables, varFileFlag+file)
	return err
}

// ApplyOptions are the options of Apply.
type ApplyOptions struct {
	// Plan is the file of the plan, and Lineage the lineage of its state, or "".
	Plan, Lineage string
	// Socket is where provisioners hand over their nodes.
	Socket      string
	Flags       []string
	Parallelism int
	JSONInto    io.Writer
}

// Apply applies a plan. If OpenTofu cannot store the state, that is in the directory of the run afterwards.
func (w *Dir) Apply(ctx context.Context, o ApplyOptions) (err error) {
	if w.overlay != nil {
		if err := w.cfg.Dir.BeginApply(w.tree.Dir, o.Lineage, w.cfg.Fault); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, w.cfg.Dir.EndApply(w.cfg.Fault)) }()
	}
	call := tofu.Call{Flags: o.Flags, Stdout: w.cfg.Stderr, Env: []string{"TF_HOSTS_SOCK=" + o.Socket}}
	return w.run(ctx, "apply", call, func(c tofu.Call) error { return w.runner.Apply(ctx, c, o.Plan, o.Parallelism, o.JSONInto) })
}

// Taint taints a resource if the state has it, whatever the verb of the run is.
func (w *Dir) Taint(ctx context.Context, address string) error {
	call := tofu.Call{Flags: []string{"-allow-missing"}, Stdout: w.cfg.Stderr}
	return w.run(ctx, "taint", call, func(c tofu.Call) error { return w.runner.Taint(ctx, c, address) })
}

// Push replaces the state with a readable one, whatever the verb of the run is. OpenTofu gets it through a named pipe, because the content of an
// encrypted state must not reach the disk.
func (w *Dir) Push(ctx context.Context, state []byte) error { return w.push(ctx, tofu.Call{}, state) }

func (w *Dir) push(ctx context.Context, c tofu.Call, state []byte) error {
	pipe := filepath.Join(w.File(workdir.Spool), rand.Text())
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		return fmt.Errorf("creating a pipe for the state: %w", err)
	}
	feeding, stop := context.WithCancel(ctx)
	var writer sync.WaitGroup
	defer writer.Wait()
	defer stop()
	writer.Go(func() { feed(feeding, pipe, state) })
	return w.runQuietly(ctx, "state push", c, func(c tofu.Call) error { return w.runner.StatePush(ctx, c, pipe) })
}

// feed writes to a named pipe when it has a reader. It polls, because nothing could interrupt an open that blocks.
func feed(ctx context.Context, pipe string, content []byte) {
	for tfhosts.Sleep(ctx, 10*time.Millisecond) == nil {
		fd, err := syscall.Open(pipe, syscall.O_WRONLY|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
		if err != nil {
			continue
		}
		_ = syscall.SetNonblock(fd, false) // the reader reports incomplete content
		file := os.NewFile(uintptr(fd), pipe)
		_, _ = file.Write(content)
		_ = file.Close()
		return
	}
}

// Forget removes instances from the state, whatever the verb of the run is.
func (w *Dir) Forget(ctx context.Context, addresses []string) error {
	return w.runQuietly(ctx, "state rm", tofu.Call{}, func(c tofu.Call) error { return w.runner.StateRm(ctx, c, addresses[0], addresses[1:]...) })
}

// RunVerb runs a verb that is a single command of OpenTofu. The number of operands must fit the verb.
func (w *Dir) RunVerb(ctx context.Context, scope fleet.Scope, flags, operands []string, parallelism int, stdout io.Writer) error {
	limits, err := w.flagsOf(scope)
	if err != nil {
		return err
	}
	flags = slices.Concat(limits, modeFlags(scope), flags)
	r := w.runner
	name := strings.Join(w.cfg.Verb.Tofu, " ")
	validate := func(c tofu.Call) error {
		_, err := r.Validate(ctx, c)
		return err
	}
	if name == "import" && w.serving != nil {
		// OpenTofu does not check the configuration before an import, and the provider would not
		// know which files have a secret content.
		if err := w.run(ctx, "validate", tofu.Call{}, validate); err != nil {
			return err
		}
	}
	return w.run(ctx, name, tofu.Call{Flags: flags, Stdout: stdout}, func(c tofu.Call) error {
		switch name {
		case "refresh":
			return r.Refresh(ctx, c, parallelism)
		case "output":
			return r.Output(ctx, c, operands...)
		case "show":
			return r.Show(ctx, c, operands...)
		case "validate":
			return validate(c)
		case "graph":
			return r.Graph(ctx, c)
		case "import":
			return r.Import(ctx, c, operands[0], operands[1])
		case "taint":
			return r.Taint(ctx, c, operands[0])
		case "untaint":
			return r.Untaint(ctx, c, operands[0])
		case "force-unlock":
			return r.ForceUnlock(ctx, c, operands[0])
		case "state rm":
			return r.StateRm(ctx, c, operands[0], operands[1:]...)
		case "state mv":
			return r.StateMv(ctx, c, operands[0], operands[1])
		case "state pull":
			return r.StatePull(ctx, c)
		case "state push":
			return r.StatePush(ctx, c, operands[0])
		}
		return r.Print(ctx, c, w.cfg.Verb.Tofu, operands...)
	})
}

// Package tofudir is the directory in which OpenTofu runs, with its configuration and environment.
//
// If the setup has a root module, that is the user's own directory, so that every path and input means what it means
// under tofu: see project.go. Otherwise it is the directory of the run.
package tofudir

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/module"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/tfgen"
)

const graphFile = "tf-hosts.graph.tf.json"

// Config configures Open. Setup, Verb, Dir, Executable and Stderr are required.
type Config struct {
	Setup *tfhosts.Setup
	Verb  tfhosts.Verb
	Dir   *workdir.Dir
	// CallerDir is the current directory, and Environ the environment of the caller.
	CallerDir string
	Environ   []string
	// Executable is the command "tf-hosts run", for provisioners.
	Executable []string
	Engine     tofu.FindConfig
	// Variables are the flags -var and -var-file, with absolute paths. Every command gets them: a plan does not contain
	// ephemeral values, and encryption and the sources of modules can depend on variables.
	Variables   []string
	LockTimeout time.Duration
	// Steps has the connections of the host steps. If it is nil, the provider of the steps is not served.
	Steps *provider.Runtime
	// Answer asks for the variables that have no value, and Attend lets git ask for the login to a module. Both may be nil.
	Answer Answer
	Attend tfhosts.Attend
	Output
	Events tfhosts.Events
	Fault  durable.Fault
}

// Dir runs the commands of OpenTofu for one verb. A command that fails returns a *tofu.ExitError.
type Dir struct {
	cfg    Config
	engine *tofu.Engine // without a path if the verb does not run OpenTofu
	runner *tofu.Runner
	env    []string // nil unless it is connected
	// circuits are the user's files, or nil if the verb does not need them. tree is their configuration with that of all
	// modules.
	circuits *language.Program
	tree     *module.Tree
	overlay  *overlay // nil without a root module

	// state is Graph.State.
	state []byte
	// pulled is the decrypted form of the state pulledFrom.
	pulledFrom, pulled []byte

	graph       tofu.Graph // nil until Graph is called
	initialized bool
	// steps serves the provider of the host steps, and serving is its part for the current
	// commands. Both are nil if nothing needs it.
	steps   *provider.Server
	serving *provider.Serving
}

// Open reads and checks the user's files and finds OpenTofu, as far as the verb needs them. You have to close the
// directory.
func Open(ctx context.Context, cfg Config) (*Dir, error) {
	private, err := filepath.EvalSymlinks(cfg.Dir.RunPath)
	if err != nil {
		return nil, fmt.Errorf("opening the directory of the run: %w", err)
	}
	w := &Dir{cfg: cfg, engine: &tofu.Engine{}, tree: &module.Tree{Config: module.Config{Dir: private, Private: private}}}
	if len(cfg.Verb.Tofu) == 0 {
		return w, nil
	}
	if w.circuits, err = w.readCircuits(); err != nil {
		return nil, err
	}
	if w.engine, err = tofu.Get(ctx, cfg.Engine); err != nil {
		return nil, cmp.Or(tfhosts.Interrupted(ctx, "while looking for OpenTofu"), err)
	}
	if w.circuits != nil && cfg.Setup.RootModule != "" {
		if err := w.enterProject(ctx); err != nil {
			return nil, err
		}
	}
	if w.runner, err = tofu.NewRunner(w.engine, w.tree.Dir, private); err != nil {
		return nil, err
	}
	if err := errors.Join(w.spoolVariables(), w.checkInputs()); err != nil {
		return nil, errors.Join(err, w.Close())
	}
	if err := w.askForVariables(ctx); err != nil {
		return nil, errors.Join(err, w.Close())
	}
	return w, nil
}

// UseSetup replaces the setup and the connections of the steps, after the machines have changed. Call Connect afterwards.
func (w *Dir) UseSetup(setup *tfhosts.Setup, steps *provider.Runtime) error {
	err := w.Close()
	w.cfg.Setup = setup
	w.cfg.Steps = steps
	w.steps = nil
	return err
}

// Engine returns the path of OpenTofu without links, or "".
func (w *Dir) Engine() string { return w.engine.Resolved }

// File returns the path of a file in the directory of the run.
func (w *Dir) File(name string) string { return filepath.Join(w.tree.Private, name) }

// Graph is what the commands work on.
type Graph struct {
	// Endpoint serves the state. State is its readable content, or nil.
	Endpoint relay.Endpoint
	State    []byte
	Nodes    map[string]tfhosts.Node
	// NodesInPlan leaves Nodes out, because OpenTofu refuses a saved plan that has another value.
	NodesInPlan bool
	// MayLackFiles is tfgen.CircuitOptions.MayLackFiles.
	MayLackFiles bool
	// RefreshesAll is set if OpenTofu is going to read every resource of the state.
	RefreshesAll bool
	// Upgrade installs and pins the newest providers and modules, like "tofu init -upgrade".
	Upgrade bool
}

// Connect writes the configuration and initializes OpenTofu. Commands can run until Disconnect.
func (w *Dir) Connect(ctx context.Context, g Graph) error {
	if err := w.checkOwnState(g.State); err != nil {
		return err
	}
	if err := w.configure(ctx, g); err != nil {
		return err
	}
	return w.checkProviders(g.State)
}

// configure prepares OpenTofu for a backend, and does not check its state.
func (w *Dir) configure(ctx context.Context, g Graph) error {
	if err := w.setEnviron(g); err != nil {
		return err
	}
	graph, err := tfgen.Graph(tfgen.Options{
		DeployRunner: slices.Concat(w.cfg.Setup.DeployRunner, w.cfg.Executable), Bash: w.cfg.Setup.Bash, NoOutput: len(w.cfg.Setup.Nodes) == 0,
	})
	if err != nil {
		return err
	}
	if err := w.generate(graphFile, graph); err != nil {
		return err
	}
	flags, err := initFlags(w.cfg.Environ)
	if err != nil {
		return err
	}
	upgrade := g.Upgrade || slices.Contains(flags, "-upgrade") || slices.Contains(flags, "-upgrade=true")
	if err := w.writeCircuits(ctx, g, upgrade && !w.initialized); err != nil {
		return err
	}
	others, err := w.otherStatesEnv(g.Endpoint) // only now are the modules known
	if err != nil {
		return err
	}
	w.env = append(w.env, others...)
	if err := w.serveSteps(ctx, g); err != nil {
		return err
	}
	if !w.initialized {
		if err := w.initialize(ctx, g.Endpoint.WithLogin(g.Endpoint.Stateless), flags, upgrade); err != nil {
			return err
		}
		w.initialized = true
	}
	return nil
}

// generate adds a file to the root module.
func (w *Dir) generate(name string, text []byte) error {
	if err := os.WriteFile(filepath.Join(w.tree.GeneratedDir(), name), text, 0o600); err != nil {
		return fmt.Errorf("writing the configuration: %w", err)
	}
	return nil
}

// serveSteps serves the provider of the host steps if the configuration or the state may need it.
func (w *Dir) serveSteps(ctx context.Context, g Graph) (err error) {
	hosts := w.cfg.Steps
	if hosts == nil || w.circuits == nil && !bytes.Contains(g.State, []byte(provider.Source)) {
		return nil
	}
	if w.steps == nil {
		if w.steps, err = provider.NewServer(hosts); err != nil {
			return err
		}
	}
	if w.overlay != nil {
		w.steps.Loaded = w.overlay.hide
		if err := w.generate(loadedFile, []byte(loadedText)); err != nil {
			return err
		}
	}
	hosts.SetTofuDir(w.tree.Dir)
	if w.serving, err = w.steps.Start(ctx); err != nil {
		return err
	}
	w.env = append(w.env, withOwnProviders(w.serving.Env, w.cfg.Environ))
	if w.cfg.Verb.NeedsNodes {
		if err := hosts.PrepareRefresh(g.State, g.RefreshesAll); err != nil {
			w.cfg.Events.Notice("reading the host steps one by one, because they could not be read together: " + err.Error())
		}
	}
	return nil
}

// ServesSteps reports whether OpenTofu can use the provider of the host steps.
func (w *Dir) ServesSteps() bool { return w.steps != nil }

// RecallLogins reads the logins of the last plan on this machine, for a saved plan. Some come from data sources, which
// OpenTofu does not read again in an apply.
func (w *Dir) RecallLogins() error {
	if w.steps == nil {
		return nil
	}
	return w.cfg.Steps.Logins.Load(workdir.StepLogins(w.cfg.Dir.Path), "")
}

// Disconnect undoes Connect.
func (w *Dir) Disconnect() {
	w.env = nil
	if w.serving != nil {
		w.serving.Stop()
		w.serving = nil
	}
}

// Close saves the logins of the host steps for "tf-hosts status", and closes their connections.
func (w *Dir) Close() error {
	w.Disconnect()
	if w.steps == nil {
		return nil
	}
	if w.cfg.Steps.Logins.AreComplete() {
		if err := w.cfg.Steps.Logins.Save(workdir.StepLogins(w.cfg.Dir.Path), ""); err != nil {
			w.cfg.Events.Warn("steps", "the command status may not be able to check the circuits, because their SSH settings could not be saved: "+err.Error())
		}
	}
	return w.steps.Close()
}

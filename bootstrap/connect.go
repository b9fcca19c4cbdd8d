package bootstrap

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/tfgen"
)

// connectTofu makes the state available to OpenTofu, and prepares the directory in which it runs.
func (s *session) connectTofu(ctx context.Context) error {
	known, err := s.state.Known()
	if err != nil {
		return err
	}
	endpoint, err := s.state.Serve(ctx)
	if err != nil {
		return err
	}
	w := s.tofu
	w.state = s.state
	entries, err := s.fleet.nodes.Entries()
	if err != nil {
		return err
	}
	if err := w.setEnviron(endpoint, entries); err != nil {
		return err
	}
	if err := w.writeConfiguration(ctx, known); err != nil {
		return err
	}
	if err := w.serveSteps(ctx, known, s.refreshesAll()); err != nil {
		return err
	}
	if err := w.initialize(ctx, endpoint.Stateless); err != nil {
		return err
	}
	return w.checkProviders(known)
}

// disconnect undoes connectTofu. It records the last state and releases the lock if OpenTofu left it.
func (w *workspace) disconnect() error {
	w.stopServing()
	return w.state.StopServing()
}

// refreshesAll reports whether OpenTofu is going to read every resource of the state, and not only
// some of them.
func (s *session) refreshesAll() bool {
	if s.Verb.Name == "import" || s.args.savedPlan != "" || len(s.waves) > 0 {
		return false
	}
	return IsFlagOn(s.args.flags, "refresh", true) && !slices.ContainsFunc(s.args.flags, narrows)
}

// writeConfiguration writes the graph and the circuits. state is the current one.
func (w *workspace) writeConfiguration(ctx context.Context, state []byte) error {
	runner := slices.Concat(w.Setup.DeployRunner, w.Executable)
	graph, err := tfgen.Graph(tfgen.Options{DeployRunner: runner, Bash: w.Setup.Bash})
	if err == nil {
		err = os.WriteFile(w.file(graphFile), graph, 0o600)
	}
	if err != nil {
		return fmt.Errorf("writing the graph: %w", err)
	}
	shape, err := w.writeCircuits(ctx, state)
	w.shape = append(graph, shape...)
	return err
}

// stepSource returns the address of the provider of the host steps, or "" if it is not served.
func (w *workspace) stepSource() string {
	if w.Steps == nil {
		return ""
	}
	return provider.Source
}

// serveSteps serves the provider of the host steps if the configuration or the state needs it. all
// is set if OpenTofu is going to refresh every resource.
func (w *workspace) serveSteps(ctx context.Context, state []byte, all bool) error {
	if w.Steps == nil {
		return nil
	}
	source := []byte(provider.Source)
	if !bytes.Contains(w.shape, source) && !bytes.Contains(state, source) && !bytes.Contains(state, []byte(`"encrypted_data"`)) {
		return nil
	}
	var err error
	if w.steps == nil {
		if w.steps, err = provider.NewServer(w.Steps); err != nil {
			return err
		}
	}
	w.Steps.SetTofuDir(w.dir.RunPath)
	if w.serving, err = w.steps.Start(ctx); err != nil {
		return err
	}
	w.env = append(w.env, w.serving.Env)
	if w.Verb.NeedsNodes {
		if err := w.Steps.PrepareRefresh(state, all); err != nil {
			w.Events.Notice("reading the host steps one by one, because they could not be read together: " + err.Error())
		}
	}
	return nil
}

// recallLogins reads the logins of the last plan on this machine, for a saved plan. Some come from data sources, which
// OpenTofu does not read again in an apply.
func (w *workspace) recallLogins() error {
	if w.steps == nil {
		return nil
	}
	return w.Steps.LoadLogins(workdir.StepLogins(w.dir.Path), "")
}

// stopServing ends the provider of the host steps for the commands that have run.
func (w *workspace) stopServing() {
	if w.serving != nil {
		w.serving.Stop()
		w.serving = nil
	}
}

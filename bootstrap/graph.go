package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/bootstrap/workspace"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// graph is the graph of a setup with its state, and the OpenTofu that works on them. tofu.go has its plans and applies.
type graph struct {
	*Config
	args  *arguments
	dir   *workdir.Dir
	state *state.State
	tofu  *workspace.Workspace
	nodes nodes.Set

	// jsonInto is the file of -json-into for all plans and applies of the run, or nil.
	jsonInto io.WriteCloser
	endpoint relay.Endpoint
	// isConnected is set while OpenTofu has the current nodes and state. With nodesInPlan, it takes the nodes from a saved plan.
	isConnected, nodesInPlan bool
}

// openGraph checks the arguments, opens the working directory and finds OpenTofu. hasFailed is workspace.Output.Failed.
func openGraph(ctx context.Context, cfg *Config, hasFailed func(node string) bool) (*graph, error) {
	if err := cfg.ReadDeployment(ctx); err != nil {
		return nil, err
	}
	cfg.Stdout = cmp.Or(cfg.Stdout, io.Discard)
	cfg.Stderr = cmp.Or(cfg.Stderr, io.Discard)
	args, err := cfg.readArguments()
	if err != nil {
		return nil, err
	}
	if err := followSavedPlan(cfg, args); err != nil {
		return nil, err
	}
	dir, err := workdir.Open(ctx, workdir.Path(cfg.StateDir, cfg.Setup.Backend.Address), workdir.Options{
		Verb: cfg.Verb.Name, Writes: cfg.Verb.Writes, Wait: args.wait, Notice: cfg.Events.Notice,
	})
	if err != nil {
		return nil, err
	}
	dir.Run.Job = cfg.Origin.Link
	if cfg.Setup.Group == "" {
		if err := state.CheckNoGroups(cfg.StateDir, cfg.Setup.Backend.Address, cfg.Verb); err != nil {
			return nil, errors.Join(err, dir.Close())
		}
	}
	if hasFailed == nil {
		hasFailed = func(string) bool { return false }
	}
	g := &graph{Config: cfg, args: args, dir: dir, nodes: cfg.graphNodes(), nodesInPlan: args.savedPlan != ""}
	g.tofu, err = workspace.Open(ctx, workspace.Config{
		Setup: cfg.Setup, Verb: cfg.Verb, Dir: dir, CallerDir: cfg.CallerDir, Environ: cfg.Environ, Executable: cfg.Executable,
		Engine: cfg.Engine, Variables: args.variables, LockTimeout: args.wait, Steps: cfg.Steps, Events: cfg.Events, Fault: cfg.Fault,
		Output: workspace.Output{Stderr: cfg.Stderr, Color: cfg.Color, Verbose: cfg.Verbose, Failed: hasFailed},
	})
	if err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	if args.jsonInto != "" {
		file, err := os.OpenFile(args.jsonInto, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("opening the file of -json-into: %w", err), g.close())
		}
		g.jsonInto = file
	}
	return g, nil
}

func (g *graph) close() error {
	err := g.tofu.Close()
	if g.jsonInto != nil {
		err = errors.Join(err, g.jsonInto.Close())
	}
	if g.state != nil {
		err = errors.Join(err, g.state.Close())
	}
	return errors.Join(err, g.dir.Close())
}

// openState finds the state.
func (g *graph) openState(ctx context.Context) (err error) {
	if g.Verb.Name == "validate" { // needs no state
		g.state, err = state.OpenLocal(g.dir, g.stateConfig())
		return err
	}
	if !g.Verbose { // a server that does not answer is asked for some seconds
		g.Events.Step("state", "looking for the state")
	}
	g.state, err = state.Open(ctx, g.dir, g.stateConfig())
	return err
}

func (g *graph) stateConfig() state.Config {
	ask := g.asker()
	if g.Setup.Group != "" { // groups run at the same time
		ask = nil
	}
	return state.Config{
		NewState: g.NewState, Ask: ask,
		Setup: g.Setup, Nodes: g.graphNodes().KnownEntries(), Verb: g.Verb, StateDir: g.StateDir,
		Force: g.Verb.Name == "state-push" && IsFlagOn(g.args.flags, "force", false), ExitCodeMatters: g.args.detailedExitcode,
		Bootstrap: g.Bootstrap, AllowLost: g.AllowLost, ReclaimOwnLock: g.ReclaimOwnLock, SelfServed: g.servesItself(),
		Engine: g.tofu.Engine(), Wait: g.Wait, Forward: g.forward, Readable: g.tofu.Readable,
		Events: g.Events, Fault: g.Fault, LastResort: g.Stderr,
	}
}

// servesItself reports whether the graph deploys the node that serves its state.
func (g *graph) servesItself() bool {
	return g.SelfBackend || g.Setup.Self != nil && g.Setup.InGraph(g.Setup.Self.Node)
}

// connect makes the state and the nodes available to OpenTofu, and prepares the directory in which it runs. It does nothing if
// OpenTofu is connected.
func (g *graph) connect(ctx context.Context) (err error) {
	if g.isConnected {
		return nil
	}
	g.tofu.Disconnect()
	isSelection := len(g.On) > 0 || g.OnFailed
	w := workspace.Graph{Upgrade: g.args.upgrade, RefreshesAll: g.args.refreshesAll(g.Verb) && !isSelection, NodesInPlan: g.nodesInPlan}
	if w.Nodes, err = g.nodes.Entries(); err != nil {
		return err
	}
	if g.Verb.Name != "validate" && g.Verb.Name != "force-unlock" { // they need no key
		if w.State, err = g.readableState(ctx); err != nil {
			return err
		}
	}
	if !g.state.IsServed() {
		if g.endpoint, err = g.state.Serve(ctx); err != nil {
			return err
		}
	}
	w.Endpoint = g.endpoint
	err = g.tofu.Connect(ctx, w)
	g.isConnected = err == nil
	return g.explain(ctx, err)
}

// disconnect undoes connect. It records the last state and releases the lock.
func (g *graph) disconnect() error {
	g.tofu.Disconnect()
	g.isConnected = false
	return g.state.StopServing()
}

// resetNodes takes the nodes from the setup again. Evaluate them, then connect.
func (g *graph) resetNodes() {
	clear(g.nodes)
	maps.Copy(g.nodes, g.graphNodes())
	g.isConnected = false
}

// reload reads the setup again; see Config.Reload. The state stays served and locked.
func (g *graph) reload(ctx context.Context, allNodes bool) error {
	if g.Reload == nil {
		return errors.New("this command cannot read the setup a second time")
	}
	loaded, err := g.Reload(ctx, allNodes)
	if err != nil {
		return err
	}
	g.Setup, g.Hosts, g.Steps = loaded.Setup, loaded.Hosts, loaded.Steps
	g.state.UseSetup(g.Setup)
	g.resetNodes()
	return g.tofu.UseSetup(g.Setup, g.Steps)
}

// readableState returns the state as this run saw it last, without its encryption; nil if there is none. See
// workspace.Readable.
func (g *graph) readableState(ctx context.Context) (body []byte, err error) {
	if body = g.state.Served(); body == nil {
		if body, err = g.state.Known(); err != nil {
			return nil, err
		}
	}
	return g.tofu.Readable(ctx, body)
}

// currentState is readableState, but asks the backend again.
func (g *graph) currentState(ctx context.Context) ([]byte, error) {
	body, err := g.state.Read(ctx)
	if err != nil {
		return nil, err
	}
	return g.tofu.Readable(ctx, body)
}

// storedNodes returns the nodes of readableState.
func (g *graph) storedNodes(ctx context.Context) (map[string]state.Node, error) {
	body, err := g.readableState(ctx)
	if err != nil {
		return nil, err
	}
	return state.Nodes(body)
}

// version returns the lineage and serial of a state.
func version(state []byte) string {
	return fmt.Sprint(gjson.GetBytes(state, "lineage").Str, " ", gjson.GetBytes(state, "serial").Int())
}

// asker returns the function for a question that needs an answer, or nil if nobody can give one.
func (g *graph) asker() func(question string) (bool, error) {
	switch {
	case g.args.autoApprove:
		return nil
	case g.Ask != nil:
		return g.Ask
	case !IsFlagOn(g.Args, "input", true):
		return nil
	}
	return g.AskIfNeeded
}

// explain adds to an error why a command of OpenTofu failed: from the requests to the state, and never from
// its output. Other errors stay as they are.
func (g *graph) explain(ctx context.Context, failure error) error {
	exit, ok := errors.AsType[*tofu.ExitError](failure)
	if !ok {
		return failure
	}
	name := exit.Command
	why := g.state.Failure()
	if err := tfhosts.Interrupted(ctx, "during tofu "+name); err != nil {
		if why != nil && tfhosts.WorstExit(tfhosts.ExitCodeOf(why), tfhosts.ExitInterrupted) != tfhosts.ExitInterrupted {
			return errors.Join(why, err) // OpenTofu was waiting for the state when it was interrupted
		}
		return err
	}
	if why != nil {
		return why
	}
	var hint tfhosts.Hint
	if g.state.Served() == nil && g.Verb.Addresses != 0 && !g.Verb.NeedsNodes { // OpenTofu suggests its flag -state
		hint = tfhosts.Say("nothing has been applied yet, so there is no state")
	}
	if hint == nil && (name == "apply" || name == "plan") {
		hint = g.skipHint()
	}
	if hint == nil && name == "apply" && g.args.savedPlan != "" && g.state.StoredCount() == 0 {
		hint = tfhosts.Advise("if your configuration has changed since the plan, make and review a new one", tfhosts.Cmd("plan", "-out="+g.args.operands[0]))
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, failure)
}

// skipHint returns a hint if hosts of circuits did not answer.
func (g *graph) skipHint() tfhosts.Hint {
	plans := g.Verb.Name == "plan" || g.Verb.Name == "apply"
	dead := tfhosts.SortedNames(g.silentHosts())
	if !plans || g.SkipUnreachable || len(dead) == 0 {
		return nil
	}
	return tfhosts.Advise("to leave out the hosts that do not answer ("+strings.Join(dead, ", ")+")", tfhosts.Cmd(g.Verb.Name, "--skip-unreachable"))
}

// silentHosts returns the addresses of the hosts of circuits that have not answered in the last plan or apply.
func (g *graph) silentHosts() map[string]bool {
	all := map[string]bool{}
	if g.tofu.ServesSteps() {
		for _, address := range g.Steps.Conns.Unreachable() {
			all[address] = true
		}
	}
	return all
}

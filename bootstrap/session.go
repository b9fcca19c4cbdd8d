package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/bootstrap/workspace"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// session is one run of a verb.
type session struct {
	*Config
	args  *arguments
	waves [][]string // the selectors of each wave

	dir   *workdir.Dir
	state *state.State
	tofu  *workspace.Workspace
	fleet *fleet

	// jsonInto is the file of -json-into for all plans and applies of the run, or nil.
	jsonInto io.WriteCloser
	// selected are the nodes of --on and --on-failed; nil is all.
	selected []string
	// nodesInPlan is set while OpenTofu takes the nodes from a saved plan.
	nodesInPlan bool
	// listed has all hosts of circuits if the run is limited to some of them, and selection is that limit. within is that of the limit
	// in use.
	listed    *hostSet
	selection limit
	within    map[string]bool
	// skipped are the hosts that --skip-unreachable left out.
	skipped map[string]bool
	// applied has the addresses of the changes that the rollout has made.
	applied map[string]bool
	// hostVerdicts are those of the hosts of circuits, and hostsError sums up their failures. settledHosts have nothing left to do.
	hostVerdicts map[string]tfhosts.Verdict
	hostsError   error
	settledHosts []string
	// askedAt is the state at the time when the hosts were asked. isFirst is set if the run would start a shared state.
	askedAt []byte
	isFirst bool

	// The rest is for setups with machines; see rounds.go. deferred has the verdicts of nodes that wait for their machines.
	notes        *workdir.Machines
	deferred     map[string]tfhosts.Verdict
	made         *madePlan
	readOnce     map[string][]byte
	stateAtStart []byte
}

// prepare checks the arguments, opens the working directory and finds OpenTofu. It does not open
// any connection.
func prepare(ctx context.Context, cfg *Config) (*session, error) {
	if err := cfg.ReadDeployment(ctx); err != nil {
		return nil, err
	}
	cfg.Stdout = cmp.Or(cfg.Stdout, io.Discard)
	cfg.Stderr = cmp.Or(cfg.Stderr, io.Discard)
	args, waves, err := cfg.readArguments()
	if err != nil {
		return nil, err
	}
	if err := cfg.followSavedDestroy(args); err != nil {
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
	s := &session{Config: cfg, args: args, waves: waves, dir: dir, fleet: newFleet(cfg, dir), hostVerdicts: map[string]tfhosts.Verdict{}}
	s.notes, s.deferred, s.readOnce = &workdir.Machines{}, map[string]tfhosts.Verdict{}, map[string][]byte{}
	mode := os.O_TRUNC
	if cfg.Earlier != nil {
		s.readOnce, mode = cfg.Earlier.readOnce, os.O_APPEND
	}
	s.tofu, err = workspace.Open(ctx, workspace.Config{
		Setup: cfg.Setup, Verb: cfg.Verb, Dir: dir, CallerDir: cfg.CallerDir, Environ: cfg.Environ, Executable: cfg.Executable,
		Engine: cfg.Engine, Variables: args.variables, ReadOnce: s.readOnce, LockTimeout: args.wait, Steps: cfg.Steps, Events: cfg.Events, Fault: cfg.Fault,
		Output: workspace.Output{Stderr: cfg.Stderr, Color: cfg.Color, Verbose: cfg.Verbose, Failed: s.fleet.failed},
	})
	if err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	if args.jsonInto != "" {
		file, err := os.OpenFile(args.jsonInto, os.O_CREATE|mode|os.O_WRONLY, 0o600)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("opening the file of -json-into: %w", err), s.close())
		}
		s.jsonInto = file
	}
	return s, nil
}

// connectTofu makes the state available to OpenTofu, and prepares the directory in which it runs. It does nothing if
// OpenTofu is connected.
func (s *session) connectTofu(ctx context.Context) (err error) {
	if s.state.IsServed() {
		return nil
	}
	g := workspace.Graph{Upgrade: s.args.upgrade, RefreshesAll: s.refreshesAll(), NodesInPlan: s.nodesInPlan}
	if g.Nodes, err = s.fleet.nodes.Entries(); err != nil {
		return err
	}
	if s.Verb.Name != "validate" && s.Verb.Name != "force-unlock" { // they need no key
		if g.State, err = s.readableState(ctx); err != nil {
			return err
		}
	}
	if g.Endpoint, err = s.state.Serve(ctx); err != nil {
		return err
	}
	return s.explain(ctx, s.tofu.Connect(ctx, g))
}

// readableState returns the state as this run saw it last, without its encryption; nil if there is none. See
// workspace.Readable.
func (s *session) readableState(ctx context.Context) (body []byte, err error) {
	if body = s.state.Served(); body == nil {
		if body, err = s.state.Known(); err != nil {
			return nil, err
		}
	}
	return s.tofu.Readable(ctx, body)
}

// disconnectTofu undoes connectTofu. It records the last state and releases the lock if OpenTofu left it.
func (s *session) disconnectTofu() error {
	s.tofu.Disconnect()
	return s.state.StopServing()
}

// refreshesAll reports whether OpenTofu is going to read every resource of the state, and not only
// some of them.
func (s *session) refreshesAll() bool {
	if s.Verb.Name == "import" || s.args.savedPlan != "" || len(s.waves) > 0 || s.selected != nil {
		return false
	}
	return IsFlagOn(s.args.flags, "refresh", true) && !slices.ContainsFunc(s.args.flags, narrows)
}

func (s *session) stateConfig() state.Config {
	ask := s.asker()
	if s.Setup.Group != "" { // groups run at the same time
		ask = nil
	}
	return state.Config{
		NewState: s.NewState, Ask: ask,
		Setup: s.Setup, Nodes: s.graphNodes().KnownEntries(), Verb: s.Verb, StateDir: s.StateDir,
		Force: s.Verb.Name == "state-push" && IsFlagOn(s.args.flags, "force", false), ExitCodeMatters: s.args.detailedExitcode,
		Bootstrap: s.Bootstrap, AllowLost: s.AllowLost, ReclaimOwnLock: s.ReclaimOwnLock, SelfServed: s.servesItself(),
		Engine: s.tofu.Engine(), Wait: s.Wait, Forward: s.forward, Readable: s.tofu.Readable,
		Events: s.Events, Fault: s.Fault, LastResort: s.Stderr,
	}
}

// servesItself reports whether the graph deploys the node that serves its state.
func (s *session) servesItself() bool {
	return s.SelfBackend || s.Setup.Self != nil && s.Setup.InGraph(s.Setup.Self.Node)
}

func (s *session) close() error {
	s.fleet.stopAsking()
	s.fleet.asking.Wait()
	s.fleet.stopEarlyBuilds()
	err := s.tofu.Close()
	if s.jsonInto != nil {
		err = errors.Join(err, s.jsonInto.Close())
	}
	if s.state != nil {
		err = errors.Join(err, s.state.Close())
	}
	return errors.Join(err, s.dir.Close())
}

package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"io"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// session is one run of a verb.
type session struct {
	*Config
	args  *arguments
	waves []wave

	dir   *workdir.Dir
	state *state.State
	tofu  *workspace
	fleet *fleet

	// selected are the nodes of --on and --on-failed; nil is all.
	selected []string
	// skipped are the hosts that --skip-unreachable left out, by address.
	skipped map[string]error
}

// prepare checks the arguments, opens the working directory and finds OpenTofu. It does not open
// any connection.
func prepare(ctx context.Context, cfg *Config) (*session, error) {
	if err := cfg.ReadDeployment(ctx); err != nil {
		return nil, err
	}
	if cfg.Stdout == nil {
		cfg.Stdout = io.Discard
	}
	if cfg.Stderr == nil {
		cfg.Stderr = io.Discard
	}
	args, waves, err := cfg.readArguments()
	if err != nil {
		return nil, err
	}
	dir, err := workdir.Open(ctx, workdir.Path(cfg.StateDir, cfg.Setup.Backend.Address), workdir.Options{
		Verb: cfg.Verb.Name, Writes: cfg.Verb.Writes, Wait: args.wait, Notice: cfg.Events.Notice,
	})
	if err != nil {
		return nil, err
	}
	if cfg.Setup.Group == "" {
		if err := state.CheckNoGroups(cfg.StateDir, cfg.Setup.Backend.Address, cfg.Verb); err != nil {
			return nil, errors.Join(err, dir.Close())
		}
	}
	fleet := newFleet(cfg, dir)
	tofu, err := newWorkspace(ctx, cfg, args, dir, fleet.failed)
	if err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	return &session{Config: cfg, args: args, waves: waves, dir: dir, tofu: tofu, fleet: fleet}, nil
}

func (s *session) stateConfig() state.Config {
	return state.Config{
		Setup: s.Setup, Nodes: s.graphNodes().KnownEntries(), Verb: s.Verb, StateDir: s.StateDir,
		Force: s.Verb.Name == "state-push" && IsFlagOn(s.args.flags, "force", false), ExitCodeMatters: s.args.detailedExitcode,
		Bootstrap: s.Bootstrap, AllowLost: s.AllowLost, ReclaimOwnLock: s.ReclaimOwnLock, SelfServed: s.servesItself(),
		Engine: s.tofu.engine.Resolved, Wait: s.Wait, Forward: s.forward,
		Events: s.Events, Fault: s.Fault, LastResort: s.Stderr,
	}
}

// servesItself reports whether the graph deploys the node that serves its state.
func (s *session) servesItself() bool {
	return s.SelfBackend || s.Setup.Self != nil && s.Setup.InGraph(s.Setup.Self.Node)
}

func (s *session) close() error {
	err := s.tofu.close()
	if s.state != nil {
		err = errors.Join(err, s.state.Close())
	}
	return errors.Join(err, s.dir.Close())
}

// interrupted returns an error with exit code 130 if ctx has ended, and nil otherwise.
func interrupted(ctx context.Context, when string) error {
	if ctx.Err() == nil {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitInterrupted, "run the same command again", fmt.Errorf("interrupted %s", when))
}

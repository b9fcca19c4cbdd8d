package runner

import (
	"context"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/guard"
	"fediversity.eu/tf-hosts/runner/keys"
	"fediversity.eu/tf-hosts/runner/system"
)

// Observe reports what the host of a node runs, and how its keys differ from req.Keys. It takes no
// lock and changes nothing on the host. If the host cannot be checked, Status, Error and Hint
// explain why.
func (r *Runner) Observe(ctx context.Context, req Request) tfhosts.Observed {
	h := r.host(req)
	defer h.Keep()
	seen := tfhosts.Observed{Node: req.Name}
	err := h.Connect(ctx)
	seen.NoAnswer = remote.IsOff(err)
	var s system.State
	if err == nil && !req.OnlyKeys {
		s, err = system.Observe(ctx, h, "status.observe", "")
	}
	if err == nil {
		seen.Keys, err = keys.Compare(ctx, h)
	}
	if err == nil && !req.OnlyKeys {
		seen.Foreign, err = unknownSystems(ctx, h, s, "")
	}
	if err != nil {
		f := failureOf(h, err)
		seen.Status, seen.Error, seen.Hint = f.status, f.Error(), f.hint
		return seen
	}
	seen.Running, seen.Profile, seen.Default, seen.Booted = s.Running, s.Profile, s.Default, s.Booted
	seen.Generation, seen.FailedUnits, seen.Specialisation = s.Generation, s.Failed, s.Specialisation
	seen.Since, seen.BootedAt, seen.History = s.Since, s.BootedAt, s.History
	seen.RebootFor, seen.OnTrial, seen.HostNames = s.RebootFor(), s.OnTrial, s.HostNames
	seen.NeedsReboot = len(seen.RebootFor) > 0
	if last := tfhosts.LastChange(s.History); last.Explains(s.Running, s.Profile) {
		seen.Last = last
	}
	seen.ScriptFailed = s.ScriptFailed
	seen.BrokenUnits = s.Broken
	return seen
}

// Closure returns the system that the host of a node runs and everything that it consists of, with
// sizes. It changes nothing on the host.
func (r *Runner) Closure(ctx context.Context, req Request) (path string, closure []nix.Path, err error) {
	h := r.host(req)
	defer h.Keep()
	err = h.Connect(ctx)
	var closures []system.Closure
	if err == nil {
		closures, err = system.Closures(ctx, h)
	}
	if err != nil {
		f := failureOf(h, err)
		return "", nil, f.withExit()
	}
	return closures[0].System, closures[0].Paths, nil
}

// Generations returns the generations on the host of a node. It changes nothing on the host.
func (r *Runner) Generations(ctx context.Context, req Request) (all tfhosts.Generations, err error) {
	h := r.host(req)
	defer h.Close()
	if err = h.Connect(ctx); err == nil {
		all, err = system.Generations(ctx, h)
	}
	if err != nil {
		return tfhosts.Generations{}, failureOf(h, err).withExit()
	}
	return all, nil
}

// withExit returns a failure with an exit code. Its hint may end with a command, so it must stay in one line.
func (f *failure) withExit() error {
	return tfhosts.WithExit(tfhosts.ExitNodesFailed, tfhosts.Advise("", tfhosts.Shell(f.hint)), f)
}

// AddUnchanged adds a deploy without a change to the history of a host that already runs req.Built. A failure is only a warning.
func (r *Runner) AddUnchanged(ctx context.Context, req Request) {
	h := r.host(req)
	defer h.Keep()
	if err := h.Connect(ctx); err != nil {
		h.Warn("history.write", "this run could not be added to the history on the host: "+err.Error())
		return
	}
	guard.AddToHistory(ctx, h, tfhosts.Verdict{Status: tfhosts.Unchanged, OldPath: req.Built, NewPath: req.Built})
}

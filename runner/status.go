package runner

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/guard"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/keys"
	"fediversity.eu/tf-hosts/runner/system"
)

// Observe reports what the host of a node runs, and how its keys differ from req.Keys. It takes no
// lock and changes nothing on the host. If the host cannot be checked, Status, Error and Hint
// explain why. Only the keys need root.
func (r *Runner) Observe(ctx context.Context, req Request) tfhosts.Observed {
	h := r.host(req)
	defer h.Keep()
	seen := tfhosts.Observed{Node: req.Name}
	err := h.ConnectToRead(ctx)
	seen.NoAnswer = remote.IsOff(err)
	seen.IsSilent = h.Conn() == nil && remote.IsSilence(err)
	if err == nil && len(req.Keys) > 0 { // first, so that the rest is read as root too
		seen.Keys, err = compareKeys(ctx, h)
		if errors.Is(err, remote.ErrBecome) && !req.OnlyKeys {
			seen.Keys = keys.Unchecked(req.Keys, err)
			err = nil
		}
	}
	var s system.State
	if err == nil && !req.OnlyKeys {
		s, err = read(ctx, h, func() (system.State, error) { return system.Observe(ctx, h, "status.observe", "") })
	}
	if err == nil && !req.OnlyKeys {
		seen.Foreign, err = unknownSystems(ctx, h, s, "")
	}
	if err != nil {
		f := failureOf(h, err)
		seen.Keys = nil
		seen.Status = f.status
		seen.Error = f.Error()
		seen.Hint = f.hint
		return seen
	}
	if !req.OnlyKeys {
		r.cfg.Answers.states.Store(h.Conn(), s)
	}
	seen.Running = s.Running
	seen.Profile = s.Profile
	seen.Default = s.Default
	seen.Booted = s.Booted
	seen.Generation = s.Generation
	seen.FailedUnits = s.Units.Failed()
	seen.Specialisation = s.Specialisation
	seen.Since = s.Since
	seen.BootedAt = s.BootedAt
	seen.History = s.History
	seen.RebootFor = s.RebootFor()
	seen.OnTrial = s.OnTrial
	seen.OpenRecord = s.OpenRecord
	seen.HostNames = s.HostNames
	seen.NeedsReboot = len(seen.RebootFor) > 0
	if last := history.Read(s.History).Kept; last.Explains(s.Running, s.Profile) {
		seen.Last = last
	}
	seen.ScriptFailed = s.ScriptFailed
	seen.Inhibitors = strings.Join(s.Inhibitors, "\n")
	seen.BrokenUnits = s.Units.Broken
	seen.Unchecked = s.IsUnchecked()
	return seen
}

// compareKeys becomes root and compares the keys.
func compareKeys(ctx context.Context, h *host.Host) ([]tfhosts.KeyChange, error) {
	if err := h.BecomeRoot(ctx); err != nil {
		return nil, err
	}
	return keys.Compare(ctx, h)
}

// read returns the result of ask. If its script fails without root, read repeats it as root, which may need a password. For
// example, only root can reach systemd after a deploy has broken D-Bus, and that host must still be able to roll back.
func read[T any](ctx context.Context, h *host.Host, ask func() (T, error)) (T, error) {
	result, err := ask()
	if h.IsRoot() || host.ExitCode(err) == 0 {
		return result, err
	}
	if refusal := h.BecomeRoot(ctx); refusal != nil {
		return result, fmt.Errorf("%w; %w", err, refusal)
	}
	return ask()
}

// Closure returns the system that the host of a node runs and everything that it consists of, with
// sizes. It changes nothing on the host.
func (r *Runner) Closure(ctx context.Context, req Request) (path string, closure []nix.Path, err error) {
	h := r.host(req)
	defer h.Keep()
	err = h.ConnectToRead(ctx)
	var closures []system.Closure
	if err == nil {
		closures, err = read(ctx, h, func() ([]system.Closure, error) { return system.Closures(ctx, h) })
	}
	if errors.Is(err, remote.ErrBecome) && strings.Contains(err.Error(), "daemon") {
		err = fmt.Errorf("its Nix does not allow this user (see nix.settings.allowed-users): %w", err)
	}
	if err != nil {
		f := failureOf(h, err)
		return "", nil, f.withExit()
	}
	r.cfg.Answers.closures.Store(h.Conn(), closures[0])
	return closures[0].System, closures[0].Paths, nil
}

// Generations returns the generations on the host of a node. It changes nothing on the host.
func (r *Runner) Generations(ctx context.Context, req Request) (all tfhosts.Generations, err error) {
	h := r.host(req)
	defer h.Close()
	if err = h.ConnectToRead(ctx); err == nil {
		all, err = system.Generations(ctx, h)
	}
	if err != nil {
		return tfhosts.Generations{}, failureOf(h, err).withExit()
	}
	return all, nil
}

// withExit returns a failure with an exit code.
func (f *failure) withExit() error {
	return tfhosts.WithExit(tfhosts.ExitNodesFailed, f.hint, f)
}

// AddUnchanged adds a deploy without a change to the history of a host that already runs req.Built. A failure is only a warning.
func (r *Runner) AddUnchanged(ctx context.Context, req Request) {
	h := r.host(req)
	defer h.Keep()
	if err := h.ConnectToRead(ctx); err != nil {
		h.Warn("history.write", "this run could not be added to the history on the host: "+err.Error())
		return
	}
	if !h.IsRoot() {
		h.Notice("history.write", "this run is not added to the history on the host, because that would need the sudo password")
		return
	}
	guard.AddToHistory(ctx, h, tfhosts.Verdict{Status: tfhosts.Unchanged, OldPath: req.Built, NewPath: req.Built})
}

// Texts returns the small files below some store paths on the host of a node. It changes nothing there.
func (r *Runner) Texts(ctx context.Context, req Request, roots []string) (nix.Texts, error) {
	h := r.host(req)
	defer h.Keep()
	if err := h.ConnectToRead(ctx); err != nil {
		return nil, err
	}
	return system.Texts(ctx, h, roots)
}

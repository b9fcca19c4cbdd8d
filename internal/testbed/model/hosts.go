package model

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// Host is the host of a node. A system is a list of words, such as "os1 web2", and is its own config identity and store path.
type Host struct {
	System, Key string
	History     []tfhosts.HistoryEntry
	// Refuses stands for a full disk, and HasOldFailure for an app that fails by itself, so no deploy can break it.
	// A host with IsLate answers only its deploy.
	IsDown, IsLate, Refuses, HasOldFailure bool
	// IsFlaky makes its next activation roll back, whatever it brings.
	IsFlaky bool
	// Kernel is the one that waits for a reboot, or "".
	Kernel string
}

// These parts of a system, a key or a kernel make it bad.
const (
	BreaksUnit = "-bad"
	LocksOut   = "-lockout"
	KillsHost  = "-fatal"
)

const keyPath = "/run/keys/token"

// IsBroken reports whether the system or the key of the host has broken a unit.
func (h *Host) IsBroken() bool {
	return strings.Contains(h.System+h.Key, BreaksUnit) && !h.HasOldFailure
}

// Seen returns what runner/system/observe.sh would report.
func (h *Host) Seen() tfhosts.Observed {
	seen := tfhosts.Observed{Running: h.System, Profile: h.System, History: slices.Clip(h.History)}
	if h.IsBroken() {
		seen.BrokenUnits = []string{"app.service"}
		seen.FailedUnits = []string{"app.service"}
	}
	if h.HasOldFailure {
		seen.FailedUnits = []string{"app.service"}
	}
	if h.Kernel != "" {
		seen.NeedsReboot = true
		seen.RebootFor = []string{"kernel"}
	}
	return seen
}

// hosts stands in for package runner and for Nix.
type hosts struct {
	systems.Nix
	*Fleet
}

func (hosts) Outputs(_ context.Context, identities []string) (map[string]string, error) {
	paths := map[string]string{}
	for _, identity := range identities {
		paths[identity] = identity
	}
	return paths, nil
}

func (f hosts) Observe(_ context.Context, req runner.Request) tfhosts.Observed {
	h := f.Hosts[req.Name]
	if h.IsDown || h.IsLate {
		return tfhosts.Observed{Node: req.Name, Status: tfhosts.Unreachable, NoAnswer: true, IsSilent: h.IsDown}
	}
	seen := h.Seen()
	seen.Node = req.Name
	switch {
	case len(req.Keys) == 0, h.Key == f.Keys[req.Name]:
	case h.Key == "":
		seen.Keys = []tfhosts.KeyChange{{Name: "token", Change: tfhosts.KeyMissing}}
	default:
		seen.Keys = []tfhosts.KeyChange{{Name: "token", Change: tfhosts.KeyContent}}
	}
	return seen
}

func (f hosts) ReadKeys(_ context.Context, node nodes.Node) []tfhosts.KeyFile {
	return []tfhosts.KeyFile{{Name: "token", Content: []byte(f.Keys[node.Name])}}
}

func (f hosts) Deploy(ctx context.Context, req runner.Request) tfhosts.Verdict {
	return f.activate(ctx, req, req.Kind())
}

func (f hosts) Reboot(ctx context.Context, req runner.Request) tfhosts.Verdict {
	return f.activate(ctx, req, tfhosts.EntryReboot)
}

func (f hosts) Rollback(ctx context.Context, req runner.Request) tfhosts.Verdict {
	return f.activate(ctx, req, tfhosts.EntryRollback)
}

// activate has the verdicts and the history of runner/guard/activate.sh. It takes one second, so nodes that begin together cannot stop each other.
func (f hosts) activate(_ context.Context, req runner.Request, kind tfhosts.EntryKind) tfhosts.Verdict {
	h := f.Hosts[req.Name]
	v := tfhosts.Verdict{Node: req.Name, Status: tfhosts.Unreachable, OnlyKeys: req.OnlyKeys}
	if h.IsDown {
		return v
	}
	if h.Refuses || req.Expected != h.System && req.Check != nil && req.Check(h.Seen()) != nil {
		v.Status = tfhosts.CheckRefused
		return v
	}

	next := *h
	e := tfhosts.HistoryEntry{Origin: req.Origin, Kind: kind, Before: h.System}
	kernel := ""
	switch kind {
	case tfhosts.EntryDeploy:
		e.Identity = req.Built
		next.System = req.Built
	case tfhosts.EntryRollback:
		next.System = req.Built
	case tfhosts.EntryReboot:
		kernel = h.Kernel
		next.Kernel = ""
	}
	if len(req.Keys) > 0 {
		next.Key = f.Keys[req.Name]
		e.Keys = []string{keyPath}
	}
	e.System = next.System
	v.OldPath = h.System

	switch release := next.System + next.Key + kernel; {
	case strings.Contains(release, KillsHost):
		next.IsDown = true
	case strings.Contains(release, LocksOut), h.IsFlaky && release != h.System+h.Key:
		v.Status = tfhosts.RolledBack
		next = *h
		next.IsFlaky = false
	case next.IsBroken():
		v.Status = tfhosts.Degraded
	case release == h.System+h.Key:
		v.Status = tfhosts.Unchanged
	default:
		v.Status = tfhosts.Deployed
	}
	if !next.IsDown {
		e.Verdict = v.Status
		v.NewPath = next.System
	}
	if v.Status != tfhosts.Unchanged {
		f.noteActivation(req.Name)
		time.Sleep(time.Second)
	}
	if !v.IsError() { // so that a failure is known before the next node gets this slot
		time.Sleep(time.Millisecond)
	}
	next.History = append(h.History, e)
	*h = next
	return v
}

func (f *Fleet) noteActivation(node string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	second := time.Now().Unix()
	f.activated[second] = append(f.activated[second], node)
}

// takeActivations returns Result.Order, and begins a new record.
func (f *Fleet) takeActivations() string {
	var steps []string
	for _, second := range slices.Sorted(maps.Keys(f.activated)) {
		steps = append(steps, strings.Join(tfhosts.Sorted(f.activated[second]), " "))
	}
	clear(f.activated)
	return strings.Join(steps, " | ")
}

func (hosts) CopyAhead(context.Context, runner.Request) runner.Copied { return runner.Copied{} }

func (hosts) AddUnchanged(context.Context, runner.Request) {}

func (hosts) Running(context.Context, runner.Request) (string, []nix.Path, error) {
	return "", nil, errors.ErrUnsupported
}

func (hosts) Generations(context.Context, runner.Request) (tfhosts.Generations, error) {
	return tfhosts.Generations{}, errors.ErrUnsupported
}

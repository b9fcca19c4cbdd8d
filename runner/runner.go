// Package runner deploys one NixOS node: it copies the system to the host, has the host activate
// it, and reports what the host runs then. It never removes a generation.
//
//	r := runner.New(runner.Config{Dial: pool.Dial, Nix: nixClient})
//	req := runner.Request{Name: "prod.app1", Node: node, Settings: settings, Built: system}
//	verdict := r.Deploy(ctx, req)
//
// Rollback activates a system that the host still has. Observe reports what a host runs, and
// Closure lists its packages. When ctx ends, all methods stop, except that an activation that has
// begun is completed. A Runner can be used for many nodes at once.
//
// Each step has a stable name, such as "copy" or "activate.start". Events, fault tests and docs
// use it.
//
// The packages of this module are not an API, and change without notice.
package runner

import (
	"context"
	"crypto/rand"
	"runtime"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
	"fediversity.eu/tf-hosts/runner/transfer"
)

// Config configures a Runner. Only Dial is required.
type Config struct {
	// Dial opens a connection, as remote.Pool.Dial does. A deploy needs one, another one to
	// confirm the activation, and one more each time that a connection is lost.
	Dial func(ctx context.Context, target remote.Target) (*remote.Conn, error)
	// Kept has the connections that Observe and Closure leave open for the next method; see host.Config. It may be nil.
	Kept *sync.Map
	// Answers has what Observe and Closure have learned, for the copy. Runners with the same Kept share it. The default is an empty one.
	Answers *Answers
	// Nix builds, and reads the store. The default runs the programs on PATH.
	Nix *nix.Client
	// Sender packs and sends store paths. Runners that share one pack each path only once. The default is a new one.
	Sender *transfer.Sender
	// Dir is the directory of relative paths in nixos_conf.
	Dir string
	// Events is called from several goroutines.
	Events tfhosts.Events
	// FollowsLog reports each line of a switch at once, and not every few seconds.
	FollowsLog bool
	// Fault is called before each step, and its error fails the step. It is for tests.
	Fault func(op string) error
	// RunID names the run in units, records and locks on the hosts. The default is a new one.
	RunID string
	// HintFlags is for the commands in hints.
	HintFlags tfhosts.HintFlags
}

// Runner deploys nodes.
type Runner struct {
	cfg Config
	// preparing has one entry for each host that waitForTurn has let in.
	preparing chan struct{}
	// silentCaches has the names of the nodes whose binary caches have not answered.
	silentCaches sync.Map
}

// New returns a Runner.
func New(cfg Config) *Runner {
	if cfg.RunID == "" {
		cfg.RunID = NewRunID()
	}
	if cfg.Nix == nil {
		cfg.Nix = nix.New(nix.Config{})
	}
	if cfg.Answers == nil {
		cfg.Answers = &Answers{}
	}
	if cfg.Sender == nil {
		cfg.Sender = transfer.NewSender()
	}
	return &Runner{cfg: cfg, preparing: make(chan struct{}, 2*runtime.GOMAXPROCS(0))}
}

// Request is a node and its system.
type Request struct {
	// Name is the dotted name of the node.
	Name     string
	Node     tfhosts.Node
	Settings tfhosts.NodeSettings
	// Built is the store path of the system. If it is empty, Deploy builds the system, and
	// Observe compares nothing.
	Built string
	// Keep is the system that "rollback --last" would restore after this deploy, or "". The host protects it from its garbage collector.
	Keep string
	// Copied is what was sent to the host ahead of this deploy, or the zero value.
	Copied Copied `json:"-"`
	// HasStopped is called after the copy, right before the activation. If it returns true, the verdict is not_started. It may be nil.
	HasStopped func() bool `json:"-"`
	// BuildErr is why the caller could not build the system. Deploy then only reports it.
	BuildErr error
	// Keys are the keys of the node. Rollback needs them only to bring back those that a reboot removes.
	Keys []tfhosts.KeyFile
	// OnlyKeys makes Deploy update the keys and Observe compare them. Both leave the system alone.
	OnlyKeys bool
	// OnlyLost limits OnlyKeys to the keys that the host lacks. Health checks then only warn, because the host may run an earlier system.
	OnlyLost bool
	// OnlyReboot is set for Reboot. It marks the verdict and the entry in the history.
	OnlyReboot bool
	// Install may allow Deploy to install NixOS first. AwaitLogin checks the host against its OwnMachine.
	Install tfhosts.InstallConsent
	// Remember replaces Install.OwnMachine for later runs. It may be nil.
	Remember func(tfhosts.OwnMachine) error `json:"-"`
	// Origin is for the history of the host.
	Origin tfhosts.Origin
	// Check gets the running system and the history of the host, unless the host still runs the system Expected, which may be "". Its error
	// refuses the deploy. It may be nil.
	Expected string
	Check    func(tfhosts.Observed) error `json:"-"`
	// Dial replaces Config.Dial, for a machine that only circuits use. It can be nil.
	Dial func(ctx context.Context, target remote.Target) (*remote.Conn, error) `json:"-"`
	// PinFile is the file of the machines, if the host key of the node comes from there. It is for hints.
	PinFile string
}

// Kind returns the kind of the entry that Deploy or Reboot adds to the history of the host.
func (req Request) Kind() tfhosts.EntryKind {
	switch {
	case req.OnlyKeys:
		return tfhosts.EntryKeys
	case req.OnlyReboot:
		return tfhosts.EntryReboot
	case req.Settings.Goal == system.Test:
		return tfhosts.EntryTest
	}
	return tfhosts.EntryDeploy
}

func (req Request) remember(m tfhosts.OwnMachine) error {
	if req.Remember == nil {
		return nil
	}
	return req.Remember(m)
}

func (r *Runner) host(req Request) *host.Host {
	if req.Dial == nil {
		req.Dial = r.cfg.Dial
	}
	entry := tfhosts.HistoryEntry{Origin: req.Origin, Kind: req.Kind()}
	if entry.Is(tfhosts.EntryDeploy) {
		entry.Identity = req.Node.ConfigIdentity
	}
	entry.Keys = tfhosts.PathsOf(req.Keys)
	flags := r.cfg.HintFlags
	flags.Group = req.Origin.Group
	return host.New(host.Config{
		Name: req.Name, Node: req.Node, Settings: req.Settings, Keys: req.Keys, Entry: entry, RunID: r.cfg.RunID,
		PinFile: req.PinFile, Dial: req.Dial, Kept: r.cfg.Kept, Expected: req.Expected, Check: req.Check,
		Events: r.cfg.Events, FollowsLog: r.cfg.FollowsLog, Fault: r.cfg.Fault, HintFlags: flags,
	})
}

const (
	// prepareTime is how long a host takes up a place in preparing. A host that takes longer waits
	// for the network, not for the processor.
	prepareTime = 2 * time.Second
	// prepareWait is the longest time that a host waits for its turn.
	prepareWait = 10 * time.Second
)

// waitForTurn waits until this machine has time for one more host. The caller calls endTurn when the
// host activates its system. If all hosts were prepared at once, they would share the processor,
// and all of them would be ready late. A few at a time, the first ones activate in the meantime.
func (r *Runner) waitForTurn(ctx context.Context) (endTurn func(), err error) {
	enough := time.NewTimer(prepareWait)
	defer enough.Stop()
	select {
	case r.preparing <- struct{}{}:
	case <-enough.C:
		return func() {}, nil
	case <-ctx.Done():
		return nil, host.Interrupted(ctx)
	}
	free := sync.OnceFunc(func() { <-r.preparing })
	timer := time.AfterFunc(prepareTime, free)
	return func() {
		timer.Stop()
		free()
	}, nil
}

// NewRunID returns a unique word that begins with the time.
func NewRunID() string { return time.Now().UTC().Format("20060102T150405") + rand.Text()[:6] }

package bootstrap

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap/deploy"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/machinefile"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/rollback"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
	"fediversity.eu/tf-hosts/runner/keys"
	"fediversity.eu/tf-hosts/runner/transfer"
)

// Driver does the work on the nodes, with Nix and SSH. NewDriver returns the real one.
type Driver interface {
	systems.Nix
	systems.Reader
	gather.Hosts
	deploy.Runner
	rollback.Hosts
	machinefile.Waiter

	// Names evaluates published_names_expr for a submission, which is a JSON file. An error without
	// an exit code is that of the expression or the submission.
	Names(ctx context.Context, expr, submission string) ([]string, error)
	// Forward connects to a node, to dial through it.
	Forward(ctx context.Context, node nodes.Node) (state.Forward, error)

	// With returns the same Driver with other events.
	With(events func(tfhosts.Event)) Driver
}

// DriverConfig configures NewDriver. Pool and Nix are required.
type DriverConfig struct {
	// RunID names the run in units, records and locks on the hosts.
	RunID string
	// Dir is the directory of relative paths in nixos_conf.
	Dir string
	// RootModule is the setup's, or "".
	RootModule string
	Pool       *remote.Pool
	Nix        *nix.Client
	// HintFlags is for the commands in hints.
	HintFlags tfhosts.HintFlags
	// Events and Terminal may be nil.
	Events   func(tfhosts.Event)
	Terminal keys.Terminal
	// OnHistory gets the history of each node that is asked. It may be nil.
	OnHistory func(node string, entries []tfhosts.HistoryEntry)
	// FollowsLog is for --verbose; see runner.Config.
	FollowsLog bool
	// Fault is for tests: its error fails the named operation on a node.
	Fault func(op string) error

	sources *keys.Sources    // all groups share them
	kept    *sync.Map        // and the open connections, by node
	answers *runner.Answers  // and what was learned over them
	sender  *transfer.Sender // and what was packed
}

// NewDriver returns a Driver that builds with Nix and reaches the nodes over SSH.
func NewDriver(cfg DriverConfig) Driver {
	if cfg.sources == nil {
		cfg.sources = keys.NewSources(cfg.Dir, cfg.Terminal)
		cfg.kept = &sync.Map{}
		cfg.answers = &runner.Answers{}
		cfg.sender = transfer.NewSender()
	}
	client := cfg.Nix.WithEvents(cfg.Events)
	return &sshDriver{
		Client: client, cfg: cfg,
		Runner: runner.New(runner.Config{RunID: cfg.RunID, Dial: cfg.Pool.Dial, Kept: cfg.kept, Answers: cfg.answers, Sender: cfg.sender, Nix: client, Dir: cfg.Dir, HintFlags: cfg.HintFlags, Events: cfg.Events, FollowsLog: cfg.FollowsLog, Fault: cfg.Fault}),
		quiet:  runner.New(runner.Config{RunID: cfg.RunID, Dial: cfg.Pool.Dial, Kept: cfg.kept, Answers: cfg.answers, Sender: cfg.sender, Nix: cfg.Nix.WithEvents(nil), Dir: cfg.Dir, HintFlags: cfg.HintFlags}),
	}
}

type sshDriver struct {
	*nix.Client
	*runner.Runner
	// quiet only reads from hosts. It reports no events, because its results contain everything.
	quiet *runner.Runner
	cfg   DriverConfig
}

func (h *sshDriver) With(events func(tfhosts.Event)) Driver {
	cfg := h.cfg
	cfg.Events = events
	return NewDriver(cfg)
}

func (h *sshDriver) Identities(ctx context.Context, set nodes.Set, found func(node, identity string)) (map[string]string, map[string]error) {
	names := tfhosts.SortedNames(set)
	systems := make([]nix.System, len(names))
	for i, name := range names {
		systems[i] = nix.System{Node: name, Conf: set[name].NixosConf, Identity: set[name].ConfigIdentity}
		if found != nil {
			systems[i].Found = func(identity string) { found(name, identity) }
		}
	}
	var ids []string
	var failed []error
	err := tofudir.WithoutGenerated(ctx, h.cfg.RootModule, h.cfg.Events, func() { ids, failed = h.Client.Identities(ctx, h.cfg.Dir, systems) })
	if err != nil {
		failed = slices.Repeat([]error{err}, len(names))
	}
	identities := map[string]string{}
	failures := map[string]error{}
	for i, name := range names {
		if failed[i] != nil {
			failures[name] = failed[i]
		} else {
			identities[name] = ids[i]
		}
	}
	return identities, failures
}

func (h *sshDriver) Names(ctx context.Context, expr, submission string) ([]string, error) {
	names, err := h.Client.Names(ctx, h.cfg.Dir, expr, submission)
	if err != nil && !errors.Is(err, nix.ErrNames) {
		return nil, tfhosts.WithExit(tfhosts.ExitFailed, "", err)
	}
	return names, err
}

func (h *sshDriver) ReadKeys(ctx context.Context, node nodes.Node) []tfhosts.KeyFile {
	return h.cfg.sources.Read(ctx, node.Name, node.Keys, h.cfg.Events)
}

func (h *sshDriver) Observe(ctx context.Context, req runner.Request) tfhosts.Observed {
	seen := h.quiet.Observe(ctx, req)
	if h.cfg.OnHistory != nil {
		h.cfg.OnHistory(req.Name, seen.History)
	}
	return seen
}

func (h *sshDriver) AddUnchanged(ctx context.Context, req runner.Request) {
	h.quiet.AddUnchanged(ctx, req)
}

func (h *sshDriver) Texts(ctx context.Context, req runner.Request, roots []string) (nix.Texts, error) {
	return h.quiet.Texts(ctx, req, roots)
}

func (h *sshDriver) Running(ctx context.Context, req runner.Request) (string, []nix.Path, error) {
	return h.quiet.Closure(ctx, req)
}

func (h *sshDriver) Generations(ctx context.Context, req runner.Request) (tfhosts.Generations, error) {
	return h.quiet.Generations(ctx, req)
}

func (h *sshDriver) Forward(ctx context.Context, node nodes.Node) (state.Forward, error) {
	target, err := node.Target()
	if err != nil {
		return state.Forward{}, err
	}
	f := &forward{open: func(ctx context.Context) (*remote.Conn, error) { return h.cfg.Pool.Dial(ctx, target) }}
	conn, err := f.current(ctx)
	if err != nil {
		return state.Forward{}, err
	}
	return state.Forward{Dial: f.dial, Close: f.close, ConnectLimit: conn.Settings().ConnectTimeout}, nil
}

// forward connects to a node of the setup, for the tunnel to the state server.
func (l *Loaded) forward(ctx context.Context, name string) (state.Forward, error) {
	return l.Driver.Forward(ctx, nodes.Of(l.Setup)[name])
}

// forward dials through the connection to a node. An apply may restart that node while it serves
// the state, so forward connects again if the connection is lost.
type forward struct {
	open func(context.Context) (*remote.Conn, error)

	mu     sync.Mutex
	conn   *remote.Conn
	closed bool
}

func (f *forward) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := f.current(ctx)
	if err != nil {
		return nil, err
	}
	return conn.DialContext(ctx, network, addr)
}

func (f *forward) current(ctx context.Context) (*remote.Conn, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil, net.ErrClosed
	}
	if f.conn != nil {
		if f.conn.Err() == nil {
			return f.conn, nil
		}
		_ = f.conn.Close() // it is lost
		f.conn = nil
	}
	// The client waits for a shorter time than a login over a slow link may take. The next attempt
	// finds the connection.
	conn, err := f.open(context.WithoutCancel(ctx))
	if err != nil {
		return nil, err
	}
	f.conn = conn
	return conn, nil
}

func (f *forward) close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closed = true
	if f.conn == nil {
		return nil
	}
	return f.conn.Close()
}

package provider

import (
	"cmp"
	"os"
	"path/filepath"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// RuntimeConfig configures the connections to hosts. The zero value works.
type RuntimeConfig struct {
	// KnownHosts is the file for the keys of unknown hosts. Default known_hosts in the user's state directory of
	// tf-hosts.
	KnownHosts string
	// WorkDir keeps the facts and the configuration between runs of OpenTofu. Default the directory of KnownHosts.
	WorkDir string
	// Events receives messages. It can be nil.
	Events func(tfhosts.Event)
	// Person is asked for passwords. It can be nil.
	Person *remote.Person
	// Logins limits the simultaneous logins, together with those to nodes. It can be nil.
	Logins *remote.Logins
	// Getenv reads the variables of the HMAC key. Default os.Getenv.
	Getenv func(string) string
	// Home is what ~ stands for. Default the user's home directory.
	Home string
	// Dir is the directory where relative paths in ssh blocks start. Default the working directory.
	Dir string
	// Node returns the node of the setup with this address, if there is one. What the ssh block of a step does not set
	// is taken from that node. Nil means that there are no nodes.
	Node func(host string, port int64, jumps []string) (Node, bool)
	// NodePool finds the jump hosts that are nodes. It can be nil.
	NodePool *remote.Pool
	// Nodes are those of the setup. A removal can try their users and keys on a host that has left the configuration.
	Nodes []tfhosts.Node
	// Machines are those of the setup. A step without a host_key uses the one of the machine at its address.
	Machines map[string]tfhosts.Machine
	// ConfirmAfter is the default of confirm_after. If it is 0, remote.DefaultDeadline applies.
	ConfirmAfter time.Duration
	// RunID names the run in the locks and histories of hosts. The default is random.
	RunID string
	// Origin is for the histories of hosts. OriginRun returns its ID at the first change, and can be nil.
	Origin    tfhosts.Origin
	OriginRun func() string
	// Fault is that of steps.Config, for tests.
	Fault func(op string) error
}

// Node describes how to connect to a node of the setup. Its owner closes the pool.
type Node struct {
	Target remote.Target
	Pool   *remote.Pool
}

// Runtime has what the provider keeps during a run. Each part has one job, and is safe for concurrent use.
type Runtime struct {
	Conns    *Connections
	Logins   *Logins
	History  *History
	Status   *Status
	Previews *Previews
	Removals *Removals
	Verifier *Verifier

	// These parts serve only the requests of OpenTofu.
	configured *configured
	stored     *stored
	stage      *stage
	warnings   *warnings
	keys       *hmacKeys
	reader     *reader
	handlers   handlers
	moves      moves
	replaced   replacements
	units      serialUnits
	order      serialOrder
	written    sync.Map // by address and path: the SHA-256 that this walk plans for a file, or ""
	imports    sync.Map // the revisions of instances that this process has imported, until they are read
}

// NewRuntime returns a Runtime. It does not connect yet.
func NewRuntime(cfg RuntimeConfig) *Runtime {
	if cfg.Home == "" {
		cfg.Home, _ = os.UserHomeDir() // "" if it is not known
	}
	if cfg.Getenv == nil {
		cfg.Getenv = os.Getenv
	}
	if cfg.KnownHosts == "" {
		base := cfg.Getenv("XDG_STATE_HOME")
		if !filepath.IsAbs(base) {
			base = filepath.Join(cfg.Home, ".local/state")
		}
		cfg.KnownHosts = filepath.Join(base, "tf-hosts", "known_hosts")
	}
	cfg.WorkDir = cmp.Or(cfg.WorkDir, filepath.Dir(cfg.KnownHosts))
	h := &Runtime{stage: &stage{}, warnings: &warnings{}, keys: &hmacKeys{getenv: cfg.Getenv, home: cfg.Home, events: cfg.Events}}
	h.configured = &configured{
		scopes: make(map[string][]string),
		node:   cfg.Node, logins: make(map[string][]login), checks: make(map[string]bool), declared: make(map[string]steps.Values), secrets: make(map[string]bool),
	}
	h.stored = &stored{
		steps: make(map[string][]storedStep), ahead: make(map[string]login), data: make(map[string]steps.Values), fetches: make(map[string]*fetch),
	}
	h.Conns = &Connections{
		cfg: cfg, configured: h.configured, stage: h.stage, warnings: h.warnings, run: cmp.Or(cfg.RunID, newRevision()),
		pools: make(map[string]*remote.Pool), hosts: make(map[string]*host), guards: make(map[guardKey]*steps.Guard), arrivals: make(map[string]*arrival),
	}
	h.reader = &reader{conns: h.Conns, configured: h.configured, stored: h.stored, stage: h.stage}
	h.Logins = &Logins{conns: h.Conns, configured: h.configured, stored: h.stored}
	h.History = &History{conns: h.Conns, configured: h.configured}
	h.Status = &Status{reader: h.reader, configured: h.configured, stored: h.stored, keys: h.keys}
	h.Previews = &Previews{conns: h.Conns, configured: h.configured, stage: h.stage}
	h.Removals = &Removals{conns: h.Conns, configured: h.configured, stage: h.stage, warnings: h.warnings}
	h.Verifier = &Verifier{conns: h.Conns, configured: h.configured, stage: h.stage}
	return h
}

// beginWalk drops what was read, and which hosts did not answer, because OpenTofu walks through the configuration again.
// Connections stay open.
func (h *Runtime) beginWalk() {
	h.warnings.said.Clear()
	if !h.stage.get().Continues { // only a refresh shows what the failed apply has written
		h.written.Clear()
	}
	h.Removals.found.Clear()
	h.Removals.same.Clear()
	h.handlers.beginWalk()
	h.units.beginWalk()
	h.stored.beginWalk()
	h.Conns.forgetFailures()
}

// Close closes all connections.
func (h *Runtime) Close() error { return h.Conns.close() }

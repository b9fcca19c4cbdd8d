package state

import (
	"context"
	"io"
	"net"
	"path/filepath"
	"time"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Config has the setup whose state is used, and what the run does with that state. Setup and Verb are required.
type Config struct {
	Setup *tfhosts.Setup
	// Nodes are the nodes of the graph. The setup may have more.
	Nodes map[string]tfhosts.Node
	Verb  tfhosts.Verb
	// Force allows state-push to replace a newer or unrelated state.
	Force bool
	// ExitCodeMatters is set if a script relies on the exit code of a plan.
	ExitCodeMatters bool
	// Bootstrap is BOOTSTRAP=1, AllowLost BOOTSTRAP_ALLOW_LOST_STATE=1, ReclaimOwnLock
	// TF_RECLAIM_OWN_LOCK=1.
	Bootstrap, AllowLost, ReclaimOwnLock bool
	// NewState is "--allow new-state". Without it, Ask is used before a new state is started in a store; it may be nil.
	NewState bool
	Ask      func(question string) (bool, error)
	// SelfServed is set if the graph deploys the node that serves its state.
	SelfServed bool
	// StateDir is the parent of all working directories.
	StateDir string
	// RunID returns the ID of the run in the histories of hosts. It is called once the run has the lock, and may be nil.
	RunID func() string
	// Engine is the executable of OpenTofu, without symbolic links.
	Engine string
	// Wait is how long to wait for a backend; zero is 10 minutes.
	Wait time.Duration
	// Forward opens a connection to a node and dials through it. It is nil if no node can be
	// reached.
	Forward func(ctx context.Context, name string) (Forward, error)
	// Readable returns a state without its encryption. If it is nil, the content of an encrypted state is not checked.
	Readable func(ctx context.Context, state []byte) ([]byte, error)
	// Encrypt undoes Readable for a state that is going to replace stored. It may raise the serial. If it is nil, states stay plain.
	Encrypt func(ctx context.Context, state, stored []byte) ([]byte, error)
	Events  tfhosts.Events
	// Fault is for tests: its error fails the named operation.
	Fault durable.Fault
	// LastResort is where a state is printed that cannot be saved anywhere.
	LastResort io.Writer
}

// Forward dials through the SSH connection of a node.
type Forward struct {
	Dial  func(ctx context.Context, network, addr string) (net.Conn, error)
	Close func() error
	// ConnectLimit limits each Dial: the ConnectTimeout of the node. Zero is the limit of a direct
	// connection.
	ConnectLimit time.Duration
}

// The names of verbs that work on a state in their own way.
const (
	forceUnlock = "force-unlock"
	migrate     = "state-migrate"
	push        = "state-push"
	restore     = "state-restore"
)

// atAddress describes an address in a sentence. A state on this machine has the path of its setup file.
func atAddress(address string) string {
	if filepath.IsAbs(address) {
		return "for " + address
	}
	return "at " + address
}

package tfhosts

import "context"

// Key is a secret file that a node gets beside its system, and never through the Nix store. It has exactly one
// source: File, Command, Env or Text.
type Key struct {
	// File is the absolute path of a file on this machine.
	File string `json:"file,omitempty"`
	// Command prints the key. It runs on this machine, in the directory of the setup.
	Command []string `json:"command,omitempty"`
	// Env is the name of an environment variable.
	Env string `json:"env,omitempty"`
	// Text evaluates the text of a key in colmena's deployment.keys. The text is never cached, so each call can
	// take seconds.
	Text func(context.Context) ([]byte, error) `json:"-"`

	// Path is the absolute path on the host. Owner and Group are names or numbers, and Mode is octal, such as "0600".
	Path  string `json:"path,omitempty"`
	Owner string `json:"owner,omitempty"`
	Group string `json:"group,omitempty"`
	Mode  string `json:"mode,omitempty"`
	// When is KeyBefore or KeyAfter.
	When string `json:"when,omitempty"`
	// Restart lists the systemd units to restart when the key changes.
	Restart []string `json:"restart,omitempty"`
}

// When a key arrives on the host: before or after the activation of the system.
const (
	KeyBefore = "before"
	KeyAfter  = "after"
)

// KeyFile is a key whose source was read.
type KeyFile struct {
	Key
	Name    string
	Content []byte `json:"-"`
	// Err is why the source could not be read.
	Err error `json:"-"`
}

// PathsOf returns the paths of keys on their host.
func PathsOf(files []KeyFile) (paths []string) {
	for _, f := range files {
		paths = append(paths, f.Path)
	}
	return paths
}

// KeyChange describes how a key on a host differs from the setup.
type KeyChange struct {
	// Name is the name of the key.
	Name string `json:"name"`
	// Change is missing, content, owner, mode, unconfirmed (the host may still roll it back) or unchecked.
	Change string `json:"change"`
	// Error explains why the key is unchecked.
	Error string `json:"error,omitempty"`
}

// The values of KeyChange.Change.
const (
	KeyMissing     = "missing"
	KeyContent     = "content"
	KeyOwner       = "owner"
	KeyMode        = "mode"
	KeyUnconfirmed = "unconfirmed"
	KeyUnchecked   = "unchecked"
)

func (c KeyChange) String() string {
	switch c.Change {
	case KeyContent:
		return "key " + c.Name + " has changed"
	case KeyOwner, KeyMode:
		return "key " + c.Name + " has another " + c.Change
	case KeyUnchecked:
		return "key " + c.Name + " not checked: " + c.Error
	}
	return "key " + c.Name + " is " + c.Change
}

package tfhosts

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
)

// Node is an entry of the OpenTofu variable "nodes" (spec 004, "Node entry").
type Node struct {
	// NixosConf names the system: a path in the Nix store, a .drv, a .nix file,
	// FLAKE#nixosConfigurations.NAME, or FLAKE#colmenaHive.nodes.NAME.
	NixosConf string `json:"nixos_conf"`
	// ConfigIdentity changes if and only if the system changes. It is the store path, or
	// the path of the system's derivation.
	ConfigIdentity string `json:"config_identity"`
	Username       string `json:"username"`
	Host           string `json:"host"`
	// KeyFile is the absolute path of a private key. If it is empty, the user's own keys
	// and agent are used.
	KeyFile string `json:"key_file"`
	// HostKey is the pinned public host key ("ssh-ed25519 AAAA…"). If it is empty, the key
	// of the first connection is accepted.
	HostKey string `json:"host_key"`
	// SSHOpts is a JSON list of OpenSSH options (Key=Value). It is a string because the
	// provisioner gets it in an environment variable.
	SSHOpts string `json:"ssh_opts"`
}

// OwnLogin is the Username of a node on which everybody logs in as the user that ssh would choose.
const OwnLogin = "~"

// noAddressSuffix cannot be resolved (RFC 2606).
const noAddressSuffix = ".local.invalid"

// NoAddress returns the Host of a local node that has no address. It is the same on every machine, as a trigger must be.
func NoAddress(name string) string { return name + noAddressSuffix }

// IsNoAddress reports whether a host is the placeholder of a local node without an address.
func IsNoAddress(host string) bool { return strings.HasSuffix(host, noAddressSuffix) }

// ErrElsewhere is the reason why another machine cannot reach such a node.
var ErrElsewhere = errors.New("it has no address, so tf-hosts can deploy it only on the machine itself")

// Login returns the user to log in as, or "" if ssh chooses it.
func (n Node) Login() string {
	if n.Username == OwnLogin {
		return ""
	}
	return n.Username
}

// Destination returns USER@HOST as ssh expects it, or only the host if ssh chooses the user.
func (n Node) Destination() string {
	host := strings.TrimSuffix(strings.TrimPrefix(n.Host, "["), "]") // ssh would look up "[fd00::7]" as a name
	if n.Login() == "" {
		return host
	}
	return n.Username + "@" + host
}

// Trigger is a field of a node that deploys the node again if it changes.
type Trigger struct {
	Name  string
	Value *string
}

// Triggers returns the triggers of the node in the order of triggers_replace (FR-002). key_file and username
// are not among them, because they can differ between machines, and a plan must not.
func (n *Node) Triggers() []Trigger {
	return []Trigger{{"nixos_conf", &n.NixosConf}, {"host", &n.Host}, {"config_identity", &n.ConfigIdentity}, {"host_key", &n.HostKey}, {"ssh_opts", &n.SSHOpts}}
}

// FromTriggers returns the node in a triggers_replace of a plan or a state. complete is false if a value is
// missing, like one that a plan does not know yet.
func FromTriggers(value any) (n Node, complete bool) {
	list, _ := value.([]any)
	triggers := n.Triggers()
	complete = len(list) == len(triggers)
	for i := range min(len(list), len(triggers)) {
		text, ok := list[i].(string)
		*triggers[i].Value, complete = text, complete && ok
	}
	return n, complete
}

// Options returns the OpenSSH options in SSHOpts.
func (n Node) Options() ([]string, error) {
	if n.SSHOpts == "" {
		return nil, nil
	}
	var opts []string
	if err := json.Unmarshal([]byte(n.SSHOpts), &opts); err != nil {
		return nil, fmt.Errorf("invalid ssh_opts %q: must be a JSON list of strings: %w", n.SSHOpts, err)
	}
	return opts, nil
}

// EncodeOptions returns OpenSSH options in the form of Node.SSHOpts.
func EncodeOptions(opts []string) string {
	if len(opts) == 0 {
		return "[]"
	}
	b, _ := json.Marshal(opts) // a []string always marshals
	return string(b)
}

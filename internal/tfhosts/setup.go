package tfhosts

import (
	"cmp"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Setup is the content of tf-hosts.json after package setup has checked it. Each node already
// has all its SSH settings (spec 004, FR-013).
type Setup struct {
	// Path is the absolute path of the file.
	Path string
	// Dir is the directory of the file, where relative paths in it start.
	Dir   string
	Nodes map[string]SetupNode
	Hive  HiveSettings
	// MachinesFile is the absolute path of the setting "machines", or "". Machines is its content, which may be empty.
	MachinesFile string
	Machines     map[string]Machine
	// Backend is where the state is. Its Address is LocalAddress if there is no state server, and the URL of
	// the setting "state" for a bucket or a database.
	Backend HTTPBackend
	// LocalAddress names the state that tf-hosts keeps on this machine if the setup has no state
	// server. It is the path of the setup file, or empty for a file in the Nix store, whose path
	// changes with its content.
	LocalAddress string
	// Self is the node that runs the state server, or nil.
	Self *SelfBackend
	// Bootstrap means that a node of this setup runs the state server (FR-008). BOOTSTRAP=1 is
	// allowed then, and a destroy moves the state to this machine first.
	Bootstrap          bool
	PublishedNamesExpr string
	// DeployRunner is put in front of the provisioner's command.
	DeployRunner []string
	// Bash is the absolute path of the shell that runs the provisioner's command.
	Bash string
	// RootModule is the absolute path of the directory in which OpenTofu runs, or "" if the user has none.
	RootModule string
	// Circuits are the absolute paths of circuit files, or of directories with them. They include RootModule.
	Circuits []string
	// IsEmpty is set if the file has no nodes, no circuits and no root module.
	IsEmpty bool
	Runner  RunnerSettings
	// Group limits the graph to the nodes of one group, under "tf-hosts all". BaseAddress is
	// Backend.Address without the name of the group.
	Group, BaseAddress string
}

// HiveSettings come from the meta of a hive in nodes_from.
type HiveSettings struct {
	// NeedsSelection is allowApplyAll = false: an apply must select its nodes.
	NeedsSelection bool
	// MachinesFile lists the remote builders of Nix, or is "".
	MachinesFile string
}

// IsLocal reports whether tf-hosts keeps the state on this machine, without a state server.
func (s *Setup) IsLocal() bool { return s.LocalAddress != "" && s.Backend.Address == s.LocalAddress }

// LocalState stands for the state on this machine where an address is expected.
const LocalState = "local"

// IsStore reports whether an address is in an S3 bucket or a PostgreSQL database.
func IsStore(address string) bool {
	scheme, _, _ := strings.Cut(address, "://")
	return scheme == "s3" || scheme == "postgres" || scheme == "postgresql"
}

// HasUnread reports whether the settings of a node are missing; see SetupNode.Unread.
func (s *Setup) HasUnread() bool {
	for _, n := range s.Nodes {
		if n.Unread != nil {
			return true
		}
	}
	return false
}

// InGraph reports whether a node belongs to the graph of the setup.
func (s *Setup) InGraph(node string) bool { return s.Group == "" || s.Nodes[node].Group == s.Group }

// MayBeOff reports whether a command can do without the host of a node: it is optional, or only a run on itself can reach it. Whoever
// names it in the selectors of --on wants this very host.
func (s *Setup) MayBeOff(node string, on []string) bool {
	n := s.Nodes[node]
	isElsewhere := IsNoAddress(n.Host) && !n.Runner.Local
	return (n.Optional || isElsewhere) && !slices.Contains(Selectors(on), node)
}

// LocalNode returns the node whose host is this machine, or "".
func (s *Setup) LocalNode() string {
	for name, n := range s.Nodes {
		if n.Runner.Local {
			return name
		}
	}
	return ""
}

// SetupNode is a node with the settings that are not part of the graph.
type SetupNode struct {
	Node
	// Unread is the reason why the settings of a node of nodes_from are missing: the verb does not need them, or they do
	// not evaluate. The node then has no Host.
	Unread error
	// AwaitsMachine: the node has no Host, because its address is going to come from Setup.Machines.
	AwaitsMachine bool
	// Deferred is the error of a node of nodes_from that does not evaluate while machines are missing. It awaits them,
	// even if it needs none of its own.
	Deferred error
	// Installs: the node has the setting "install".
	Installs bool
	// Optional: the host is often off, and a run then leaves it out.
	Optional bool
	Group    string
	Tags     []string
	// Keys are the secret files of the node, by name.
	Keys map[string]Key
	// Runner has the settings of all nodes, overridden by those of this node.
	Runner NodeSettings
}

// HTTPBackend describes where the state is stored and how to connect.
type HTTPBackend struct {
	Address string
	// Pinned means that the address comes from TF_HTTP_ADDRESS or has "pinned": true, so it
	// is never replaced by one derived from self_backend (FR-006).
	Pinned bool
	// Unconfigured means that this is the default address. Any user of this machine can
	// listen there, so credentials are never sent to it.
	Unconfigured bool
	// FromVariable means that the address comes from TF_HTTP_ADDRESS or its flag. Plain HTTP
	// to another machine is then a warning, not an error (spec 004).
	FromVariable bool
	// AllowPlainHTTP allows plain HTTP to a state server or an S3 server on another machine.
	AllowPlainHTTP bool

	LockAddress   string // default Address
	LockMethod    string // default LOCK
	UnlockAddress string // default Address
	UnlockMethod  string // default UNLOCK
	UpdateMethod  string // default POST
	Username      string
	// Password comes from TF_HTTP_PASSWORD or PasswordFile.
	Password     string `json:"-"`
	PasswordFile string
	Headers      map[string]string
	// RetryMax counts the tries after the first one. The waits between them grow from
	// RetryWaitMin to RetryWaitMax.
	RetryMax     int
	RetryWaitMin time.Duration
	RetryWaitMax time.Duration
	// Certificates and the key in PEM format. They come from TF_HTTP_CLIENT_*_PEM or files.
	CAPEM   string `json:"-"`
	CertPEM string `json:"-"`
	KeyPEM  string `json:"-"`
}

// HostHeader returns the value of "Host" in Headers, or "". net/http ignores that name among the other headers.
func (b HTTPBackend) HostHeader() string {
	for name, value := range b.Headers {
		if strings.EqualFold(name, "Host") {
			return value
		}
	}
	return ""
}

// SelfBackend is the node that runs the state server, and where the server listens on it.
type SelfBackend struct {
	Node   string
	Port   int
	Path   string // escaped, and may have a query
	Scheme string // http if it is empty
}

// Address returns the address of the state server if its node is reached at host.
func (s *SelfBackend) Address(host string) string {
	u := url.URL{Scheme: cmp.Or(s.Scheme, "http"), Host: net.JoinHostPort(host, strconv.Itoa(s.Port))}
	return u.String() + s.Path
}

// RunnerSettings are the settings for deploying all nodes.
type RunnerSettings struct {
	NodeSettings
	// Parallelism is how many nodes are deployed at once, or 0 for the default; see AtOnce.
	Parallelism int
	NixOptions  []string
	// Waves are deployed one after the other. Each is a list of selectors (see Select). Nodes
	// that are in no wave come last.
	Waves [][]string
	// RedeployDrifted makes "--redeploy drifted" the default of an apply.
	RedeployDrifted bool
}

// NodeSettings are the settings for deploying a node. Changing them does not deploy it again.
// TF_HOSTS_NODE_SETTINGS has the same JSON form.
type NodeSettings struct {
	Guard      *bool    `json:"guard,omitempty"`
	OnDegraded string   `json:"on_degraded,omitempty"` // rollback, fail, warn
	BuildOn    string   `json:"build_on,omitempty"`    // deployer, target
	Become     []string `json:"become,omitempty"`      // argv; empty: sudo -n
	// BecomePasswordFile contains the sudo password.
	BecomePasswordFile string `json:"become_password_file,omitempty"`
	Substitute         *bool  `json:"substitute,omitempty"`
	Goal               string `json:"goal,omitempty"` // switch, boot; "run --goal" also accepts test and dry-activate
	// OnInhibitor decides what happens if NixOS refuses to switch to the new system without a
	// reboot: stop (default), or boot, which installs it for the next boot.
	OnInhibitor string `json:"on_inhibitor,omitempty"`
	// RebootIfNeeded reboots the host if the kernel, initrd or init has changed, and waits for
	// it.
	RebootIfNeeded *bool `json:"reboot_if_needed,omitempty"`
	// Reboot reboots the host even if nothing needs it. Only "apply --reboot" sets it.
	Reboot bool `json:"-"`
	// InstallBootloader installs the boot loader again, even if the system is unchanged. Only --install-bootloader sets it.
	InstallBootloader bool `json:"-"`
	// Local is set if the node has the setting "local", and its host is this machine.
	Local bool `json:"-"`
	// Install is the node's setting "install", or nil.
	Install *Install `json:"-"`
	// Allow has the kinds of consent that the node has from its setup or from --allow.
	Allow []string `json:"allow,omitempty"`
	// ReplaceUnknown is false to refuse a host whose system tf-hosts did not deploy, unless it is in the local Nix store.
	ReplaceUnknown *bool         `json:"replace_unknown,omitempty"`
	Health         []HealthCheck `json:"health,omitempty"`
	Limits         Limits        `json:"limits,omitzero"`
}

// Guarded reports whether the host rolls back if the deploy is not confirmed.
func (s NodeSettings) Guarded() bool { return s.Guard == nil || *s.Guard }

// Limits are the time limits of a deploy in seconds. 0 means the default.
type Limits struct {
	Connect  int `json:"connect,omitempty"`  // connect and log in, default 30
	Copy     int `json:"copy,omitempty"`     // copy the system, default 3600
	Activate int `json:"activate,omitempty"` // activate the system, default 900
	Command  int `json:"command,omitempty"`  // any other command on the host, default 60
	Build    int `json:"build,omitempty"`    // build all systems, default 7200
	Guard    int `json:"guard,omitempty"`    // the host waits for the confirmation, default 90
	Reboot   int `json:"reboot,omitempty"`   // a rebooted host answers again, default 600
	Units    int `json:"units,omitempty"`    // services that failed at first come up, default 30
	Steady   int `json:"steady,omitempty"`   // a service that systemd would restart has to stay up, default 15
	Install  int `json:"install,omitempty"`  // each call of the installer, default 3600

	BootGuard    int `json:"boot_guard,omitempty"`    // a system that boots on trial waits for the login, default 300
	FirstContact int `json:"first_contact,omitempty"` // a login to a new machine works, default 600
}

// Substitutes reports whether a host downloads from its own binary caches, which is the default.
func (s NodeSettings) Substitutes() bool { return s.Substitute == nil || *s.Substitute }

// The kinds of consent that concern the deploy of one node. The setup file can give only the first two.
const (
	AllowRename          = "rename"
	AllowUnguardedReboot = "unguarded-reboot"
	AllowUnreadKey       = "unread-key"
	AllowUnhealthy       = "unhealthy"
)

// Allows reports whether the node has a kind of consent.
func (s NodeSettings) Allows(kind string) bool { return slices.Contains(s.Allow, kind) }

// Allowing returns the settings with one more kind of consent.
func (s NodeSettings) Allowing(kind string) NodeSettings {
	if !s.Allows(kind) {
		s.Allow = append(slices.Clip(s.Allow), kind)
	}
	return s
}

package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Target is a host and how to log in to it.
type Target struct {
	// Name is the name of the node in errors and events.
	Name string
	// Node is the name by which ProxyJump can refer to the host, or "" if it is not a node.
	Node string
	// Host is an address, a host name, or an alias of the OpenSSH configuration.
	Host string
	// User is the login. If it is empty, the OpenSSH configuration decides.
	User string
	// KeyFile is the only key to offer. If it is empty, the OpenSSH configuration and the
	// agent decide.
	KeyFile string
	// HostKey pins the public key of the host: one or more lines "TYPE BASE64".
	HostKey string
	// Options are OpenSSH options of the form Key=Value (ssh_opts).
	Options []string
	Become  Become
	// OtherPort replaces the port of the settings, unless it is 0. Another machine may listen there, as behind NAT. So the key
	// must be pinned, or known for the port of the settings.
	OtherPort int
	// RetryRefused dials a host again that has refused this login before. A host that is starting
	// may do so. The caller must wait between the tries.
	RetryRefused bool
	// Tentative is for a login that may not exist yet. If the host refuses it, the next Dial tries again.
	Tentative bool
	// NewMachine accepts any host key, unless one is pinned or StrictHostKeyChecking is set, and remembers none. What
	// known_hosts has for the host is about an earlier machine. See Conn.HostKey.
	NewMachine bool
	// Local means that the host is this machine. The connection then needs no sshd, and only Become counts of the settings.
	Local bool
	// Absent means that Host is a placeholder. Dial returns tfhosts.ErrNoMachine.
	Absent bool
	// Untrusted means that the user has not chosen this login, so it gets neither a typed password nor the agent.
	Untrusted bool
}

// TargetOf returns the target for a node. It returns an error if ssh_opts is not a JSON list.
func TargetOf(name string, n tfhosts.Node, settings tfhosts.NodeSettings) (Target, error) {
	options, err := n.Options()
	if err != nil {
		return Target{}, err
	}
	return Target{
		Name: name, Node: name, Host: n.Host, User: n.Login(), KeyFile: n.KeyFile, HostKey: n.HostKey, Options: options,
		Local: settings.Local, Become: Become{Argv: settings.Become, PasswordFile: settings.BecomePasswordFile},
	}, nil
}

func (t Target) label() string {
	return cmp.Or(t.Name, t.Host)
}

// Hop is a jump host of ProxyJump.
type Hop struct {
	User, Host string
	Port       int // 0 if the hop does not name one
}

// Settings are the OpenSSH settings for a target, as far as a connection uses them. The
// fields have the names of ssh_config(5), and paths are complete.
type Settings struct {
	HostName string
	Port     int
	User     string

	IdentityFiles    []string // the default keys if none is configured
	IdentitiesOnly   bool
	CertificateFiles []string
	IdentityAgent    string // a socket, or "none"
	ForwardAgent     string // a socket, or empty

	Jumps        []Hop
	ProxyCommand string // a line for /bin/sh

	UserKnownHostsFiles   []string
	GlobalKnownHostsFiles []string
	RevokedHostKeys       []string
	HostKeyAlias          string
	// StrictHostKeyChecking refuses unknown hosts. Otherwise the first key of an unknown host
	// is accepted. A changed key is always refused.
	StrictHostKeyChecking bool

	HostKeyAlgorithms        []string // empty for the default, like the other lists
	KexAlgorithms            []string
	Ciphers                  []string
	MACs                     []string
	PubkeyAcceptedAlgorithms []string

	ConnectTimeout      time.Duration // 0 if it is not configured
	ConnectionAttempts  int
	ServerAliveInterval time.Duration
	ServerAliveCountMax int
	AddressFamily       string // "any", "inet" or "inet6"
	BindAddress         string

	configuredKeys bool // IdentityFiles are not the default keys
	noPublicKey    bool
	usualAddress   string // is set if Target.OtherPort has changed the port
	// alwaysForward is set if ForwardAgent is in ssh_opts. The OpenSSH configuration often has it for all hosts, so
	// that setting counts only for a sudo that wants authentication.
	alwaysForward bool
	// lacking describes configured ways to log in that only ssh has, for the error of a refused login.
	lacking []string
}

// Resolve returns the settings for t with the given configuration; see Pool.Resolve.
func Resolve(t Target, cfg Config) (Settings, error) {
	p := NewPool(cfg)
	defer p.Close()
	return p.Resolve(p.ctx, t)
}

// Resolve returns the settings that ssh would use for t. The fields of t come first, then
// its ssh_opts, then the OpenSSH configuration. It does not connect. If a setting is not
// valid, the error is an *OptionError, or several of them joined.
func (p *Pool) Resolve(ctx context.Context, t Target) (Settings, error) {
	s, err := p.resolve(ctx, t)
	if err != nil {
		return Settings{}, fmt.Errorf("resolving the SSH settings of %q: %w", t.label(), err)
	}
	return s, nil
}

func (p *Pool) resolve(ctx context.Context, t Target) (Settings, error) {
	host := unbracket(t.Host)
	if err := checkHost(host); err != nil {
		return Settings{}, &OptionError{Name: "host", Where: whereTarget, Reason: err.Error()}
	}
	if err := checkUser(t.User); err != nil {
		return Settings{}, &OptionError{Name: "user", Where: whereTarget, Reason: err.Error()}
	}
	if t.Untrusted && strings.ContainsAny(t.User, " *?[~#") { // a ProxyCommand with %r would get other arguments
		return Settings{}, &OptionError{Name: "user", Where: whereTarget, Reason: fmt.Sprintf("invalid user %q: a shell would split or expand it", t.User)}
	}
	options, err := parseOptions(t.Options)
	if err == nil && p.cfg.Nodes != nil && t.Node != "" {
		options, err = withoutOwnHop(t, options)
	}
	if err != nil {
		return Settings{}, err
	}
	alwaysForward := slices.ContainsFunc(options, func(o option) bool { return o.key == "forwardagent" })
	if p.cfg.ConfigFile != "none" {
		if options, err = p.withOpenSSHConfig(ctx, host, t.User, options); err != nil {
			return Settings{}, err
		}
	}
	s, err := settingsOf(options)
	if err != nil {
		return Settings{}, err
	}
	s.User, s.alwaysForward = cmp.Or(t.User, s.User), alwaysForward
	usualPort := s.Port
	if t.OtherPort != 0 {
		s.Port = t.OtherPort
	}
	if t.Untrusted {
		s.ForwardAgent = ""
	}
	me := p.account()
	if err := s.expand(host, me); err != nil {
		return Settings{}, err
	}
	if s.Port != usualPort {
		s.usualAddress = net.JoinHostPort(s.HostName, strconv.Itoa(usualPort))
	}
	if t.KeyFile != "" {
		file, err := expandTilde(t.KeyFile, me.home)
		if err != nil {
			return Settings{}, &OptionError{Name: "key_file", Where: whereTarget, Reason: err.Error()}
		}
		s.IdentityFiles, s.IdentitiesOnly, s.configuredKeys = []string{file}, true, true
	}
	return s, nil
}

// settingsOf returns the settings of some options. As with ssh, the first value of an
// option counts.
func settingsOf(options []option) (Settings, error) {
	s := Settings{Port: 22, ConnectionAttempts: 1, ServerAliveCountMax: 3, AddressFamily: "any", IdentityAgent: "SSH_AUTH_SOCK"}
	set := make(map[string]bool)
	for _, o := range options {
		key := o.key
		if key == "proxycommand" { // one of the two can be used
			key = "proxyjump"
		}
		if set[key] && key != "identityfile" && key != "certificatefile" {
			continue
		}
		set[key] = true
		if err := s.set(o); err != nil && !errors.Is(err, errUnsupported) {
			return Settings{}, err
		}
	}
	return s, nil
}

// account is the local user.
type account struct{ name, home string }

// account returns the user of this process. In a container, the uid may have no entry in
// passwd; then the environment is used.
func (p *Pool) account() account {
	a := account{name: os.Getenv("USER"), home: os.Getenv("HOME")}
	if me, err := user.Current(); err == nil {
		a = account{name: me.Username, home: me.HomeDir}
	}
	a.home = cmp.Or(p.cfg.Home, a.home)
	return a
}

// expand replaces tokens, "~" and ${NAME} in the settings, and adds the defaults that depend
// on the user. host is the host as the target names it.
func (s *Settings) expand(host string, me account) error {
	s.User = cmp.Or(s.User, me.name)
	if s.User == "" {
		return &OptionError{Name: "user", Where: whereTarget, Reason: "set username, because the local user has no name"}
	}
	if err := s.expandHostName(host); err != nil {
		return invalid("HostName", err)
	}
	tokens := map[string]string{"%h": s.HostName, "%n": host, "%p": strconv.Itoa(s.Port), "%r": s.User}
	var err error
	for i, hop := range s.Jumps {
		if s.Jumps[i].Host, err = expandTokens(hop.Host, tokens); err != nil {
			return invalid("ProxyJump", err)
		}
	}
	if strings.EqualFold(s.ProxyCommand, "none") {
		s.ProxyCommand = ""
	}
	if s.ProxyCommand, err = expandTokens(s.ProxyCommand, tokens); err != nil {
		return invalid("ProxyCommand", err)
	}

	local, _ := os.Hostname()
	short, _, _ := strings.Cut(local, ".")
	maps.Copy(tokens, map[string]string{
		"%d": me.home, "%i": strconv.Itoa(os.Getuid()), "%k": cmp.Or(s.HostKeyAlias, host), "%L": short, "%l": local, "%u": me.name, "%j": "",
	})
	if err := s.expandFiles(me.home, tokens); err != nil {
		return err
	}
	if s.IdentityAgent, err = expandAgent(s.IdentityAgent, me.home, tokens); err != nil {
		return invalid("IdentityAgent", err)
	}
	if s.ForwardAgent == "yes" {
		s.ForwardAgent = s.IdentityAgent
	} else if s.ForwardAgent, err = expandAgent(s.ForwardAgent, me.home, tokens); err != nil {
		return invalid("ForwardAgent", err)
	}
	if s.ForwardAgent == "none" {
		s.ForwardAgent = ""
	}
	return nil
}

// invalid returns the error for an option of the OpenSSH configuration.
func invalid(option string, err error) error {
	return &OptionError{Name: option, Where: whereConfig, Reason: err.Error()}
}

// expandHostName sets the address or name to connect to. It is host, unless HostName is configured.
func (s *Settings) expandHostName(host string) error {
	name, err := expandTokens(cmp.Or(s.HostName, "%h"), map[string]string{"%h": host})
	if err != nil {
		return err
	}
	if err := checkHost(name); err != nil {
		return err
	}
	if s.HostName = name; !strings.Contains(name, ":") {
		s.HostName = strings.ToLower(name)
	}
	return nil
}

// expandFiles sets the complete paths of keys and known hosts, or of the default ones.
func (s *Settings) expandFiles(home string, tokens map[string]string) error {
	if s.configuredKeys = len(s.IdentityFiles) > 0; !s.configuredKeys {
		for _, name := range []string{"id_rsa", "id_ecdsa", "id_ecdsa_sk", "id_ed25519", "id_ed25519_sk"} {
			s.IdentityFiles = append(s.IdentityFiles, "~/.ssh/"+name)
		}
	}
	if s.UserKnownHostsFiles == nil {
		s.UserKnownHostsFiles = []string{"~/.ssh/known_hosts", "~/.ssh/known_hosts2"}
	}
	if s.GlobalKnownHostsFiles == nil {
		s.GlobalKnownHostsFiles = []string{"/etc/ssh/ssh_known_hosts", "/etc/ssh/ssh_known_hosts2"}
	}
	for _, o := range []struct {
		name  string
		files *[]string
	}{
		{"IdentityFile", &s.IdentityFiles},
		{"CertificateFile", &s.CertificateFiles},
		{"UserKnownHostsFile", &s.UserKnownHostsFiles},
		{"GlobalKnownHostsFile", &s.GlobalKnownHostsFiles},
		{"RevokedHostKeys", &s.RevokedHostKeys},
	} {
		var paths []string
		for _, file := range *o.files {
			path, err := expandPath(file, home, tokens)
			if err != nil {
				return invalid(o.name, err)
			}
			if !strings.EqualFold(file, "none") && !slices.Contains(paths, path) {
				paths = append(paths, path)
			}
		}
		*o.files = paths
	}
	return nil
}

// expandAgent returns the socket of the agent, or "none". The setting can also name a variable.
func expandAgent(agent, home string, tokens map[string]string) (string, error) {
	switch {
	case strings.EqualFold(agent, "none"):
		return "none", nil
	case agent == "SSH_AUTH_SOCK":
		return os.Getenv(agent), nil
	case strings.HasPrefix(agent, "$") && !strings.HasPrefix(agent, "${"):
		return os.Getenv(agent[1:]), nil
	}
	return expandPath(agent, home, tokens)
}

// expandPath replaces tokens, a leading "~", and ${NAME}.
func expandPath(path, home string, tokens map[string]string) (string, error) {
	path, err := expandTilde(path, escapeTokens(home))
	if err == nil {
		path, err = expandTokens(path, tokens)
	}
	path = regexp.MustCompile(`\$\{[^}]*\}`).ReplaceAllStringFunc(path, func(variable string) string {
		name := variable[2 : len(variable)-1]
		value, set := os.LookupEnv(name)
		if !set && err == nil {
			err = fmt.Errorf("the environment variable %q is not set", name)
		}
		return value
	})
	return path, err
}

// expandTilde replaces a leading "~" or "~user".
func expandTilde(path, home string) (string, error) {
	if !strings.HasPrefix(path, "~") {
		return path, nil
	}
	name, rest, _ := strings.Cut(path[1:], "/")
	if name != "" {
		u, err := user.Lookup(name)
		if err != nil {
			return "", err
		}
		home = u.HomeDir
	}
	return filepath.Join(home, rest), nil
}

// expandTokens replaces tokens such as %h by their values.
func expandTokens(s string, values map[string]string) (string, error) {
	var err error
	s = regexp.MustCompile(`%.?`).ReplaceAllStringFunc(s, func(token string) string {
		if token == "%%" {
			return "%"
		}
		value, ok := values[token]
		if !ok && err == nil {
			err = fmt.Errorf("the token %q is not supported here", token)
		}
		return value
	})
	return s, err
}

func escapeTokens(s string) string { return strings.ReplaceAll(s, "%", "%%") }

package provider

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"al.essio.dev/pkg/shellescape"
	"github.com/zclconf/go-cty/cty"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// sshBlock describes the ssh block as package steps describes a type. Each setting is stored as it is written, or as null
// if it is not set (spec 001).
func sshBlock() *steps.Type {
	return &steps.Type{Name: attrSSH, Doc: "How to connect to the host and log in.", Attributes: []steps.Attribute{
		{Name: "host", Type: steps.String, Required: true, Doc: "Address of the host: a name, an IP address, or an alias in ssh_config_file. Changing it replaces the step."},
		{Name: "port", Type: steps.Int, Doc: "Port of sshd. Default 22, or the port in ssh_config_file. Changing it replaces the step only if the recorded host keys show that the ports belong to different hosts."},
		{Name: "user", Type: steps.String, Doc: "User to log in as. Required, unless ssh_config_file sets it."},
		{Name: "private_key_file", Type: steps.String, Doc: "Private key to log in with. By default, the keys of the agent and the default key files are used. Only the path is stored, never the key."},
		{Name: "host_key", Type: steps.String, Doc: `Public key that the host must have: "ssh-ed25519 AAAA…". By default, the key must be in known_hosts, and unknown hosts are refused.`},
		{Name: "jump_hosts", Type: steps.StringList, Doc: "Hosts to connect through, in this order: \"[USER@]ADDRESS[:PORT]\". The key of each is checked. The name or address of a node stands for that node, with its login and host key."},
		{Name: "ssh_config_file", Type: steps.String, Doc: "OpenSSH configuration file, which is read for each connection. Settings in this block take precedence. Other users must not be able to write the file. By default, no file is read."},
		{Name: "become", Type: steps.Bool, Doc: "Run everything as root."},
		{Name: "become_method", Type: steps.String, Doc: `Program to become root with: "sudo" (the default) or "doas".`},
		{Name: "become_password_file", Type: steps.String, Doc: "File with the sudo password on its first line. Only the path is stored, never the password."},
		{Name: "known_hosts_file", Type: steps.String, Doc: "Known hosts file. Default ~/.ssh/known_hosts."},
		{Name: "proxy_command", Type: steps.StringList, Doc: "A program and its arguments. tf-hosts talks to the host through the standard input and output of this program. %h, %p and %r stand for the host, the port and the user."},
		{Name: "timeout", Type: steps.String, Doc: `How long to try to connect to a host that does not answer. The default is "3m" before a change, because a new host may still be booting, and "10s" if the host is only read.`},
		{Name: "legacy_algorithms", Type: steps.Bool, Doc: "Whether to also accept old, insecure algorithms."},
		{Name: "agent", Type: steps.Bool, Doc: "Whether to use the SSH agent. Default true."},
		{Name: "guard", Type: steps.Bool, Doc: "Whether to log in again after changes, and to let the host undo them if that fails. Default true."},
		{Name: "confirm_after", Type: steps.String, Doc: `How long the host waits for that login before it rolls back: "10s" to "1h". The default is runner.limits.guard of the setup, or "90s".`},
	}}
}

// settingOf returns the setting that becomes an OpenSSH option, to name it in errors about the option.
func settingOf(option string) string {
	option, _, _ = strings.Cut(strings.ToLower(option), "=")
	return map[string]string{
		"host":               "host",
		"port":               "port",
		"user":               "user",
		"key_file":           "private_key_file",
		"host_key":           "host_key",
		"proxyjump":          "jump_hosts",
		"userknownhostsfile": "known_hosts_file",
		"proxycommand":       "proxy_command",
		"identityagent":      "agent",
	}[option]
}

func sshType() cty.Type { return valueType(blockOf(sshBlock())) }

// login is an ssh block.
type login struct {
	// fromState is set if the state has chosen another port, user or host key than the configuration.
	fromState bool
	values    steps.Values
	unknown   bool // some settings are only known after an apply
}

// readLogin returns the ssh block of a resource.
func readLogin(o object) (login, error) {
	block, err := fields(o[attrSSH])
	if err != nil {
		return login{}, err
	}
	values, err := block.values(sshBlock())
	unknown := slices.ContainsFunc(slices.Collect(maps.Keys(values)), values.IsUnknown)
	return login{values: values, unknown: unknown || o.isUnknown(attrSSH)}, err
}

// with returns the login with these settings of another one.
func (l login) with(other login, names ...string) login {
	values := steps.Values{}
	maps.Copy(values, l.values)
	for _, name := range names {
		delete(values, name)
		if v, ok := other.values[name]; ok {
			values[name] = v
		}
	}
	return login{values: values}
}

func (l login) port() int64 {
	n, _ := l.values["port"].(int64)
	return n
}

// address returns the host as it is in ids and messages.
func (l login) address() string { return address(l.values.Text("host"), l.port()) }

// key is equal for logins that share a connection.
func (l login) key() string { return fmt.Sprintf("%q", l.values) }

// target returns what to connect to. Relative paths start at dir.
func (l login) target(home, dir string) remote.Target {
	v := l.values
	file := func(name string) string { return localPath(v.Text(name), home, dir) }
	t := remote.Target{Name: l.address(), Host: v.Text("host"), User: v.Text("user"), KeyFile: file("private_key_file"), HostKey: v.Text("host_key")}
	if t.User == "" && !v.Has("ssh_config_file") {
		t.User = "root"
	}
	if p := l.port(); p != 0 {
		t.Options = append(t.Options, "Port="+strconv.FormatInt(p, 10))
	}
	var jumps []string
	for _, jump := range v.List("jump_hosts") { // for example split(",", "a, b")
		jumps = append(jumps, strings.TrimSpace(jump))
	}
	if jumps != nil {
		t.Options = append(t.Options, "ProxyJump="+strings.Join(jumps, ","))
	}
	if known := file("known_hosts_file"); known != "" {
		t.Options = append(t.Options, `UserKnownHostsFile="`+strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(known)+`"`)
	}
	if d := l.timeout(0); d > 0 {
		t.Options = append(t.Options, "ConnectTimeout="+strconv.Itoa(int((d+time.Second-1)/time.Second)))
	}
	if proxy := v.List("proxy_command"); len(proxy) > 0 {
		t.Options = append(t.Options, "ProxyCommand="+shellescape.QuoteCommand(proxy))
	}
	if v.Flag("legacy_algorithms") {
		t.Options = append(t.Options, legacyAlgorithms()...)
	}
	if agent, ok := v["agent"].(bool); ok && !agent {
		t.Options = append(t.Options, "IdentityAgent=none")
	}
	if v.Text("become_method") == "doas" {
		t.Become.Argv = []string{"doas", "-n"}
	}
	t.Become.PasswordFile = file("become_password_file")
	return t
}

// legacyAlgorithms returns options that accept the algorithms of old servers too.
func legacyAlgorithms() []string {
	return []string{
		"KexAlgorithms=+diffie-hellman-group14-sha1,diffie-hellman-group1-sha1", "Ciphers=+aes128-cbc,3des-cbc", "MACs=+hmac-sha1,hmac-sha1-96",
		"HostKeyAlgorithms=+ssh-rsa", "PubkeyAcceptedAlgorithms=+ssh-rsa",
	}
}

// timeout returns how long to try to connect.
func (l login) timeout(byDefault time.Duration) time.Duration {
	if d, err := time.ParseDuration(l.values.Text("timeout")); err == nil {
		return d
	}
	return byDefault
}

func (l login) become() bool { return l.values.Flag("become") }

// localPath returns a path on this machine. "~/" is home, and relative paths start at dir. Others that begin with a
// character of OpenSSH's, such as "~ann/key" or "%d/key", stay as they are.
func localPath(path, home, dir string) string {
	if rest, ok := strings.CutPrefix(path, "~/"); ok {
		return filepath.Join(home, rest)
	}
	if path == "" || strings.ContainsAny(path[:1], "/~%$") {
		return path
	}
	return filepath.Join(dir, path)
}

// problem is an error in one setting of an ssh block.
type problem struct{ attribute, reason string }

// check returns the problems of a login. It does not connect.
func (l login) check() []problem {
	var found []problem
	add := func(attribute, format string, args ...any) {
		found = append(found, problem{attribute, fmt.Sprintf(format, args...)})
	}
	v := l.values
	if !v.IsUnknown("host") && v.Text("host") == "" {
		add("host", "required")
	}
	if p, ok := v["port"].(int64); ok && (p < 1 || p > 65535) {
		add("port", "%d is not a port; it must be between 1 and 65535", p)
	}
	if m := v.Text("become_method"); m != "" && m != "sudo" && m != "doas" {
		add("become_method", `%q is not supported; use "sudo" or "doas"`, m)
	} else if m == "doas" && v.Has("become_password_file") {
		add("become_password_file", "only sudo can read a password from a file; configure doas with nopass")
	}
	if v.List("proxy_command") != nil && len(v.List("jump_hosts")) > 0 {
		add("proxy_command", "cannot be used together with jump_hosts")
	}
	if d := v.Text("timeout"); d != "" {
		if n, err := time.ParseDuration(d); err != nil || n <= 0 {
			add("timeout", `%q is not a duration; write for example "10s"`, d)
		}
	}
	if d := v.Text("confirm_after"); d != "" && steps.CheckConfirmAfter(d) != "" {
		add("confirm_after", "%s", steps.CheckConfirmAfter(d))
	}
	for _, name := range tfhosts.SortedNames(v) {
		if v[name] == "" && name != "host" {
			add(name, "must not be empty; leave it out, or use null")
		}
	}
	if len(found) > 0 || l.unknown {
		return found
	}
	_, err := remote.Resolve(l.target("", ""), remote.Config{ConfigFile: "none"})
	var bad *remote.OptionError
	switch {
	case errors.As(err, &bad) && settingOf(bad.Name) != "":
		add(settingOf(bad.Name), "%s", bad.Reason)
	case err != nil:
		add("host", "%s", err)
	}
	return found
}

// sshPort is the default port.
const sshPort = 22

// address returns a host as it is in an id. The port is only added if it is not 22: "203.0.113.10",
// "203.0.113.10:2222", "[2001:db8::1]:2222".
func address(host string, port int64) string {
	if port == 0 || port == sshPort {
		return host
	}
	if strings.Contains(host, ":") && !strings.HasPrefix(host, "[") {
		host = "[" + host + "]"
	}
	return host + ":" + strconv.FormatInt(port, 10)
}

// importID is the parsed id of an import.
type importID struct {
	user, host string
	port       int64 // 0 if the id has none
	subject    string
}

// parseID parses "[USER@]ADDRESS[:PORT]:SUBJECT": the attribute id, with an optional user in front.
func parseID(id string) (importID, error) {
	bad := func(why string) (importID, error) {
		return importID{}, fmt.Errorf("invalid id %q: %w; write [USER@]ADDRESS[:PORT]:WHAT, for example %q", id, errors.New(why), "deploy@203.0.113.10:/etc/motd")
	}
	var p importID
	rest := id
	if at := strings.IndexByte(rest, '@'); at >= 0 && !strings.ContainsAny(rest[:at], ":/") {
		p.user, rest = rest[:at], rest[at+1:]
		if p.user == "" {
			return bad("the user is empty")
		}
	}
	var ok bool
	if inner, isIPv6 := strings.CutPrefix(rest, "["); isIPv6 {
		if p.host, rest, ok = strings.Cut(inner, "]:"); !ok {
			return bad("a bracket is not closed")
		}
	} else if p.host, rest, ok = cutIPv6(rest); !ok {
		if p.host, rest, ok = strings.Cut(rest, ":"); !ok {
			return bad("there is no colon")
		}
	}
	if p.host == "" {
		return bad("the address is empty")
	}
	if port, subject, ok := strings.Cut(rest, ":"); ok {
		if n, err := strconv.ParseInt(port, 10, 64); err == nil {
			if n < 1 || n > 65535 {
				return bad("the port must be between 1 and 65535")
			}
			p.port, rest = n, subject
		}
	}
	if rest == "" {
		return bad("there is nothing after the address")
	}
	p.subject = rest
	return p, nil
}

// cutIPv6 splits an id that starts with an IPv6 address without brackets, and so without a port. The longest
// address counts.
func cutIPv6(s string) (host, rest string, ok bool) {
	for i := len(s) - 1; i > 0; i-- {
		if s[i] != ':' {
			continue
		}
		name, _, _ := strings.Cut(s[:i], "%")
		if a, err := netip.ParseAddr(name); err == nil && a.Is6() {
			return s[:i], s[i+1:], true
		}
	}
	return "", s, false
}

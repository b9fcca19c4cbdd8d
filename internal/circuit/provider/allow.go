package provider

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

var (
	errNoLogin = errors.New("the configuration has no login for this host")
	errNoCheck = errors.New("the configuration has no such check for this host")
	errNoName  = errors.New("the state contains an invalid name")
)

// Whoever can write the state chooses all values of a stored step, so no permission comes from the state. There is one rule
// for all types: a stored step that the configuration does not have is read only if the host has a receipt for its
// arguments, and every removal needs such a receipt. The host checks that before it looks at the target.

// permit returns a stored step as it may be read with a login that allow has returned. The error is errNoCheck if reading it
// would run a command that the configuration does not have, even with a receipt. It is errNoName if no configuration
// can have the step.
func (c *configured) permit(l login, stored *steps.Step) (*steps.Step, error) {
	if err := stored.Type.CheckStored(stored.Args); err != nil {
		return nil, fmt.Errorf("%w: %w", errNoName, err)
	}
	if check := checkOf(l, stored.Type, stored.Args); check != "" && !c.hasCheck(check) {
		return nil, errNoCheck
	}
	s := *stored
	s.NeedsReceipt = !c.hasCheck(l.account() + " " + s.Fingerprint())
	return &s, nil
}

// withLogin calls do with the host of a stored login. If the host refuses that login, it calls do again with the configured
// one, so that a user or a host key can change.
func (c *Connections) withLogin(ctx context.Context, stored login, do func(*host) error) error {
	allowed, err := c.configured.allow(stored)
	if err != nil {
		return err
	}
	err = do(c.host(allowed))
	named := c.configured.loginsOf(stored)
	if !remote.Refused(err) || len(named) == 0 {
		return err
	}
	switch best := closest(named, stored); {
	case best.key() == allowed.key():
		return err
	case !samePort(best, stored): // that can be another machine
		if err := c.host(best).Connect(ctx); remote.Refused(err) {
			return err
		}
		return fmt.Errorf("%w, and the stored one does not work: %w", errNoLogin, err)
	default:
		return do(c.host(best))
	}
}

// allow returns the login for a stored step. Every connection for such a step goes through it, or through departed.
//
// The state chooses the host, the port, the user and the host key (spec 001). Every setting that reads a file,
// starts a program or authenticates comes from an ssh block of the configuration for the same host,
// or from the node of the setup that has this host. A password is sent only to their port, user and
// host key. If neither exists, the error is errNoLogin.
func (c *configured) allow(stored login) (login, error) {
	allowed := stored
	named := c.loginsOf(stored)
	if len(named) > 0 {
		best := closest(named, stored)
		if samePort(best, stored) && (c.isNode(best) || best.values.Has("become_password_file")) {
			return best, nil
		}
		allowed = best.with(stored, "port", "user", "host_key")
		allowed.fromState = allowed.key() != best.key()
		if !samePort(best, stored) {
			delete(allowed.values, "become_password_file") // any user of the host can listen there
		}
	}
	switch {
	case c.isNode(allowed): // it gets the node's password, so the user and the key are the node's too
		return login{}.with(allowed, "host", "port", "jump_hosts", "become"), nil
	case len(named) == 0:
		return login{}, errNoLogin
	}
	return allowed, nil
}

// sshDefaults is the ssh_config_file of a login that uses the OpenSSH configuration of the user. No path has this text.
const sshDefaults = "\x00"

// departed returns the logins to try for a removal from a host that the configuration no longer has. They get no
// password, and no agent is forwarded.
//
// The state chooses the host, the port, the user, the host key and whether to become root. For every setting that reads a
// file, starts a program or weakens a check, it can only choose among the values that the configuration has for other
// hosts or for nodes. The last login leaves the key to OpenSSH, and the user too if the state has none.
func (c *configured) departed(stored login, nodes []tfhosts.Node) []login {
	l := login{}.with(stored, "host", "port", "user", "host_key", "become", "become_method", "timeout")
	if !stored.values.Has("user") && !stored.values.Has("ssh_config_file") {
		l.values["user"] = "root" // the host was a node, whose user is not stored
		if len(nodes) > 0 {
			l.values["user"] = nodes[0].Login()
		}
	}
	others := c.allLogins()
	for _, n := range nodes {
		if n.KeyFile != "" {
			others = append(others, login{values: steps.Values{"private_key_file": n.KeyFile}})
		}
	}
	lacksRoute := false
	for _, name := range []string{"private_key_file", "known_hosts_file", "agent", "jump_hosts", "proxy_command", "ssh_config_file", "legacy_algorithms", "guard", "confirm_after"} {
		isFile := name == "private_key_file" || name == "known_hosts_file"
		having := slices.DeleteFunc(slices.Clone(others), func(o login) bool { return !o.values.Has(name) })
		switch {
		case slices.ContainsFunc(having, func(o login) bool { return reflect.DeepEqual(o.values[name], stored.values[name]) }):
			l = l.with(stored, name)
		case isFile && len(having) > 0 && (stored.values.Has(name) || !stored.values.Has("user")): // paths differ between machines, and a node stores none
			l = l.with(closest(having, stored), name)
		case name == "jump_hosts", name == "proxy_command", name == "ssh_config_file":
			lacksRoute = lacksRoute || len(stored.values.List(name))+len(stored.values.Text(name)) > 0
		}
	}
	last := l.with(login{}, "private_key_file", "agent").with(stored, "user")
	if !l.values.Has("ssh_config_file") {
		last.values["ssh_config_file"] = sshDefaults
	}
	if lacksRoute || c.isNode(l) { // the login of a node would get its password
		l = l.with(last, "ssh_config_file")
	}
	l.fromState, last.fromState = true, true
	return slices.CompactFunc([]login{l, last}, func(a, b login) bool { return a.key() == b.key() })
}

// closest returns the login that is most like another one: first by port, then by the number of
// equal settings. A host can have steps that become root, and steps that do not.
func closest(named []login, to login) login {
	if len(named) == 1 { // most hosts
		return named[0]
	}
	common := func(l login) (n int) {
		if samePort(l, to) {
			n = len(sshBlock().Attributes)
		}
		for _, a := range sshBlock().Attributes {
			x, isSet := l.values[a.Name]
			if y, ok := to.values[a.Name]; ok == isSet && (!ok || reflect.DeepEqual(x, y)) {
				n++
			}
		}
		return n
	}
	return slices.MaxFunc(named, func(a, b login) int { return common(a) - common(b) })
}

// checkOf returns a hash of the command that reading a step runs on its host, and of all
// arguments that change what the command does, or of the URL that the host requests. It returns "" if
// reading the step runs no command of the user, or if the command is not known yet.
func checkOf(l login, t *steps.Type, args steps.Values) string {
	main := t.CheckArgument(args)
	if main == "" {
		return ""
	}
	check := []any{l.account(), t.Name, main}
	for _, a := range t.Attributes {
		if a.InCheck != main {
			continue
		}
		if args.IsUnknown(a.Name) {
			return ""
		}
		check = append(check, args[a.Name])
	}
	// Return a hash, because a check can contain secrets, and the result is written to a file.
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", check))
	return hex.EncodeToString(sum[:])
}

// account names the host, and the user that runs the steps there. Each account has its own permissions and receipts.
func (l login) account() string {
	user := l.values.Text("user") // if it is empty, it does not have to be root
	if l.become() {
		user = "root"
	}
	return fmt.Sprintf("%q@%s", user, l.address())
}

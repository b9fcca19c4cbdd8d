package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"time"

	"al.essio.dev/pkg/shellescape"
	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
)

// link is the only connection to a node. The first check that needs it connects; the others wait
// for the result.
type link struct {
	node nodes.Node
	once sync.Once
	conn *remote.Conn
	err  error
}

func (r *run) connect(ctx context.Context, name string) (*remote.Conn, error) {
	l, ok := r.links[name]
	if !ok {
		return nil, fmt.Errorf("connecting to %q: the setup has no such node", name)
	}
	l.once.Do(func() {
		var target remote.Target
		if target, l.err = l.node.Target(); l.err == nil {
			l.conn, l.err = r.Pool.Dial(ctx, target)
		}
	})
	return l.conn, l.err
}

// forward connects to the backend through a node. The node's connection stays open until Run
// ends.
func (r *run) forward(ctx context.Context, node string) (state.Forward, error) {
	conn, err := r.connect(ctx, node)
	if err != nil {
		return state.Forward{}, err
	}
	return state.Forward{Dial: conn.DialContext, Close: func() error { return nil }}, nil
}

// hangUp closes the connections that are still open.
func (r *run) hangUp() {
	for _, l := range r.links {
		if l.conn != nil {
			_ = l.conn.Close() // each command has reported its own error
		}
	}
}

// node is a node of the setup.
type node struct {
	subject
	name     string
	host     host.Config
	installs bool
}

// ssh returns a command line that the user can paste.
func (n node) ssh(command string) string { return n.host.SSH(command).String() }

// sshRoot is ssh for a command that needs root.
func (n node) sshRoot(command string) string { return n.host.SSHRoot(command).String() }

func (r *run) checkNode(ctx context.Context, name string) {
	s := r.links[name].node
	entry, err := s.Entry()
	n := node{subject{run: r, prefix: "node " + name + " "}, name, host.Config{Node: entry, Settings: s.Settings}, s.Settings.Install != nil}
	if s.AwaitsMachine() {
		n.add("ssh", Warn, tfhosts.ErrNoMachine.Error(), r.text(tfhosts.Advise("create it", tfhosts.Cmd("apply"))))
		return
	}
	if err != nil {
		n.add("ssh", Fail, err.Error(), "set host in the setup file")
		return
	}
	target, err := s.Target()
	if err != nil {
		n.add("ssh", Fail, err.Error(), "correct ssh_opts in the setup file")
		return
	}
	if target.Local || tfhosts.IsNoAddress(target.Host) {
		n.checkLocal(ctx)
		return
	}
	settings, err := r.Pool.Resolve(ctx, target)
	if err != nil {
		n.add("ssh", Fail, err.Error(), "correct ssh_opts in the setup file, or the OpenSSH configuration")
		return
	}
	n.host.Node.Username = settings.User // for hints, if ssh has chosen it
	n.checkPin()
	start := time.Now()
	if !n.checkKey(ctx, target, settings) {
		return // the host would refuse the login
	}
	dialing, cancel := r.limited(ctx)
	defer cancel()
	conn, err := r.connect(dialing, name)
	if errors.Is(err, remote.ErrAuth) && n.installs { // the node's user may only exist after the installation
		target.User = cmp.Or(s.Settings.Install.Username, "root")
		if first, failed := r.Pool.Dial(dialing, target); failed == nil {
			defer first.Close()
			n.add("ssh", Warn, fmt.Sprintf("%v; %s can log in, which is enough for an installation only", err, target.User), "if NixOS is installed, "+n.connectHint(err))
			return
		}
	}
	if err != nil {
		n.unused = remote.IsOff(err) && r.Setup.MayBeOff(name, r.On)
		if n.unused {
			err = fmt.Errorf("it is optional, and does not answer: %w", err)
		}
		n.add("ssh", Fail, err.Error(), n.connectHint(err))
		return
	}
	if self := r.Setup.Self; self == nil || self.Node != name {
		defer conn.Close()
	}
	n.add("ssh", OK, fmt.Sprintf("logged in as %s after %v", settings.User, time.Since(start).Round(10*time.Millisecond)), "")
	n.checkHost(ctx, conn, settings.User)
}

// checkLocal checks a node that is deployed without SSH, if this is its machine.
func (n node) checkLocal(ctx context.Context) {
	conn, err := n.connect(ctx, n.name)
	switch {
	case err != nil && n.Setup.MayBeOff(n.name, n.On):
		n.add("local", OK, tfhosts.ErrElsewhere.Error(), "")
	case err != nil:
		n.add("local", Fail, err.Error(), "run tf-hosts on that machine, whose host name must be the name of the node")
	default:
		n.add("local", OK, "this is its machine", "")
		n.host.Node.Username = conn.Settings().User
		n.checkHost(ctx, conn, conn.Settings().User)
	}
}

func (n node) checkPin() {
	if n.host.Node.HostKey != "" {
		n.add("pin", OK, "the host key is pinned", "")
		return
	}
	n.add("pin", Warn, "no host key is pinned, so the key of the first connection is trusted",
		"to pin it: "+n.hostKeys())
}

// checkKey checks the keys for the login, and reports whether there is one.
func (n node) checkKey(ctx context.Context, t remote.Target, s remote.Settings) bool {
	const check = "key"
	path := ""
	if t.KeyFile != "" && len(s.IdentityFiles) > 0 {
		path = s.IdentityFiles[0]
	}
	quoted := shellescape.Quote(path)
	keys, err := n.Pool.CheckKeys(ctx, t)
	switch {
	case err == nil:
	case path == "":
		dialing, cancel := n.limited(ctx)
		defer cancel()
		if _, refused := n.connect(dialing, n.name); refused == nil { // as with Tailscale SSH
			n.add(check, OK, "not needed: the host accepts the login without a key", "")
			return true
		}
		n.add(check, Fail, err.Error(), "set key_file in the setup file, or load a key: eval $(ssh-agent) && ssh-add")
		return false
	case errors.Is(err, fs.ErrNotExist):
		n.add(check, Fail, err.Error(), fmt.Sprintf("set another key_file, or create this one: ssh-keygen -t ed25519 -f %s && ssh-copy-id -i %s %s", quoted, quoted, shellescape.Quote(s.User+"@"+s.HostName)))
		return false
	case errors.Is(err, fs.ErrPermission):
		n.add(check, Fail, err.Error(), "let this user read it: ls -l "+quoted)
		return false
	default:
		n.add(check, Fail, err.Error(), "load it into an agent: eval $(ssh-agent) && ssh-add "+quoted)
		return false
	}
	mode := fs.FileMode(0)
	if info, err := os.Stat(path); err == nil { // otherwise the agent has the key
		mode = info.Mode().Perm()
	}
	switch {
	case path == "":
		n.add(check, OK, fmt.Sprintf("%s: %s", english.Plural(len(keys), "key", ""), keys[0]), "")
	case mode&0o077 == 0:
		n.add(check, OK, keys[0], "")
	default:
		level := Warn
		if mode&0o007 != 0 {
			level = Fail
		}
		n.add(check, level, fmt.Sprintf("%s has mode %04o, so others can read the private key", path, mode), "chmod 600 "+quoted)
	}
	return true
}

// hostKeys returns the command that pins the host key of the node, or shows it if it has changed.
func (n node) hostKeys() string { return n.text(tfhosts.Advise("", tfhosts.Cmd("init", n.name))) }

func (n node) connectHint(err error) string {
	var key *remote.HostKeyError
	switch {
	case errors.As(err, &key) && key.GotKey != "":
		return fmt.Sprintf("if the host was reinstalled, pin its new key: \"host_key\": %q; otherwise somebody may be intercepting the connection", key.GotKey)
	case errors.As(err, &key):
		return "if the host was reinstalled, pin its new key; to see it: " + n.hostKeys()
	case errors.As(err, new(*remote.OptionError)):
		return "correct ssh_opts in the setup file, or the OpenSSH configuration"
	case errors.Is(err, remote.ErrAuth):
		argv := []string{"ssh-copy-id"}
		if n.host.Node.KeyFile != "" {
			argv = append(argv, "-i", n.host.Node.KeyFile+".pub")
		}
		return "add the key to the host: " + shellescape.QuoteCommand(append(argv, n.host.Node.Destination())) + "; to see why it is refused: " + n.ssh("true")
	}
	return "try to log in: " + n.ssh("true")
}

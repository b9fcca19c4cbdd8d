package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/internal/durable"
)

// WithSSH calls use with a directory for the beginning of PATH. Its program "ssh" reaches only the host of c, whatever its
// arguments are, and only if that host shows the same key as now. The default user is that of c.
//
// Options cannot enforce this, because programs such as nixos-anywhere put StrictHostKeyChecking=no first. The
// connections go through this process. So they take the same way as c, and end with this process. If the port of c
// does not answer, they go to otherPort, unless that is 0.
func (c *Conn) WithSSH(ctx context.Context, otherPort int, use func(dir string) error) error {
	ways := []Settings{c.settings}
	if otherPort != 0 && otherPort != c.settings.Port {
		t := c.target
		t.OtherPort = otherPort
		s, err := c.pool.resolve(ctx, t)
		if err != nil {
			return err
		}
		ways = append(ways, s)
	}
	dir, err := os.MkdirTemp("", "tf-hosts-ssh-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	var running sync.WaitGroup
	defer running.Wait()
	defer listener.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	running.Go(func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			running.Go(func() { c.passOn(ctx, client, ways) })
		}
	})
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	if err := c.writeWrapper(ctx, dir, port); err != nil {
		return fmt.Errorf("preparing ssh: %w", err)
	}
	return use(dir)
}

// passOn connects a client to the first way that answers. If none does, ssh reports a closed connection.
func (c *Conn) passOn(ctx context.Context, client net.Conn, ways []Settings) {
	defer client.Close()
	for _, s := range ways {
		through, err := c.pool.jumpHost(ctx, route{target: c.target, settings: s})
		if err != nil {
			continue
		}
		server, err := c.pool.open(ctx, s, through)
		if err != nil {
			continue
		}
		end := func() { _, _ = client.Close(), server.Close() } // ssh reports what it has missed
		stop := context.AfterFunc(ctx, end)
		var up sync.WaitGroup
		up.Go(func() { _, _ = io.Copy(server, client); end() })
		_, _ = io.Copy(client, server)
		end()
		up.Wait()
		stop()
		return
	}
}

// writeWrapper writes the program ssh and its files. For OpenSSH, the first value of an option wins, and the command line wins
// over the file.
func (c *Conn) writeWrapper(ctx context.Context, dir, port string) error {
	ssh, err := exec.LookPath("ssh")
	if err != nil {
		return err
	}
	s, config, known := c.settings, filepath.Join(dir, "config"), filepath.Join(dir, "known_hosts")
	options := []string{
		"HostName=127.0.0.1", "Port=" + port, "ProxyCommand=none", "ControlPath=none", "BatchMode=yes", "ConnectTimeout=60",
		"StrictHostKeyChecking=yes", "NoHostAuthenticationForLocalhost=no", "HostKeyAlias=node", "UserKnownHostsFile=" + QuotePath(known),
		"GlobalKnownHostsFile=none", "UpdateHostKeys=no", "ServerAliveInterval=15",
		"IdentitiesOnly=" + strconv.FormatBool(s.IdentitiesOnly),
	}
	for name, paths := range map[string][]string{"IdentityFile": s.IdentityFiles, "CertificateFile": s.CertificateFiles, "IdentityAgent": {s.IdentityAgent}} {
		for _, path := range paths {
			if path != "" {
				options = append(options, name+"="+QuotePath(path))
			}
		}
	}
	argv := []string{ssh, "-F", config}
	for _, option := range options {
		argv = append(argv, "-o", option)
	}
	wrapper := filepath.Join(dir, "ssh")
	if err := errors.Join(
		os.WriteFile(config, []byte("User "+strconv.Quote(s.User)+"\n"), 0o600),
		os.WriteFile(known, []byte("node "+c.hostKey+"\n"), 0o600),
		durable.Replace(wrapper, []byte("#!/bin/sh\nexec "+shellescape.QuoteCommand(argv)+" \"$@\"\n"), 0o700, "wrapper", nil),
	); err != nil {
		return err
	}
	// A shell would skip a wrapper that cannot run, and find the real ssh.
	if out, err := exec.CommandContext(ctx, "/bin/sh", "-c", `"$0" -G node`, wrapper).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s; TMPDIR must allow programs to run", err, lastLine(out))
	}
	return nil
}

// QuotePath quotes a path for an option of ssh, which otherwise expands "%".
func QuotePath(path string) string {
	return `"` + strings.NewReplacer(`%`, `%%`, `\`, `\\`, `"`, `\"`).Replace(path) + `"`
}

// Command demo shows tf-hosts at work: it boots two systemd hosts and a state
// server, deploys a system to each host, changes one of the systems and deploys
// only that one. Then that host locks itself out, and returns. It fails if a result is not as expected. "make demo" runs it
// from the root of the repository.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"al.essio.dev/pkg/shellescape"
	"github.com/creack/pty"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func main() {
	binary := flag.String("tf-hosts", "./tf-hosts", "the program to show")
	dir := flag.String("dir", ".demo", "directory of the demo, which is deleted first")
	keep := flag.Bool("keep", false, "keep the hosts and the state server running until Ctrl-C")
	record := flag.String("record", "", "save recordings of the terminal in this directory, for the pictures of the documentation")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	if err := run(ctx, *binary, *dir, *record, *keep); err != nil {
		fmt.Fprintf(os.Stderr, "demo: error: %v\n", err)
		os.Exit(1)
	}
}

// demo has the fleet, and what the commands of the demo need.
type demo struct {
	binary, dir string
	fleet       *fleettest.Fleet
	environ     []string
	confs       map[string]string // nixos_conf by host, relative to dir
	record      string            // the directory for the recordings, or ""
}

// The versions of the systems, as in the names of NixOS.
const oldVersion, newVersion, badVersion = "26.05.20260701", "26.05.20260716", "26.05.20260720"

func isExit(err error, code int) bool {
	exit, ok := errors.AsType[*exec.ExitError](err)
	return ok && exit.ExitCode() == code
}

func run(ctx context.Context, binary, dir, record string, keep bool) (err error) {
	d := &demo{confs: map[string]string{}, record: record}
	if d.binary, err = filepath.Abs(binary); err != nil {
		return err
	}
	if d.dir, err = filepath.Abs(dir); err != nil {
		return err
	}
	if err := os.RemoveAll(d.dir); err != nil {
		return fmt.Errorf("removing an earlier demo: %w", err)
	}
	if err := os.MkdirAll(d.dir, 0o700); err != nil {
		return fmt.Errorf("creating the directory of the demo: %w", err)
	}

	say("booting two real systemd hosts (network namespaces on this machine)")
	tell := func(e tfhosts.Event) { fmt.Printf("    %s\n", e.Message) }
	hosts := []fleettest.HostConfig{{Name: "app1"}, {Name: "app2"}}
	d.fleet, err = fleettest.Start(ctx, fleettest.Config{Hosts: hosts, Events: tell})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.fleet.Close()) }()

	address, stopServer, err := d.serve(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stopServer()) }()

	for _, name := range []string{"app1", "app2"} {
		if err := d.system(name, oldVersion); err != nil {
			return err
		}
	}
	if err := d.setup(address); err != nil {
		return err
	}

	say("first apply: both hosts get their system, the state goes to the backend")
	if err := d.showOnTerminal(ctx, "first-apply", "apply"); err != nil {
		return err
	}
	if err := d.expect(ctx, map[string]string{"app1": oldVersion, "app2": oldVersion}, "app1", "app2"); err != nil {
		return err
	}
	say("nothing changed: the plan is empty (exit 0)")
	if err := d.show(ctx, "plan", "-detailed-exitcode"); err != nil {
		return err
	}
	if err := d.show(ctx, "state", "list"); err != nil {
		return err
	}

	say("app1 gets another system; only app1 is deployed")
	if err := d.system("app1", newVersion); err != nil {
		return err
	}
	if err := d.showOnTerminal(ctx, "plan", "plan", "--build"); err != nil {
		return err
	}
	if err := d.showOnTerminal(ctx, "apply", "apply"); err != nil {
		return err
	}
	if err := d.expect(ctx, map[string]string{"app1": newVersion, "app2": oldVersion}, "app1"); err != nil {
		return err
	}
	say("app1 gets a system that stops sshd; it returns to the old one by itself")
	if err := d.system("app1", badVersion); err != nil {
		return err
	}
	if err := d.showOnTerminal(ctx, "lockout", "apply"); !isExit(err, tfhosts.ExitNodesFailed) {
		return errors.Join(errors.New("the apply did not report a failed host"), err)
	}
	if err := d.expectVersions(ctx, map[string]string{"app1": newVersion, "app2": oldVersion}); err != nil {
		return err
	}
	say("done: each apply had the expected result")
	fmt.Printf("    setup, states and logs are in %s; \"make clean\" removes them and any host that is left\n", dir)
	if keep {
		say("hosts and state server run until Ctrl-C (--keep); in another shell:")
		fmt.Printf("    export %s\n", shellescape.QuoteCommand(d.environ))
		<-ctx.Done()
	}
	return nil
}

// serve starts the state server on loopback, with credentials.
func (d *demo) serve(ctx context.Context) (address string, stop func() error, err error) {
	password := rand.Text()
	users := fmt.Sprintf(`[{"name": "demo", "password": %q}]`, password)
	for name, text := range map[string]string{"users.json": users, "password": password + "\n"} {
		if err := os.WriteFile(filepath.Join(d.dir, name), []byte(text), 0o600); err != nil {
			return "", nil, fmt.Errorf("writing the credentials: %w", err)
		}
	}
	listen, err := freeAddress()
	if err != nil {
		return "", nil, err
	}
	args := []string{"backend", "serve", "--dir", filepath.Join(d.dir, "states"), "--init", "--listen", listen, "--users", filepath.Join(d.dir, "users.json")}
	say("starting the state server")
	fmt.Printf("$ tf-hosts %s\n", strings.Join(args, " "))
	log, err := os.Create(filepath.Join(d.dir, "backend.log"))
	if err != nil {
		return "", nil, fmt.Errorf("starting the state server: %w", err)
	}
	cmd := exec.Command(d.binary, args...)
	cmd.Stdout, cmd.Stderr = log, log
	// Ctrl-C must reach only the demo, which stops the server after the last command.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return "", nil, errors.Join(fmt.Errorf("starting the state server: %w", err), log.Close())
	}
	stop = func() error {
		return errors.Join(cmd.Process.Signal(syscall.SIGTERM), cmd.Wait(), log.Close())
	}
	limit, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	for {
		var dialer net.Dialer
		conn, derr := dialer.DialContext(limit, "tcp", listen)
		if derr == nil {
			return "http://" + listen + "/state/demo/fleet", stop, conn.Close()
		}
		if tfhosts.Sleep(limit, 50*time.Millisecond) != nil {
			return "", nil, errors.Join(fmt.Errorf("starting the state server: %w", derr), stop())
		}
	}
}

// system writes the Nix files of a host's system.
func (d *demo) system(name, version string) error {
	spec := fleettest.ClosureSpec{Name: name, Version: version, PayloadBytes: 8 << 20}
	switch version {
	case oldVersion:
		spec.Packages = []string{"nginx-1.28.0", "openssh-10.2p1", "openssl-3.5.1"}
	case newVersion:
		spec.Packages = []string{"jq-1.8.1", "nginx-1.28.1", "openssh-10.2p1", "openssl-3.5.2"}
	case badVersion:
		spec.Packages = []string{"jq-1.8.1", "nginx-1.28.1", "openssh-10.3p1", "openssl-3.5.2"}
		spec.Behaviour = map[string]fleettest.Behaviour{"activate": {Shell: "systemctl stop ssh.socket ssh"}}
	}
	c, err := fleettest.NewClosure(filepath.Join(d.dir, "systems", name), spec)
	if err != nil {
		return err
	}
	file, err := filepath.Rel(d.dir, c.File)
	d.confs[name] = "./" + file
	return err
}

// setup writes tf-hosts.json, as a person would.
func (d *demo) setup(address string) error {
	nodes := map[string]any{}
	for _, h := range d.fleet.Hosts {
		nodes["demo."+h.Name] = map[string]any{
			"nixos_conf": d.confs[h.Name], "host": h.Addr(), "host_key": h.HostKey(), "key_file": d.fleet.KeyFile(),
		}
	}
	b, err := json.MarshalIndent(map[string]any{
		"version": 1, "nodes": nodes, "runner": map[string]any{"limits": map[string]int{"guard": 15}},
		"http_backend": map[string]any{"address": address, "username": "demo", "password_file": "password"},
	}, "", "  ")
	if err != nil {
		return err
	}
	path := filepath.Join(d.dir, tfhostsJSON)
	d.environ = append(fleettest.NixEnv(), "BOOTSTRAP_STATE_DIR="+filepath.Join(d.dir, "work"), "TF_HOSTS_SETUP="+path)
	say("the setup file")
	fmt.Println(string(b))
	return os.WriteFile(path, append(b, '\n'), 0o600)
}

const tfhostsJSON = "tf-hosts.json"

// show runs a verb as a user would, on this terminal.
func (d *demo) show(ctx context.Context, args ...string) error {
	cmd := d.command(ctx, args...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("running tf-hosts %s: %w", args[0], err)
	}
	return nil
}

func (d *demo) command(ctx context.Context, args ...string) *exec.Cmd {
	fmt.Printf("$ tf-hosts %s\n", strings.Join(args, " "))
	cmd := exec.CommandContext(ctx, d.binary, args...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGINT) }
	cmd.Dir = d.dir
	cmd.Env = append(os.Environ(), d.environ...)
	return cmd
}

// showOnTerminal is show, which also records a terminal with 80 columns if that was requested.
func (d *demo) showOnTerminal(ctx context.Context, name string, args ...string) error {
	if d.record == "" {
		return d.show(ctx, args...)
	}
	cmd := d.command(ctx, args...)
	cmd.Env = append(cmd.Env, "TERM=xterm", "NO_COLOR=", "CI=")
	terminal, err := pty.StartWithSize(cmd, &pty.Winsize{Rows: 40, Cols: 80})
	if err != nil {
		return fmt.Errorf("running tf-hosts %s on a terminal: %w", args[0], err)
	}
	defer terminal.Close()
	var shown bytes.Buffer
	fmt.Fprintf(&shown, "$ tf-hosts %s\r\n", strings.Join(args, " "))
	_, _ = io.Copy(io.MultiWriter(os.Stdout, &shown), terminal)              // ends with EIO when the program does
	text := strings.ReplaceAll(shown.String(), " -i "+d.fleet.KeyFile(), "") // a picture has no path of this machine
	return errors.Join(cmd.Wait(), os.WriteFile(filepath.Join(d.record, name+".txt"), []byte(text), 0o644))
}

// expect checks what the hosts run, and that the last run deployed exactly the
// named ones.
func (d *demo) expect(ctx context.Context, versions map[string]string, deployed ...string) error {
	matches, _ := filepath.Glob(filepath.Join(d.dir, "work", "*", "verdict.json")) // only a bad pattern is an error
	if len(matches) != 1 {
		return fmt.Errorf("looking for verdict.json: %d found", len(matches))
	}
	record, err := workdir.ReadRecord(filepath.Dir(matches[0]))
	if err != nil {
		return err
	}
	for name, n := range record.Nodes {
		want := slices.Contains(deployed, strings.TrimPrefix(name, "demo."))
		if (n.Run == record.Run) != want {
			return fmt.Errorf("the last run deployed %q: %v, expected %v", name, n.Run == record.Run, want)
		}
		if n.Run == record.Run && n.Status != tfhosts.Deployed {
			return fmt.Errorf("%q ended as %q, expected %q", name, n.Status, tfhosts.Deployed)
		}
	}
	return d.expectVersions(ctx, versions)
}

func (d *demo) expectVersions(ctx context.Context, versions map[string]string) error {
	for _, h := range d.fleet.Hosts {
		got, err := h.System(ctx)
		if err != nil {
			return err
		}
		if got.Demo != versions[h.Name] || got.Running != got.Profile {
			return fmt.Errorf("host %q runs version %q (%s, profile %s), expected version %q", h.Name, got.Demo, got.Running, got.Profile, versions[h.Name])
		}
		fmt.Printf("    %s runs %s, its service says version %s\n", h.Name, filepath.Base(got.Running), got.Demo)
	}
	return nil
}

func freeAddress() (string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", fmt.Errorf("finding a free port: %w", err)
	}
	defer l.Close()
	return l.Addr().String(), nil
}

func say(text string) { fmt.Printf("\n==> %s\n", text) }

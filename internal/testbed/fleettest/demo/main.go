// Command demo shows tf-hosts at work. It boots twelve systemd hosts and a state server, and deploys to them. Then a bad release stops after three
// hosts, one command undoes it, and a host that locks itself out returns. It fails if a result is not as expected. "make demo" runs it from the
// root of the repository.
package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"al.essio.dev/pkg/shellescape"
	"github.com/creack/pty"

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
	log         *os.File          // gets the output of the state server, and the JSON of each apply
}

// The versions of the systems, as in the names of NixOS.
const (
	oldVersion     = "26.05.20260701"
	badVersion     = "26.05.20260716"
	fixedVersion   = "26.05.20260717"
	lockoutVersion = "26.05.20260720"
)

// fleetSize is large enough for a rollout to begin with canaries.
const fleetSize = tfhosts.SmallFleet + 2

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

	if d.log, err = os.Create(filepath.Join(d.dir, "demo.log")); err != nil {
		return err
	}
	defer d.log.Close()

	say(fmt.Sprintf("Booting %d hosts in containers, and a state server.", fleetSize))
	var hosts []fleettest.HostConfig
	for i := range fleetSize {
		hosts = append(hosts, fleettest.HostConfig{Name: fmt.Sprint("web", i+1)})
	}
	d.fleet, err = fleettest.Start(ctx, fleettest.Config{Hosts: hosts})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.fleet.Close()) }()

	address, stopServer, err := d.serve(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stopServer()) }()

	if err := errors.Join(d.release(oldVersion), d.setup(address)); err != nil {
		return err
	}
	for _, s := range story() {
		if err := d.play(ctx, s); err != nil {
			return err
		}
	}
	say("Done: each command had the expected result.")
	fmt.Printf("    The setup file and the log are in %s; \"make clean\" removes them.\n", dir)
	if keep {
		say("hosts and state server run until Ctrl-C (--keep); in another shell:")
		fmt.Printf("    export %s\n", shellescape.QuoteCommand(d.environ))
		<-ctx.Done()
	}
	return nil
}

// scene is one command of the demo.
type scene struct {
	// name is that of its recording.
	name, text string
	// release is the version that all systems get before the command, or "".
	release string
	command string
	exit    int
	// running is how many hosts run each version afterwards.
	running map[string]int
}

func story() []scene {
	allOld := map[string]int{oldVersion: fleetSize}
	twoFixed := map[string]int{oldVersion: fleetSize - 2, fixedVersion: 2}
	return []scene{
		{name: "first-apply", text: "The first apply deploys every host.", command: "apply", running: allOld},
		{
			name: "bad-release", text: "In the next release, a service fails. The rollout stops at the first host.", release: badVersion,
			command: "apply", exit: tfhosts.ExitNodesFailed, running: map[string]int{oldVersion: fleetSize - 1, badVersion: 1},
		},
		{name: "undo", text: "One command undoes it.", command: "rollback --last --auto-approve", running: allOld},
		{name: "plan", text: "The plan shows what the fixed release would change.", release: fixedVersion, command: "plan --build web2 web3", running: allOld},
		{name: "apply", text: "The rollback has paused deploys. Resume them, for two hosts.", command: "apply --allow resume web1 web2", running: twoFixed},
		{
			name: "lockout", text: "This release stops sshd. Nobody can log in, so the host rolls back by itself.", release: lockoutVersion,
			command: "apply web1", exit: tfhosts.ExitNodesFailed, running: twoFixed,
		},
	}
}

// play runs the command of a scene, and checks its result on the hosts.
func (d *demo) play(ctx context.Context, s scene) error {
	say(s.text)
	if s.release != "" {
		if err := d.release(s.release); err != nil {
			return err
		}
	}
	fmt.Println("$ tf-hosts", s.command)
	cmd := exec.CommandContext(ctx, d.binary, strings.Fields(s.command)...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGINT) }
	cmd.Dir = d.dir
	cmd.Env = append(os.Environ(), d.environ...)
	show := d.show
	if d.record != "" {
		show = d.showAndRecord
	}
	if err := show(cmd, s); err != nil && !errors.As(err, new(*exec.ExitError)) {
		return fmt.Errorf("running tf-hosts %s: %w", s.command, err)
	}
	if code := cmd.ProcessState.ExitCode(); code != s.exit {
		return fmt.Errorf("tf-hosts %s has exited with %d instead of %d", s.command, code, s.exit)
	}
	return d.expect(ctx, s.running)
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
	cmd := exec.Command(d.binary, args...)
	cmd.Stdout, cmd.Stderr = d.log, d.log
	// Ctrl-C must reach only the demo, which stops the server after the last command.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return "", nil, fmt.Errorf("starting the state server: %w", err)
	}
	stop = func() error {
		return errors.Join(cmd.Process.Signal(syscall.SIGTERM), cmd.Wait())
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

// release writes the Nix files of a version for all hosts.
func (d *demo) release(version string) error {
	spec := fleettest.ClosureSpec{Version: version, PayloadBytes: 2 << 20, Packages: []string{"nginx-1.28.1", "openssl-3.5.2"}}
	switch version {
	case oldVersion:
		spec.Packages = []string{"nginx-1.28.0", "openssl-3.5.1"}
	case badVersion:
		spec.Units = map[string]string{"shop.service": fleettest.FailingUnit()}
	case lockoutVersion:
		spec.Behaviour = map[string]fleettest.Behaviour{"activate": {Shell: "systemctl stop ssh.socket ssh"}}
	}
	for _, h := range d.fleet.Hosts {
		spec.Name = h.Name
		c, err := fleettest.NewClosure(filepath.Join(d.dir, "systems", h.Name), spec)
		if err != nil {
			return err
		}
		d.confs[h.Name] = "." + strings.TrimPrefix(c.File, d.dir)
	}
	return nil
}

// setup writes tf-hosts.json, as a person would.
func (d *demo) setup(address string) error {
	nodes := map[string]any{}
	for _, h := range d.fleet.Hosts {
		nodes[h.Name] = map[string]any{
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
	return os.WriteFile(path, append(b, '\n'), 0o600)
}

const tfhostsJSON = "tf-hosts.json"

// show runs a command on this terminal.
func (d *demo) show(cmd *exec.Cmd, s scene) error {
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stdout
	if strings.HasPrefix(s.command, "apply") { // its outputs are JSON
		cmd.Stdout = d.log
	}
	return cmd.Run()
}

// showAndRecord runs a command on a terminal with 80 columns, and saves what it prints.
func (d *demo) showAndRecord(cmd *exec.Cmd, s scene) error {
	cmd.Env = append(cmd.Env, "TERM=xterm", "NO_COLOR=", "CI=")
	terminal, err := pty.StartWithSize(cmd, &pty.Winsize{Rows: 40, Cols: 80})
	if err != nil {
		return err
	}
	defer terminal.Close()
	shown := bytes.NewBufferString("$ tf-hosts " + s.command + "\r\n")
	_, _ = io.Copy(io.MultiWriter(os.Stdout, shown), terminal)               // ends with EIO when the program does
	text := strings.ReplaceAll(shown.String(), " -i "+d.fleet.KeyFile(), "") // a picture has no path of this machine
	return cmp.Or(os.WriteFile(filepath.Join(d.record, s.name+".txt"), []byte(text), 0o644), cmd.Wait())
}

// expect asks the service on each host for its version.
func (d *demo) expect(ctx context.Context, want map[string]int) error {
	got := map[string]int{}
	for _, h := range d.fleet.Hosts {
		system, err := h.System(ctx)
		if err != nil {
			return err
		}
		if system.Running != system.Profile {
			return fmt.Errorf("host %q runs %s, but its profile is %s", h.Name, system.Running, system.Profile)
		}
		got[system.Demo]++
	}
	if !maps.Equal(got, want) {
		return fmt.Errorf("the hosts run %v instead of %v", got, want)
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

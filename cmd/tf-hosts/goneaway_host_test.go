package main

import (
	"bufio"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/cli/terminal"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// An apply can restart the node that serves the state. The connection through it must come back.
func TestForwardSurvivesItsConnection(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	h := fleet.Hosts[0]
	dir := t.TempDir()
	p := newProgram()
	p.log = terminal.NewPrinter(io.Discard)
	defer p.log.Close()
	conns := p.newConnections(&tfhosts.Setup{Dir: dir}, dir, tfhosts.Origin{})
	defer conns.close()
	ctx := context.Background()
	f, err := conns.driver.Forward(ctx, nodes.Node{Name: "prod.state"}.With(tfhosts.Node{
		Host: h.Addr(), Username: "root", KeyFile: fleet.KeyFile(), HostKey: h.HostKey(), SSHOpts: "[]",
	}))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	greets := func() error {
		conn, err := f.Dial(ctx, "tcp", "localhost:22")
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = bufio.NewReader(conn).ReadString('\n')
		return err
	}
	if err := greets(); err != nil {
		t.Fatal(err)
	}
	if _, err := h.Shell(ctx, "pkill -KILL -f '^sshd(-session)?: root'"); err != nil {
		t.Fatal(err)
	}
	eventually(t, time.Minute, "the way to be there again", func() bool { return greets() == nil })
}

// The reader of stderr goes away during the deploy, as "| head" does, and the switch fails if it
// cannot print. The deploy is finished and recorded.
func TestSlowStdoutClosesDuringTheSwitch(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	r := newRig(t, fleet)
	r.onHost("prod.app1", fleet.Hosts[0])
	one := r.system("prod.app1", fleettest.ClosureSpec{Version: "1", Behaviour: map[string]fleettest.Behaviour{
		"activate": {Shell: "trap '' PIPE; for i in $(seq 40); do echo line $i && echo line $i >&2 || exit 101; sleep 0.05; done"},
	}})
	cmd, stdout, _ := r.command("apply", "--verbose")
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = write
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	_ = write.Close() // the program has it
	if _, err := bufio.NewReader(read).ReadString('\n'); err != nil {
		t.Error(err)
	}
	_ = read.Close() // that is the test
	if err := cmd.Wait(); err != nil {
		t.Errorf("apply without a reader: %v", err)
	}
	if !strings.Contains(stdout.String(), "prod.app1") {
		t.Errorf("outputs: %q", stdout)
	}
	r.wantVerdicts(deployed("prod.app1"))
	r.wantRuns(fleet.Hosts[0], one, "1")
	if _, err := os.Stat(filepath.Join(workdir.Path(filepath.Join(r.dir, "work"), r.address), "salvage")); err == nil {
		t.Error("a state waits to be stored")
	}
}

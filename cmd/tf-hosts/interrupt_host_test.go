package main

import (
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// Ctrl-C while two nodes activate: both activations are finished and recorded, and the lock is
// released.
func TestSlowInterruptedDeploy(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(2)})
	r := newRig(t, fleet)
	slow := map[string]fleettest.Behaviour{"activate": {SleepSeconds: 4}}
	r.onHost("prod.app1", fleet.Hosts[0])
	r.onHost("prod.app2", fleet.Hosts[1])
	one := r.system("prod.app1", fleettest.ClosureSpec{Version: "1", Behaviour: slow})
	two := r.system("prod.app2", fleettest.ClosureSpec{Version: "1", Behaviour: slow})

	version := "1"
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP} {
		t.Run(sig.String(), func(t *testing.T) {
			cmd, stderr := r.start("apply", "--verbose", "--batch-size=100%")
			eventually(t, time.Minute, "both activations", func() bool {
				return strings.Contains(stderr.String(), "prod.app1: activate.wait") && strings.Contains(stderr.String(), "prod.app2: activate.wait")
			})
			for range 2 { // the second one changes nothing
				if err := cmd.Process.Signal(sig); err != nil {
					t.Fatal(err)
				}
				eventually(t, time.Minute, "the program to answer the signal", func() bool {
					return strings.Contains(stderr.String(), "tf-hosts: "+sig.String()+": ")
				})
			}
			wantExit(t, tfhosts.ExitInterrupted, cmd, stderr)
			r.wantVerdicts(map[string]tfhosts.Status{"prod.app1": tfhosts.Deployed, "prod.app2": tfhosts.Deployed})
			r.wantRuns(fleet.Hosts[0], one, version)
			r.wantRuns(fleet.Hosts[1], two, version)

			// The lock is free, and the tainted nodes are planned again.
			r.want(2, "plan", "-detailed-exitcode", "-lock-timeout=0s")
			r.want(0, "apply", "-lock-timeout=0s")
			r.wantVerdicts(map[string]tfhosts.Status{"prod.app1": tfhosts.Unchanged, "prod.app2": tfhosts.Unchanged})
			r.want(0, "plan", "-detailed-exitcode")

			version = "after-" + sigName(sig)
			one = r.system("prod.app1", fleettest.ClosureSpec{Version: version, Behaviour: slow})
			two = r.system("prod.app2", fleettest.ClosureSpec{Version: version, Behaviour: slow})
		})
	}
}

// A deploy that has not begun to activate is dropped, and its host does not change.
func TestSlowInterruptBeforeTheActivation(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	h := fleet.Hosts[0]
	r := newRig(t, fleet)
	r.onHost("prod.app1", h)
	c := r.system("prod.app1", fleettest.ClosureSpec{Version: "1", PayloadPaths: 1, PayloadBytes: 64 << 20})
	if err := c.Build(t.Context()); err != nil {
		t.Fatal(err)
	}
	before, err := h.System(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := h.SetRate(t.Context(), 20_000_000); err != nil { // the copy takes half a minute
		t.Fatal(err)
	}
	cmd, stderr := r.start("apply", "--verbose")
	interruptAfter(t, cmd, stderr.String, "prod.app1: copy", syscall.SIGINT)
	wantExit(t, tfhosts.ExitInterrupted, cmd, stderr)
	r.wantVerdicts(map[string]tfhosts.Status{"prod.app1": tfhosts.NotStarted})
	after, err := h.System(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if before != after {
		t.Errorf("the host changed: %+v, was %+v", after, before)
	}
	if err := h.SetRate(t.Context(), 1_000_000_000); err != nil {
		t.Fatal(err)
	}
	r.want(0, "apply")
	r.wantRuns(h, c, "1")
}

func sigName(sig syscall.Signal) string {
	return map[syscall.Signal]string{syscall.SIGINT: "int", syscall.SIGTERM: "term", syscall.SIGHUP: "hup"}[sig]
}

// circuitHere returns the circuit "web" with one host, which is a port of this machine.
func circuitHere(port int, blocks string) string {
	return fmt.Sprintf("circuit \"web\" {\n  hosts = { a = { address = \"127.0.0.1\", port = %d, user = \"root\" } }\n  %s\n}\n", port, blocks)
}

// When a plan is interrupted, OpenTofu stores the state if it differs from the one that it read. It
// does if the state has check results, because OpenTofu does not keep their order.
func TestSlowInterruptedPlanStoresNoState(t *testing.T) {
	t.Parallel()
	tofutest.Engine(t)
	mute, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer mute.Close()
	port := mute.Addr().(*net.TCPAddr).Port
	r := newRig(t, nil)
	r.more = map[string]any{"circuits": []string{"web.circuit.hcl"}}
	r.writeFile("web.circuit.hcl", circuitHere(port, `step "one" {
    file {
      path = "/etc/x"
    }
  }`))
	var checks []string
	for i := range 9 {
		checks = append(checks, fmt.Sprintf(`{"object_addr": "conn3x_file.web__one[\"%d\"]", "status": "pass"}`, i))
	}
	r.writeFile("steps.tfstate", fmt.Sprintf(`{"version": 4, "terraform_version": "1.12.0", "serial": 1, "lineage": "x", "outputs": {},
  "resources": [{"mode": "managed", "type": "conn3x_file", "name": "web__one", "provider": "provider[\"registry.opentofu.org/fediversity/conn3x\"]",
    "instances": [{"index_key": "a", "schema_version": 0, "attributes": {"path": "/etc/x", "ssh": {"host": "127.0.0.1", "port": %d}}}]}],
  "check_results": [{"object_kind": "resource", "config_addr": "conn3x_file.web__one", "status": "pass", "objects": [%s]}]}`, port, strings.Join(checks, ", ")))
	r.want(0, "state-push", "steps.tfstate")
	cmd, stderr := r.start("plan", "--verbose", "--", "-target=conn3x_file.web__one") // connects during the refresh, and not in advance
	conn, err := mute.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := cmd.Process.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	wantExit(t, tfhosts.ExitInterrupted, cmd, stderr)
	if strings.Contains(stderr.String(), "saving current state") {
		t.Errorf("tofu could not save a state, and had none to save:\n%s", stderr)
	}
}

// Ctrl-C ends the download of a circuit's module.
func TestInterruptedModuleDownload(t *testing.T) {
	t.Parallel()
	tofutest.Engine(t)
	for _, verb := range []string{"circuit validate", "plan"} {
		t.Run(verb, func(t *testing.T) {
			t.Parallel()
			mute, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
			if err != nil {
				t.Fatal(err)
			}
			defer mute.Close()
			if err := mute.SetDeadline(time.Now().Add(2 * time.Minute)); err != nil {
				t.Fatal(err)
			}
			r := newRig(t, nil)
			r.more = map[string]any{"circuits": []string{"web.circuit.hcl"}}
			r.writeFile("web.circuit.hcl", fmt.Sprintf(`module "web" {
  source = "http://%s/web.tar.gz"
  hosts  = { a = "192.0.2.1" }
}
`, mute.Addr()))
			cmd, stderr := r.start(strings.Fields(verb)...)
			download, err := mute.Accept()
			if err != nil {
				t.Fatalf("%v\n%s", err, stderr)
			}
			defer download.Close()
			if err := cmd.Process.Signal(syscall.SIGINT); err != nil {
				t.Fatal(err)
			}
			wantExit(t, tfhosts.ExitInterrupted, cmd, stderr)
			if _, err := io.Copy(io.Discard, download); err != nil { // ends when OpenTofu has ended
				t.Error(err)
			}
		})
	}
}

// A host that is down gets one line, and Ctrl-C ends the attempts to connect to it, which otherwise take minutes.
func TestSlowInterruptWhileAHostIsDown(t *testing.T) {
	t.Parallel()
	tofutest.Engine(t)
	r := newRig(t, nil)
	r.more = map[string]any{"circuits": []string{"web.circuit.hcl"}}
	r.writeFile("web.circuit.hcl", circuitHere(fleettest.FreePort(t), `ssh {
    timeout = "90m" // only the interrupt ends the test
  }
  step "one" {
    file {
      path    = "/etc/x"
      content = "x"
    }
  }
  step "two" {
    service {
      name  = "x"
      state = "started"
    }
  }`))
	cmd, stderr := r.start("apply", "--verbose")
	const retrying = " does not answer (connection refused); retrying for up to 90 minutes. To go on without it, press Ctrl-C and add --skip-unreachable."
	interruptAfter(t, cmd, stderr.String, retrying, syscall.SIGINT)
	wantExit(t, tfhosts.ExitInterrupted, cmd, stderr)
	if n := strings.Count(stderr.String(), "does not answer"); n != 1 {
		t.Errorf("%d lines about the host, want 1:\n%s", n, stderr)
	}
}

package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// TestScenario runs the scenarios of spec 004 on real hosts.
func TestScenario(t *testing.T) {
	t.Parallel()
	st := buildStage(t)
	for _, row := range []struct {
		name string
		run  func(*testing.T, stage)
	}{
		{"deployment-tf-hosts", deploymentTFHosts},
		{"deployment-tf-hosts-bootstrap", deploymentTFHostsBootstrap},
		{"integrations-plan-does-not-apply", integrationsPlanDoesNotApply},
		{"integrations-destroy-detaches-state", integrationsDestroyDetachesState},
		{"integrations-reclaim-own-lock", integrationsReclaimOwnLock},
		{"integrations-steady-refuses-lost-state", integrationsSteadyRefusesLostState},
		{"apps-tf", appsTF},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			row.run(t, st)
		})
	}
}

// deploymentTFHosts: the state server runs on the deployer. The systems of two hosts serve TLS, each with
// its own certificate.
func deploymentTFHosts(t *testing.T, st stage) {
	const port = 8443
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(2)})
	r := newRig(t, fleet)
	closures := map[string]*fleettest.Closure{}
	certs := map[string]string{}
	for i, h := range fleet.Hosts {
		name := fmt.Sprintf("prod.app%d", i+1)
		st.install(t, h)
		withUsers(t, h)
		r.onHost(name, h)
		cert, key := certificate(t, h.Addr())
		certs[name] = cert
		closures[name] = r.system(name, fleettest.ClosureSpec{
			Version: "1",
			Files:   map[string]string{"etc/tls/cert.pem": cert, "etc/tls/key.pem": key},
			Units: map[string]string{"ssl.service": serveUnit("", fmt.Sprintf(
				"--dir %s --listen 0.0.0.0:%d --tls-cert @toplevel@/etc/tls/cert.pem --tls-key @toplevel@/etc/tls/key.pem", statesDir, port))},
		})
	}
	r.want(0, "apply")
	r.wantVerdicts(deployed("prod.app1", "prod.app2"))

	state := r.backendState()
	r.wantNodes(state, "prod.app1", "prod.app2")
	if state.Get("lineage").Str == "" || state.Get("serial").Int() == 0 {
		t.Errorf("state at the backend: lineage %q, serial %d", state.Get("lineage"), state.Get("serial").Int())
	}
	for i, h := range fleet.Hosts {
		name := fmt.Sprintf("prod.app%d", i+1)
		r.wantRuns(h, closures[name], "1")
		carried, err := h.ReadFile(t.Context(), closures[name].Out+"/etc/tls/cert.pem")
		if err != nil || carried != certs[name] {
			t.Errorf("the system of %q does not carry its certificate: %v", name, err)
		}
		handshake(t, net.JoinHostPort(h.Addr(), fmt.Sprint(port)), []byte(carried))
	}
	r.want(0, "plan", "--", "-detailed-exitcode")
}

// handshake requires that the server at addr has exactly this certificate.
func handshake(t *testing.T, addr string, cert []byte) {
	t.Helper()
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(cert) {
		t.Fatalf("no certificate in %q", cert)
	}
	var conn *tls.Conn
	eventually(t, time.Minute, "TLS at "+addr, func() bool {
		c, err := tls.DialWithDialer(&net.Dialer{Timeout: 5 * time.Second}, "tcp", addr, &tls.Config{RootCAs: roots})
		if err != nil && !strings.Contains(err.Error(), "refused") {
			t.Fatalf("TLS handshake with %s: %v", addr, err)
		}
		conn = c
		return err == nil
	})
	if err := conn.Close(); err != nil {
		t.Error(err)
	}
}

// deploymentTFHostsBootstrap: one host becomes the backend and one an application server. The deployer
// has no backend.
func deploymentTFHostsBootstrap(t *testing.T, st stage) {
	t.Run("pinned address", func(t *testing.T) { bootstrapTwoHosts(t, st, func(*selfRig) {}) })
	t.Run("address derived from self_backend", func(t *testing.T) {
		bootstrapTwoHosts(t, st, func(s *selfRig) {
			s.address = fmt.Sprintf("http://localhost:%d%s", fleettest.FreePort(t), statePath)
			s.pin(false)
		})
	})
}

func TestSlowBootstrapOfAServerThatListensOnTheNetwork(t *testing.T) {
	t.Parallel()
	bootstrapTwoHosts(t, buildStage(t), func(s *selfRig) { s.listen = fmt.Sprintf("0.0.0.0:%d", statePort) })
}

func bootstrapTwoHosts(t *testing.T, st stage, prepare func(*selfRig)) {
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(2)})
	s := newSelfRig(t, st, fleet, fleet.Hosts)
	prepare(s)
	s.version("1")
	s.want(tfhosts.ExitUnreachable, "apply") // without BOOTSTRAP=1

	res := s.with("BOOTSTRAP=1").want(0, "apply")
	wantInOrder(t, res.stderr, "tf-hosts: [cycle 1/2]", "tf-hosts: [wait]", "tf-hosts: [migrate]", "tf-hosts: [cycle 2/2]", "tf-hosts: [verdict]")
	s.wantVerdicts(deployed(stateNode, "prod.app1"))
	if s.has("terraform.tfstate") || !s.has("terraform.tfstate.migrated") {
		t.Error("the local state did not become the marker")
	}
	state, cycleOne := s.served(), s.stateFile("terraform.tfstate.migrated")
	s.wantNodes(cycleOne, stateNode)
	s.wantNodes(state, stateNode, "prod.app1")
	if got, want := state.Get("lineage").Str, cycleOne.Get("lineage").Str; got != want || got == "" {
		t.Errorf("lineage on the backend = %q, that of cycle 1 = %q", got, want)
	}
	s.wantNoGap()

	node, app := s.sshCount(s.state), s.sshCount(s.apps[0])
	if app.Connections != 2 {
		t.Errorf("connections to the app's host = %d, want one to plan and deploy, and one to confirm", app.Connections)
	}
	s.want(0, "apply")
	s.wantVerdicts(map[string]tfhosts.Status{})
	s.want(0, "plan", "--", "-detailed-exitcode")
	wantNode := node // the server is reached through SSH
	wantNode.Connections, wantNode.Accepted = node.Connections+4, node.Accepted+4
	app.Connections, app.Accepted = app.Connections+2, app.Accepted+2 // each run asks both hosts
	if got := s.sshCount(s.state); got != wantNode {
		t.Errorf("SSH to the backend's host after two steady runs: %+v, want %+v", got, wantNode)
	}
	if got := s.sshCount(s.apps[0]); got != app {
		t.Errorf("SSH to the app's host after two steady runs: %+v, want %+v", got, app)
	}
}

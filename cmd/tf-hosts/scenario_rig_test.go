package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const (
	statesDir   = "/var/lib/tf-hosts-states"
	usersFile   = "/etc/tf-hosts-users.json"
	backendUnit = "tf-hosts-backend.service"
	stateNode   = "prod.state"
	statePort   = 8080
	statePath   = "/state/test/fleet"
)

// stage has the program that runs on the hosts.
type stage struct{ binary string }

// hostProgram is the program for the hosts, which may have a different C library. It is built once,
// and TestMain removes it.
var hostProgram struct {
	once sync.Once
	dir  string
	err  error
}

func buildStage(t *testing.T) stage {
	t.Helper()
	fleettest.Require(t)
	p := &hostProgram
	p.once.Do(func() {
		if p.dir, p.err = os.MkdirTemp("", "tf-hosts"); p.err != nil {
			return
		}
		cmd := exec.Command("go", "build", "-trimpath", "-ldflags", "-s -w", "-o", p.dir, ".")
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		if text, err := cmd.CombinedOutput(); err != nil {
			p.err = fmt.Errorf("building the program: %w\n%s", err, text)
		}
	})
	if p.err != nil {
		t.Fatal(p.err)
	}
	return stage{filepath.Join(p.dir, "tf-hosts")}
}

// install writes the program to a host. In a system, each run would have to hash its 30 MB, and each deploy to copy them.
func (st stage) install(t testing.TB, h *fleettest.Host) {
	t.Helper()
	binary, err := os.ReadFile(st.binary)
	if err == nil {
		err = h.WriteFile(t.Context(), "/usr/local/bin/tf-hosts", string(binary), 0o755)
	}
	if err != nil {
		t.Error(err)
	}
}

// serveUnit returns a unit that runs "tf-hosts backend serve". The unit names its system, so each new system restarts it.
func serveUnit(before, args string) string {
	return "[Service]\nType=exec\nStateDirectory=tf-hosts-states\nStateDirectoryMode=0700\nRestart=on-failure\nEnvironment=SYSTEM=@toplevel@\n" +
		"ExecStart=/bin/sh -c '" + before + "exec /usr/local/bin/tf-hosts backend serve --init --users " + usersFile + " " + args + "'\n"
}

// withUsers writes the credentials of the state server to a host. As on a real NixOS host, they are
// not part of the system.
func withUsers(t *testing.T, h *fleettest.Host) {
	t.Helper()
	b, err := json.Marshal([]map[string]string{{"name": testUser, "password": testPassword}})
	if err != nil {
		t.Fatal(err)
	}
	if err := h.WriteFile(t.Context(), usersFile, string(b), 0o600); err != nil {
		t.Fatal(err)
	}
}

// selfRig is a fleet whose node prod.state serves the state of the graph.
type selfRig struct {
	*rig
	state *fleettest.Host
	apps  []*fleettest.Host
	// listen is where the server of the node listens, before is the time in seconds for which it
	// stays down after a start, and switching is what its switch does in addition.
	listen    string
	before    int
	switching map[string]fleettest.Behaviour
	// preSwitch is the pre-switch check of the systems.
	preSwitch string
}

// newSelfRig uses the first host for the backend. The others are prod.app1 and so on.
func newSelfRig(t *testing.T, st stage, fleet *fleettest.Fleet, hosts []*fleettest.Host) *selfRig {
	t.Helper()
	s := &selfRig{rig: newRig(t, fleet), state: hosts[0], apps: hosts[1:], listen: fmt.Sprintf("127.0.0.1:%d", statePort)}
	st.install(t, s.state)
	withUsers(t, s.state)
	s.onHost(stateNode, s.state)
	for i, h := range s.apps {
		s.onHost(fmt.Sprintf("prod.app%d", i+1), h)
	}
	s.address = fmt.Sprintf("http://%s:%d%s", s.state.Addr(), statePort, statePath)
	s.pin(true)
	return s
}

func (s *selfRig) pin(pinned bool) {
	s.more = map[string]any{
		"self_backend": map[string]any{"node": stateNode, "port": statePort, "path": statePath},
		"http_backend": map[string]any{
			"address": s.address, "pinned": pinned, "username": testUser, "password_file": "password",
			"retry_max": 0,
		}, // a refused connection stays refused, so a second try would not help
	}
}

// version changes the systems of all nodes to the given version.
func (s *selfRig) version(version string) {
	s.t.Helper()
	s.stateVersion(version)
	for i := range s.apps {
		s.system(fmt.Sprintf("prod.app%d", i+1), fleettest.ClosureSpec{Version: version})
	}
}

func (s *selfRig) stateVersion(version string) {
	s.t.Helper()
	before := ""
	if s.before > 0 {
		before = fmt.Sprintf("sleep %d; ", s.before)
	}
	s.system(stateNode, fleettest.ClosureSpec{
		Version: version, PreSwitch: s.preSwitch, Behaviour: s.switching,
		Units: map[string]string{backendUnit: serveUnit(before, "--dir "+statesDir+" --listen "+s.listen)},
	})
}

// served returns the current state from the disk of the backend, without using its server.
func (s *selfRig) served() gjson.Result {
	s.t.Helper()
	text, err := s.state.Shell(s.t.Context(), `cd `+statesDir+`/test/fleet; cat "versions/$(sed 's/.*"file":"\([^"]*\)".*/\1/' head)"`)
	if err != nil {
		s.t.Fatal(err)
	}
	return gjson.Parse(text)
}

// serials returns the serials of the versions that the backend received, in order.
func (s *selfRig) serials() []int {
	s.t.Helper()
	text, err := s.state.Exec(s.t.Context(), "ls", statesDir+"/test/fleet/versions")
	if err != nil {
		s.t.Fatal(err)
	}
	var all []int
	for _, name := range strings.Fields(text) {
		n, err := strconv.Atoi(strings.TrimLeft(strings.SplitN(name, "-", 2)[0], "0"))
		if err != nil {
			s.t.Fatal(err)
		}
		all = append(all, n)
	}
	slices.Sort(all)
	return all
}

// wantNoGap requires that the serials are consecutive.
func (s *selfRig) wantNoGap() {
	s.t.Helper()
	all := s.serials()
	for i := 1; i < len(all); i++ {
		if all[i] != all[i-1]+1 {
			s.t.Errorf("serials on the backend = %v, want no gap and none twice", all)
			return
		}
	}
}

// with returns the rig with more variables in its environment.
func (r *rig) with(environ ...string) *rig {
	c := *r
	c.environ = append(slices.Clone(r.environ), environ...)
	return &c
}

// elsewhere returns the rig of a second machine, which has the same setup and an empty working
// directory.
func (r *rig) elsewhere(name string) *rig {
	return r.with("BOOTSTRAP_STATE_DIR=" + filepath.Join(r.dir, name))
}

// folder returns the working directory of the rig, which its environment may have changed.
func (r *rig) folder() string {
	r.t.Helper()
	dir := ""
	for _, kv := range r.environ {
		if v, ok := strings.CutPrefix(kv, "BOOTSTRAP_STATE_DIR="); ok {
			dir = v
		}
	}
	return workdir.Path(dir, r.address)
}

func (r *rig) has(name string) bool {
	_, err := os.Stat(filepath.Join(r.folder(), name))
	return err == nil
}

// stateFile returns a state in the working directory.
func (r *rig) stateFile(name string) gjson.Result {
	r.t.Helper()
	b, err := os.ReadFile(filepath.Join(r.folder(), name))
	if err != nil {
		r.t.Fatal(err)
	}
	return gjson.ParseBytes(b)
}

// start starts the program. Its stderr can be read while it is running.
func (r *rig) start(args ...string) (*exec.Cmd, *watched) {
	r.t.Helper()
	cmd, _, _ := r.command(args...)
	stderr := &watched{}
	cmd.Stderr = stderr
	if err := cmd.Start(); err != nil {
		r.t.Fatal(err)
	}
	return cmd, stderr
}

// wantExit waits until a program ends, and requires its exit code.
func wantExit(t testing.TB, code int, cmd *exec.Cmd, stderr *watched) {
	t.Helper()
	err := cmd.Wait()
	if got := cmd.ProcessState.ExitCode(); got != code {
		t.Fatalf("%q: exit %d (%v), want %d\n%s", cmd.Args, got, err, code, stderr)
	}
}

// client returns a client of the backend for requests that an operator could send with curl.
func (r *rig) client() *client.Client {
	r.t.Helper()
	c, err := client.New(client.Config{Address: r.address, Username: testUser, Password: testPassword})
	if err != nil {
		r.t.Fatal(err)
	}
	return c
}

// backendState returns the state on the backend, or an empty result if there is none.
func (r *rig) backendState() gjson.Result {
	r.t.Helper()
	c := r.client()
	defer c.Close()
	body, err := c.Get(r.t.Context())
	if err != nil && !errors.Is(err, api.ErrNotFound) {
		r.t.Fatal(err)
	}
	return gjson.ParseBytes(body)
}

// stateNodes returns the sorted nodes of a state, and marks the tainted ones.
func stateNodes(state gjson.Result) []string {
	var names []string
	for _, i := range state.Get(`resources.#(name=="nixos").instances`).Array() {
		name := i.Get("index_key").Str
		if i.Get("status").Str == "tainted" {
			name += " (tainted)"
		}
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

func (r *rig) wantNodes(state gjson.Result, want ...string) {
	r.t.Helper()
	slices.Sort(want)
	if got := stateNodes(state); !slices.Equal(got, want) {
		r.t.Errorf("nodes in the state = %q, want %q", got, want)
	}
}

// wantInOrder requires that texts appear one after the other.
func wantInOrder(t *testing.T, text string, want ...string) {
	t.Helper()
	rest := text
	for _, w := range want {
		_, after, ok := strings.Cut(rest, w)
		if !ok {
			t.Fatalf("no %q at its place among %q in:\n%s", w, want, text)
		}
		rest = after
	}
}

// certificate returns a certificate for an address and its key, both as PEM.
func certificate(t *testing.T, addr string) (cert, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: addr},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IPAddresses: []net.IP{net.ParseIP(addr)}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
	}
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	text := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	return text("CERTIFICATE", certDER), text("PRIVATE KEY", keyDER)
}

// tofusIn returns the OpenTofu processes whose output goes to a file below dir.
func tofusIn(dir string) []int {
	var pids []int
	procs, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		return nil
	}
	for _, p := range procs {
		log, err := os.Readlink(filepath.Join(p, "fd", "1"))
		exe, eerr := os.Readlink(filepath.Join(p, "exe"))
		if err != nil || eerr != nil || !strings.HasPrefix(log, dir) || !strings.HasPrefix(filepath.Base(exe), "tofu") {
			continue
		}
		if pid, err := strconv.Atoi(filepath.Base(p)); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

func deployed(names ...string) map[string]tfhosts.Status {
	all := map[string]tfhosts.Status{}
	for _, n := range names {
		all[n] = tfhosts.Deployed
	}
	return all
}

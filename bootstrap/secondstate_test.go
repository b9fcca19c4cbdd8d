package bootstrap

import (
	"context"
	"errors"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const noSuchHost = "no-such-host.invalid"

// at returns the address of the backend with another host.
func (r *rig) at(host string) string {
	r.tb.Helper()
	u, err := url.Parse(r.setup.Backend.Address)
	if err != nil {
		r.tb.Fatal(err)
	}
	u.Host = net.JoinHostPort(host, u.Port())
	return u.String()
}

// addr returns host and port of the state server.
func (r *rig) addr() string { return strings.TrimPrefix(r.host.URL(), "http://") }

// dials returns a function that connects to a node on which the state server listens at an address,
// or on which none listens if it is "". With err, the function fails.
func dials(to string, err error) func() (state.Forward, error) {
	return func() (state.Forward, error) {
		return state.Forward{Close: func() error { return nil }, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			if to == "" {
				return nil, errors.New("connection refused")
			}
			return (&net.Dialer{}).DialContext(ctx, network, to)
		}}, err
	}
}

// bootstrapThrough runs BOOTSTRAP=1 apply with the given connections to nodes. asked are the nodes
// that it connected to.
func (r *rig) bootstrapThrough(wait time.Duration, nodes map[string]func() (state.Forward, error)) (out outcome, asked []string) {
	r.tb.Helper()
	r.boot = true
	defer func() { r.boot, r.configure = false, nil }()
	r.configure = func(c *Config) {
		c.SelfBackend, c.Wait = true, wait
		c.Driver.(*modelHosts).forward = func(name string) (state.Forward, error) {
			r.mu.Lock()
			defer r.mu.Unlock()
			if !slices.Contains(asked, name) {
				asked = append(asked, name)
			}
			return nodes[name]()
		}
	}
	out = r.run("apply")
	slices.Sort(asked)
	return out, asked
}

// If BOOTSTRAP_SELF_BACKEND=1 is all that is known, and nobody answers at the address, a bootstrap
// starts only if no node serves a state.
func TestSlowBootstrapWithoutANamedNodeAsksEach(t *testing.T) {
	s := newSelfRig(t, 1)
	s.bootstrap(0)
	direct := s.setup.Backend.Address
	s.setup.Self, s.setup.Backend.AllowPlainHTTP = nil, true
	nobody := dials("", nil)
	unknown := dials("", errors.New("no answer from the node"))
	serves := dials(s.addr(), nil)
	both := []string{"prod.app0", "prod.state"}
	for _, row := range []struct {
		name    string
		address string
		nodes   map[string]func() (state.Forward, error)
		want    string
		asked   []string
	}{
		{"a node serves it", s.at(noSuchHost), map[string]func() (state.Forward, error){"prod.state": serves, "prod.app0": nobody}, `"prod.state"`, both},
		{"a node cannot be asked", s.at(noSuchHost), map[string]func() (state.Forward, error){"prod.state": nobody, "prod.app0": unknown}, `"prod.app0"`, both},
		{
			"the address names the node", s.at("state.test"),
			map[string]func() (state.Forward, error){"prod.state": serves, "prod.app0": unknown},
			`"prod.state"`,
			[]string{"prod.state"},
		},
	} {
		s.setup.Backend.Address, s.work = row.address, strings.ReplaceAll(row.name, " ", "-")
		out, asked := s.bootstrapThrough(time.Second, row.nodes)
		if out.code != tfhosts.ExitUnreachable || len(out.deployed) != 0 || slices.Contains(phases(out), "cycle 1/2") || !strings.Contains(out.err.Error(), row.want) {
			t.Errorf("%s: code %d, deployed %q, %v; want 5, nothing, and %q", row.name, out.code, out.deployed, out.err, row.want)
		}
		if hint := hintOf(out.err); !strings.Contains(hint, "self_backend") {
			t.Errorf("%s: the hint %q does not explain how to name the node", row.name, hint)
		}
		if diff := cmp.Diff(row.asked, asked); diff != "" {
			t.Errorf("%s: nodes asked (-want +got):\n%s", row.name, diff)
		}
	}

	// In a new fleet no node serves anything.
	s.host.Stop()
	if err := os.RemoveAll(s.statesDir()); err != nil {
		t.Fatal(err)
	}
	s.setup.Backend.Address, s.work = direct, "new"
	out, asked := s.bootstrapThrough(20*time.Second, map[string]func() (state.Forward, error){"prod.state": nobody, "prod.app0": nobody})
	if out.code != 0 || len(out.deployed) != 2 || !cmp.Equal(asked, both) {
		t.Errorf("a new fleet: code %d (%v), deployed %q, asked %q\n%s", out.code, out.err, out.deployed, asked, out.stderr)
	}
}

// The machine that deployed the fleet can no longer resolve the name of the backend. It must not
// start a second state.
func TestSlowUnresolvedBackendNameStartsNoSecondState(t *testing.T) {
	s := newSelfRig(t, 1)
	s.bootstrap(0)
	lineage := s.onBackend().Get("lineage").Str
	// Create the working directory as it would be if the name had resolved.
	old, had := s.setup.Backend.Address, s.workDir()
	s.setup.Backend.Address = s.at(noSuchHost)
	if err := os.Rename(had, s.workDir()); err != nil {
		t.Fatal(err)
	}
	path := s.workDir() + "/ledger.json"
	ledger, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(strings.ReplaceAll(string(ledger), old, s.setup.Backend.Address)), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, nodes := range map[string]map[string]func() (state.Forward, error){
		"nobody listens on the node": {"prod.state": dials("", nil)},
		"the node does not answer":   {"prod.state": dials("", errors.New("no answer from the node"))},
	} {
		out, _ := s.bootstrapThrough(time.Second, nodes)
		if out.code != tfhosts.ExitUnreachable || len(out.deployed) != 0 || slices.Contains(phases(out), "cycle 1/2") || s.has("terraform.tfstate") {
			t.Errorf("%s: code %d (%v), deployed %q, phases %q; want 5 and nothing done", name, out.code, out.err, out.deployed, phases(out))
		}
	}
	// Through the node, tf-hosts finds the same state.
	out, _ := s.bootstrapThrough(time.Second, map[string]func() (state.Forward, error){"prod.state": dials(s.addr(), nil)})
	if out.code != 0 || len(out.deployed) != 0 || slices.Contains(phases(out), "cycle 1/2") {
		t.Errorf("through the node: code %d (%v), deployed %q", out.code, out.err, out.deployed)
	}
	if got := s.onBackend().Get("lineage").Str; got != lineage {
		t.Errorf("lineage = %q, want %q", got, lineage)
	}
}

package provider

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// deployer is a directory with a configuration and a bare tofu that uses the provider of this
// process.
type deployer struct {
	t      testing.TB
	dir    string
	bin    string
	hosts  *Runtime
	server *Server
	env    []string
	fleet  *fleettest.Fleet
}

func newDeployer(t testing.TB, fleet *fleettest.Fleet, cfg RuntimeConfig) *deployer {
	t.Helper()
	d := &deployer{t: t, dir: t.TempDir(), bin: tofutest.Engine(t).Path, fleet: fleet}
	if cfg.Home == "" {
		cfg.Home = filepath.Join(d.dir, "home")
	}
	if cfg.Getenv == nil {
		cfg.Getenv = func(string) string { return "" }
	}
	var known strings.Builder // steps refuse unknown hosts
	for _, h := range d.hostsOf() {
		fmt.Fprintf(&known, "%s,[%s]:2222 %s\n", h.Addr(), h.Addr(), h.HostKey())
	}
	if err := os.MkdirAll(filepath.Join(cfg.Home, ".ssh"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(cfg.Home, ".ssh", "known_hosts"), []byte(known.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	d.serve(cfg)
	return d
}

// serve serves the provider until the test ends.
func (d *deployer) serve(cfg RuntimeConfig) {
	d.t.Helper()
	d.hosts = NewRuntime(cfg)
	server, err := NewServer(d.hosts)
	if err != nil {
		d.t.Fatal(err)
	}
	d.server = server
	serving, err := server.Start(context.Background())
	if err != nil {
		d.t.Fatal(err)
	}
	d.env = []string{serving.Env}
	d.t.Cleanup(func() {
		serving.Stop()
		if err := server.Close(); err != nil {
			d.t.Error(err)
		}
	})
}

// renew serves the provider with new connections, like another process of tf-hosts.
func (d *deployer) renew() {
	d.t.Helper()
	d.serve(d.hosts.Conns.cfg)
}

// expectState passes the state to the provider, as tf-hosts does before a plan. Before the first apply, there is none.
func (d *deployer) expectState() {
	d.t.Helper()
	state, err := os.ReadFile(filepath.Join(d.dir, "terraform.tfstate"))
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	if err == nil {
		err = d.hosts.PrepareRefresh(state, true)
	}
	if err != nil {
		d.t.Fatal(err)
	}
}

// costs runs a tofu command like another process of tf-hosts. The command must log in once on each host, and take this
// number of round trips there.
func (d *deployer) costs(trips int, args ...string) {
	d.t.Helper()
	d.renew()
	d.expectState()
	before := d.accepted()
	d.must(0, args...)
	if got, want := d.hosts.Conns.Trips(), trips*len(d.fleet.Hosts); got != want {
		d.t.Errorf("%s took %d round trips, want %d", args[0], got, want)
	}
	d.loggedInOnce(before)
}

// loggedInOnce requires one login on each host since accepted returned these numbers.
func (d *deployer) loggedInOnce(before []int) {
	d.t.Helper()
	for i, n := range d.accepted() {
		if n-before[i] != 1 {
			d.t.Errorf("%d logins on %s, want one", n-before[i], d.fleet.Hosts[i].Name)
		}
	}
}

// accepted returns the number of logins on each host.
func (d *deployer) accepted() []int {
	d.t.Helper()
	all := make([]int, len(d.fleet.Hosts))
	for i, h := range d.fleet.Hosts {
		n, err := h.SSHCount(d.t.Context())
		if err != nil {
			d.t.Fatal(err)
		}
		all[i] = n.Accepted
	}
	return all
}

const header = `terraform {
  required_providers {
    conn3x = {
      source = "registry.opentofu.org/fediversity/conn3x"
    }
  }
}
`

// write writes main.tf. {ssh:NAME} becomes the settings of a login on a host of the fleet.
func (d *deployer) write(config string) {
	d.t.Helper()
	for _, h := range d.hostsOf() {
		config = strings.ReplaceAll(config, "{ssh:"+h.Name+"}", d.ssh(h))
		config = strings.ReplaceAll(config, "{addr:"+h.Name+"}", h.Addr())
	}
	if err := os.WriteFile(filepath.Join(d.dir, "main.tf"), []byte(header+config), 0o600); err != nil {
		d.t.Fatal(err)
	}
}

func (d *deployer) hostsOf() []*fleettest.Host {
	if d.fleet == nil {
		return nil
	}
	return d.fleet.Hosts
}

func (d *deployer) ssh(h *fleettest.Host) string {
	return fmt.Sprintf("ssh {\nhost = %q\nuser = \"deploy\"\nbecome = true\nprivate_key_file = %q\nhost_key = %q\n}", h.Addr(), d.fleet.KeyFile(), h.HostKey())
}

// logins configures the provider with a login on each host of the fleet, for steps that the
// configuration does not have any more.
func (d *deployer) logins() string {
	var all strings.Builder
	all.WriteString("provider \"conn3x\" {\nlogins = [")
	for _, h := range d.hostsOf() {
		fmt.Fprintf(&all, "{ host = %q, user = \"deploy\", become = true, private_key_file = %q, host_key = %q }, ", h.Addr(), d.fleet.KeyFile(), h.HostKey())
	}
	all.WriteString("]\n}\n")
	return all.String()
}

// result is the result of a tofu command.
type result struct {
	out  string // stdout and stderr
	code int
}

func (d *deployer) command(args ...string) *exec.Cmd {
	cmd := exec.Command(d.bin, args...)
	cmd.Dir = d.dir
	cmd.Env = append([]string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + filepath.Join(d.dir, "home"), "TF_INPUT=0", "TF_IN_AUTOMATION=1", "CHECKPOINT_DISABLE=1",
		"TF_CLI_CONFIG_FILE=" + os.DevNull, "GOGC=400", // as tf-hosts sets it
	}, d.env...)
	return cmd
}

func (d *deployer) tofu(args ...string) result {
	d.t.Helper()
	cmd := d.command(args...)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		d.t.Fatal(err)
	}
	return result{out: out.String(), code: cmd.ProcessState.ExitCode()}
}

// must runs tofu and requires an exit code.
func (d *deployer) must(code int, args ...string) string {
	d.t.Helper()
	all := append(args[:1:1], append([]string{"-no-color"}, args[1:]...)...)
	if args[0] == "state" {
		all = args
	}
	r := d.tofu(all...)
	if r.code != code {
		d.t.Fatalf("tofu %s: exit %d, want %d:\n%s", strings.Join(args, " "), r.code, code, r.out)
	}
	return r.out
}

func (d *deployer) apply(args ...string) string {
	d.t.Helper()
	return d.must(0, append([]string{"apply", "-auto-approve"}, args...)...)
}

// plan requires changes, or none, and returns the output.
func (d *deployer) plan(changes bool, args ...string) string {
	d.t.Helper()
	code := 0
	if changes {
		code = 2
	}
	return d.must(code, append([]string{"plan", "-detailed-exitcode"}, args...)...)
}

// attributes returns the attributes of each instance in the state, by address.
func (d *deployer) attributes() map[string]map[string]any {
	d.t.Helper()
	var state struct {
		Resources []struct {
			Type, Name string
			Instances  []struct {
				IndexKey   any `json:"index_key"`
				Attributes map[string]any
			}
		}
	}
	text, err := os.ReadFile(filepath.Join(d.dir, "terraform.tfstate"))
	if err != nil {
		d.t.Fatal(err)
	}
	if err := json.Unmarshal(text, &state); err != nil {
		d.t.Fatal(err)
	}
	all := make(map[string]map[string]any)
	for _, r := range state.Resources {
		for _, i := range r.Instances {
			address := r.Type + "." + r.Name
			if i.IndexKey != nil {
				address += fmt.Sprintf("[%q]", i.IndexKey)
			}
			all[address] = i.Attributes
		}
	}
	return all
}

// attribute returns one attribute of an instance in the state, as text.
func (d *deployer) attribute(address, name string) string {
	d.t.Helper()
	all := d.attributes()
	a, ok := all[address]
	if !ok {
		d.t.Fatalf("the state contains no %s", address)
	}
	if a[name] == nil {
		return "null"
	}
	return fmt.Sprint(a[name])
}

// on runs a script on a host.
func on(t testing.TB, h *fleettest.Host, script string) string {
	t.Helper()
	out, err := h.Shell(t.Context(), script)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// newFleet boots hosts with the login deploy.
func newFleet(t testing.TB, names ...string) *fleettest.Fleet {
	t.Helper()
	return fleettest.New(t, fleetConfig(fleettest.Plain, names...))
}

func fleetConfig(image fleettest.Image, names ...string) (cfg fleettest.Config) {
	for _, name := range names {
		cfg.Hosts = append(cfg.Hosts, fleettest.HostConfig{
			Name: name, Image: image, NetAdmin: true, SSHDConfig: "Port 22\nPort 2222",
			Users: []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoNoPassword}},
		})
	}
	return cfg
}

// sharedFleet serves one test after the other. Each test uses its own paths, users and units.
type sharedFleet struct {
	cfg   fleettest.Config
	inUse sync.Mutex
	fleet *fleettest.Fleet
}

var (
	oneHost  = &sharedFleet{cfg: fleetConfig(fleettest.Tools, "web1")}
	twoHosts = &sharedFleet{cfg: fleetConfig(fleettest.Plain, "web1", "web2")}
)

func TestMain(m *testing.M) {
	code := m.Run()
	for _, s := range []*sharedFleet{oneHost, twoHosts} {
		if s.fleet == nil {
			continue
		}
		if err := s.fleet.Close(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}

// borrow returns the fleet, which no other test gets until this one ends. The first test boots it.
func (s *sharedFleet) borrow(t *testing.T) *fleettest.Fleet {
	t.Helper()
	fleettest.Require(t, s.cfg.Hosts...)
	s.inUse.Lock()
	t.Cleanup(s.inUse.Unlock)
	if s.fleet == nil {
		var err error
		if s.fleet, err = fleettest.Start(context.Background(), s.cfg); err != nil {
			t.Fatal(err)
		}
	}
	return s.fleet
}

// cut takes a host off the network, at most until the test ends.
func cut(t *testing.T, h *fleettest.Host) {
	t.Helper()
	if err := h.Cut(t.Context()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := h.Restore(context.Background()); err != nil {
			t.Error(err)
		}
	})
}

// editState changes the text of the state file.
func (d *deployer) editState(edit func(text string) string) {
	d.t.Helper()
	file := filepath.Join(d.dir, "terraform.tfstate")
	text, err := os.ReadFile(file)
	if err != nil {
		d.t.Fatal(err)
	}
	edited := edit(string(text))
	if edited == string(text) {
		d.t.Fatal("the edit changes nothing in the state")
	}
	if err := os.WriteFile(file, []byte(edited), 0o600); err != nil {
		d.t.Fatal(err)
	}
}

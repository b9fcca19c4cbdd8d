package main

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
	"fediversity.eu/tf-hosts/tfgen"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// BenchmarkUnchanged compares an apply of 100 unchanged nodes through tf-hosts
// with a bare "tofu apply" of the same graph on the same state server, in turn,
// as whole processes. The metric is the ratio of the wall times, pair by pair.
func BenchmarkUnchanged(b *testing.B) {
	const nodes = 100
	system := filepath.Join(b.TempDir(), "system")
	if err := os.MkdirAll(filepath.Join(system, "bin"), 0o755); err != nil {
		b.Fatal(err)
	}
	write(b, filepath.Join(system, "bin", "switch-to-configuration"), nil)
	add := exec.Command("nix-store", "--add", system) // it counts as built
	add.Env = append(os.Environ(), fleettest.NixEnv()...)
	out, err := add.Output()
	if err != nil {
		b.Fatal(err)
	}
	system = strings.TrimSpace(string(out))
	setupNodes, graphNodes := map[string]any{}, map[string]tfhosts.Node{}
	for i := range nodes {
		n := tfhosts.Node{
			NixosConf: system, ConfigIdentity: system, Username: "root", Host: fmt.Sprintf("127.0.0.%d", i), SSHOpts: "[]",
		}
		name := fmt.Sprintf("prod.app%d", i)
		graphNodes[name] = n
		setupNodes[name] = map[string]any{"nixos_conf": n.NixosConf, "host": n.Host, "ssh_opts": []string{"Port=1"}}
	}
	c := newComparison(b, setupNodes, graphNodes)
	c.measure(func() []*exec.Cmd { return []*exec.Cmd{c.ours("apply", "-refresh=false")} },
		func() []*exec.Cmd { return []*exec.Cmd{c.bare("apply", "-auto-approve")} })
}

// BenchmarkUnchangedHosts compares an apply of 20 unchanged real hosts with the sum of a bare "tofu apply" of the
// same graph and one "ssh true" to all hosts at once. The ratio should be at most 1.2.
func BenchmarkUnchangedHosts(b *testing.B) {
	p := newPeers(b, 20)
	p.runner = map[string]any{} // the default settings
	p.own(len(p.names))
	graphNodes, script := map[string]tfhosts.Node{}, ""
	config := p.sshConfig()
	for i, name := range p.names {
		system, host := p.systems[name].Out, p.fleet.Hosts[i].Addr()
		graphNodes[name] = tfhosts.Node{NixosConf: system, ConfigIdentity: system, Username: "root", Host: host, SSHOpts: "[]"}
		script += fmt.Sprintf("{ ssh -F %s root@%s true || kill $$; } &\n", config, host)
	}
	c := newComparison(b, nil, graphNodes)
	c.measure(func() []*exec.Cmd {
		cmd, _, _ := p.command("apply")
		cmd.Path, cmd.Stdout, cmd.Stderr = p.binary, nil, nil
		return []*exec.Cmd{cmd}
	}, func() []*exec.Cmd {
		return []*exec.Cmd{c.bare("apply", "-auto-approve"), exec.Command("sh", "-c", script+"wait")}
	})
}

// BenchmarkUnchangedFlake compares a plan of 20 unchanged nodes of a flake with a bare "tofu plan" of the
// same graph and one "nix flake metadata".
func BenchmarkUnchangedFlake(b *testing.B) {
	f := newFlake(b, b.TempDir(), 20)
	setupNodes, graphNodes := map[string]any{}, map[string]tfhosts.Node{}
	for i, conf := range f.confs {
		name, host := fmt.Sprintf("prod.app%d", i), fmt.Sprintf("127.0.0.%d", i)
		setupNodes[name] = map[string]any{"nixos_conf": conf, "host": host, "ssh_opts": []string{"Port=1"}}
		graphNodes[name] = tfhosts.Node{
			NixosConf: conf, ConfigIdentity: fmt.Sprintf("/nix/store/%032d-system.drv", i), Username: "root", Host: host, SSHOpts: "[]",
		}
	}
	c := newComparison(b, setupNodes, graphNodes)
	c.measure(func() []*exec.Cmd { return []*exec.Cmd{c.ours("plan")} }, func() []*exec.Cmd {
		metadata := exec.Command("nix", "flake", "metadata", "--json", "--no-write-lock-file", f.dir)
		metadata.Env = append(os.Environ(), fleettest.NixEnv()...)
		return []*exec.Cmd{metadata, c.bare("plan")}
	})
}

// comparison has a graph that both tf-hosts and OpenTofu alone can apply, with two states on the same
// server. The hosts are not there: the provisioner's command does nothing.
type comparison struct {
	b                       *testing.B
	dir, bareDir            string
	binary, engine, address string
	environ                 []string
}

func newComparison(b *testing.B, setupNodes map[string]any, graphNodes map[string]tfhosts.Node) *comparison {
	b.Helper()
	dir := b.TempDir()
	files, err := store.OpenFiles(filepath.Join(dir, "states"), store.FilesConfig{Init: true})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		if err := files.Close(); err != nil {
			b.Error(err)
		}
	})
	srv, err := server.New(server.Config{Store: files, Insecure: true})
	if err != nil {
		b.Fatal(err)
	}
	hs := httptest.NewServer(srv)
	b.Cleanup(hs.Close)
	c := &comparison{
		b: b, dir: dir, bareDir: filepath.Join(dir, "bare"), binary: buildProgram(b), engine: tofutest.Engine(b).Path, address: hs.URL + "/state/bench/",
	}
	text, err := json.Marshal(map[string]any{
		"version": 1, "nodes": setupNodes, "http_backend": map[string]any{"address": c.address + "ours"},
		"deploy_runner": []string{"true"},
	})
	if err != nil {
		b.Fatal(err)
	}
	write(b, filepath.Join(dir, "tf-hosts.json"), text)

	if err := os.Mkdir(c.bareDir, 0o700); err != nil {
		b.Fatal(err)
	}
	graph, err := tfgen.Graph(tfgen.Options{DeployRunner: []string{"true"}, Bash: "/bin/sh"})
	if err != nil {
		b.Fatal(err)
	}
	write(b, filepath.Join(c.bareDir, "main.tf.json"), graph)
	write(b, filepath.Join(c.bareDir, "tofurc"), nil)
	variable, _, err := setup.NodesVariable(c.bareDir, graphNodes)
	if err != nil {
		b.Fatal(err)
	}
	c.environ = append(os.Environ(), variable...)
	c.timed(c.bare("init"))
	for range 2 { // deploy, then warm up
		if setupNodes != nil {
			c.timed(c.ours("apply", "-refresh=false"))
		}
		c.timed(c.bare("apply", "-auto-approve"))
	}
	return c
}

func (c *comparison) ours(args ...string) *exec.Cmd {
	cmd := exec.Command(c.binary, args...)
	cmd.Dir = c.dir
	cmd.Env = append(append(os.Environ(), fleettest.NixEnv()...), "TF_HOSTS_TOFU="+c.engine,
		"BOOTSTRAP_STATE_DIR="+filepath.Join(c.dir, "work"), "TF_HOSTS_CACHE="+filepath.Join(c.dir, "cache"))
	return cmd
}

func (c *comparison) bare(verb string, args ...string) *exec.Cmd {
	cmd := exec.Command(c.engine, append([]string{verb, "-input=false", "-no-color"}, args...)...)
	cmd.Dir = c.bareDir
	address := c.address + "bare"
	cmd.Env = append(slices.Clone(c.environ), "TF_HTTP_ADDRESS="+address, "TF_HTTP_LOCK_ADDRESS="+address,
		"TF_HTTP_UNLOCK_ADDRESS="+address, "TF_CLI_CONFIG_FILE="+filepath.Join(c.bareDir, "tofurc"))
	return cmd
}

// timed runs commands one after the other.
func (c *comparison) timed(cmds ...*exec.Cmd) time.Duration {
	c.b.Helper()
	start := time.Now()
	for _, cmd := range cmds {
		if out, err := cmd.CombinedOutput(); err != nil {
			c.b.Fatalf("%q: %v\n%s", cmd.Args, err, out)
		}
	}
	return time.Since(start)
}

// measure reports how much longer the first commands take than the second ones.
func (c *comparison) measure(ours, bare func() []*exec.Cmd) {
	const pairs = 9
	c.b.ResetTimer()
	for range c.b.N {
		var ratios, a, z []float64
		for range pairs {
			x, y := c.timed(ours()...).Seconds(), c.timed(bare()...).Seconds()
			a, z, ratios = append(a, x), append(z, y), append(ratios, x/y)
		}
		sort.Float64s(ratios)
		sort.Float64s(a)
		sort.Float64s(z)
		c.b.ReportMetric(ratios[pairs/2], "ratio")
		c.b.ReportMetric(a[pairs/2], "tf-hosts-s")
		c.b.ReportMetric(z[pairs/2], "tofu-s")
	}
}

// buildProgram builds the program like "make build", because the test binary starts more slowly.
func buildProgram(b *testing.B) string {
	b.Helper()
	binary := filepath.Join(b.TempDir(), "tf-hosts")
	build := exec.Command("go", "build", "-trimpath", "-ldflags", "-s -w", "-o", binary, ".")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		b.Fatalf("%v\n%s", err, out)
	}
	return binary
}

func write(b *testing.B, path string, text []byte) {
	b.Helper()
	if err := os.WriteFile(path, text, 0o600); err != nil {
		b.Fatal(err)
	}
}

package main

import (
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// estate is a project with all features: machines, nodes with keys, and hosts of a circuit. It knows what the user has asked for, and
// reads the hosts without tf-hosts. It predicts no plan and no message.
type estate struct {
	*cloudRig
	shape shape
	// systems has the system of each node. The other machines are hosts of the circuit.
	systems      map[string]*fleettest.Closure
	version, key string
	dead         map[string]bool
	// outgoing has the machines whose replacement was asked for.
	outgoing map[string]*fleettest.Host
	changes  int
	// desk is the host of the local node "desk", which has no address and is not a machine of the graph. It is nil without shape.local.
	desk *fleettest.Host
}

// shape is what stays the same in a project. With optional, all nodes but the first may be off.
type shape struct{ batches, waves, keys, fixedAddresses, keysInGraph, optional, local bool }

// badVersion is written to the hosts of the circuit, and then fails a step.
const badVersion = "bad"

// newEstate returns a project that was not applied yet. The names of nodes begin with "n".
func newEstate(t *testing.T, s shape, names ...string) *estate {
	t.Helper()
	e := &estate{
		cloudRig: newCloudRig(t), shape: s, systems: map[string]*fleettest.Closure{}, version: "0", key: "0", dead: map[string]bool{},
		outgoing: map[string]*fleettest.Host{},
	}
	e.runner["limits"] = map[string]any{"steady": 1, "connect": 6, "first_contact": 20}
	for _, name := range names {
		e.addHost(name)
	}
	if s.waves {
		e.runner["waves"] = [][]string{{names[0]}}
	}
	if s.local {
		e.desk = fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Name: "desk"}}}).Hosts[0]
		e.system("desk", fleettest.ClosureSpec{})
		e.nodes["desk"]["local"] = true
	}
	return e
}

func isNode(name string) bool { return strings.HasPrefix(name, "n") }

func (e *estate) isOptional(name string) bool {
	return e.shape.optional && isNode(name) && name != "n1"
}

// applyAtTheDesk gives the desk a new system, and deploys it from a checkout on that machine.
func (e *estate) applyAtTheDesk() {
	e.t.Helper()
	e.system("desk", fleettest.ClosureSpec{Version: e.next()})
	cmd, stdout, stderr := e.command("apply", "desk")
	tofu := tofutest.Engine(e.t).Path
	paths := []string{cmd.Path, tofu}
	for _, name := range []string{"tf-hosts.json", "machines.json", "password", "systems", "infra"} {
		paths = append(paths, filepath.Join(e.dir, name))
	}
	if err := e.desk.CopyIn(e.t.Context(), paths...); err != nil {
		e.t.Fatal(err)
	}
	argv := slices.Concat(e.desk.Inside(e.dir), []string{"env", "-i", "PATH=/usr/bin:/usr/sbin", "HOME=/root", asMain + "=1", "TF_HOSTS_TOFU=" + tofu}, cmd.Args)
	cmd = exec.Command(argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = stdout, stderr
	res := e.wantOnly("desk", func() result { return e.finish(cmd, stdout, stderr) })
	if version, err := e.desk.ReadFile(e.t.Context(), "/run/demo/version"); res.code != 0 || err != nil || strings.TrimSpace(version) != fmt.Sprint(e.changes) {
		e.t.Fatalf("exit %d, and the desk runs %q, %v\n%s", res.code, version, err, res.stderr)
	}
}

func (e *estate) names() []string { return tfhosts.SortedNames(e.machines) }

func (e *estate) next() string {
	e.changes++
	return fmt.Sprint(e.changes)
}

func (e *estate) addHost(name string) {
	e.t.Helper()
	e.changes++
	m := cloudMachine{address: 11 + e.changes%240, keyInOutput: e.shape.keysInGraph}
	if !isNode(name) {
		m.image, e.machines[name] = "debian", &m
	} else if e.systems[name] = e.add(name, m); e.shape.keys {
		e.nodes[name]["keys"] = map[string]any{"token": map[string]any{"file": filepath.Join(e.dir, "token"), "path": "/var/lib/token"}}
	}
	if e.isOptional(name) {
		e.nodes[name]["optional"] = true
	}
	e.write()
}

func (e *estate) removeHost(name string) {
	e.t.Helper()
	delete(e.systems, name)
	delete(e.dead, name)
	e.remove(name)
	e.write()
}

func (e *estate) replaceHost(name string) {
	e.t.Helper()
	e.machines[name].revision++
	e.outgoing[name] = e.cloud.Machine(name)
	delete(e.dead, name)
	e.write()
}

func (e *estate) changeSystem(name string) {
	e.t.Helper()
	e.systems[name] = e.system(name, fleettest.ClosureSpec{Version: e.next()})
}

func (e *estate) release(version string) {
	e.t.Helper()
	e.version = version
	e.write()
}

func (e *estate) rotateKey() {
	e.t.Helper()
	e.key = e.next()
	e.write()
}

func (e *estate) setDead(name string, isDead bool) {
	e.t.Helper()
	if delete(e.dead, name); !isDead {
		e.setMishap(name, fleettest.NoMishap)
		return
	}
	e.dead[name] = true
	if err := e.host(name).Cut(e.t.Context()); err != nil {
		e.t.Fatal(err)
	}
}

// write writes the machines, the key and the circuit. Each host of the circuit depends on all machines, as in most projects.
func (e *estate) write() {
	e.t.Helper()
	e.writeGraph()
	e.writeFile("token", e.key)
	var hosts strings.Builder
	for _, name := range slices.DeleteFunc(e.names(), isNode) {
		address, key := fmt.Sprintf("module.server[%q].host", name), ""
		if e.shape.fixedAddresses {
			address = fmt.Sprintf(`cidrhost("%s/24", %d)`, e.fleet.Gateway(), e.machines[name].address)
		}
		if e.shape.keysInGraph {
			key = fmt.Sprintf(", host_key = module.server[%q].host_key", name)
		}
		fmt.Fprintf(&hosts, "    %s = { address = %s%s }\n", name, address, key)
	}
	rollout := ""
	if e.shape.batches {
		rollout = batchesOf1
	}
	e.writeFile("infra/app.circuit.hcl", fmt.Sprintf(`circuit "app" {
  hosts = {
%s  }
  %s
  ssh {
    user             = "root"
    private_key_file = %q
    timeout          = "4s"
  }
  step "setup" {
    command { command = "echo x >>/srv/setups" }
  }
  step "version" {
    file {
      path      = "/srv/version"
      content   = %q
      on_remove = "delete"
    }
  }
  step "start" {
    command {
      command  = "! grep -q %s /srv/version && cp /srv/version /srv/running"
      triggers = [conn3x_file.app__version[each.key].revision]
    }
  }
}
`, &hosts, rollout, e.fleet.KeyFile(), e.version, badVersion))
}

// has returns what a machine has, or "" if it does not exist.
func (e *estate) has(name string) string {
	e.t.Helper()
	switch {
	case e.cloud.Machine(name) == nil:
		return ""
	case isNode(name):
		return e.shell(name, "readlink /run/current-system; cat /var/lib/token 2>/dev/null || true")
	}
	return e.shell(name, `for f in setups version running; do echo "$f=$(sort -u /srv/$f 2>/dev/null)"; done`)
}

// wants returns the result of has for a machine that is as the project wants it.
func (e *estate) wants(name string) string {
	switch {
	case !isNode(name):
		return fmt.Sprintf("setups=x version=%s running=%[1]s", e.version)
	case e.shape.keys:
		return e.systems[name].Out + " " + e.key
	}
	return e.systems[name].Out
}

// look returns the result of has for all machines, and for the wanted ones.
func (e *estate) look() map[string]string {
	e.t.Helper()
	all := map[string]string{}
	for _, name := range slices.Concat(e.names(), tfhosts.SortedNames(e.cloud.Created())) {
		all[name] = e.has(name)
	}
	return all
}

// wantDone requires that some hosts are as the project wants them.
func (e *estate) wantDone(res result, names ...string) {
	e.t.Helper()
	for _, name := range names {
		if got, want := e.has(name), e.wants(name); got != want {
			e.t.Fatalf("%s has %q, want %q\n%s", name, got, want, res.stderr)
		}
	}
}

// converge runs a command that must succeed, and requires that nothing is left to do.
func (e *estate) converge(args ...string) result {
	e.t.Helper()
	res := e.want(0, args...)
	e.wantConverged(res)
	return res
}

func (e *estate) wantConverged(res result) {
	e.t.Helper()
	e.wantDone(res, e.names()...)
	for name := range e.cloud.Created() {
		if e.machines[name] == nil && e.cloud.Machine(name) != nil {
			e.t.Fatalf("the machine of %s still exists\n%s", name, res.stderr)
		}
	}
	e.want(0, "plan", "-detailed-exitcode")
}

// wantOnly runs a command, and requires that it changes no machine, and no host but one.
func (e *estate) wantOnly(name string, run func() result) result {
	e.t.Helper()
	before, created := e.look(), e.cloud.Created()
	res := run()
	after := e.look()
	delete(before, name)
	if delete(after, name); !maps.Equal(before, after) || !maps.Equal(created, e.cloud.Created()) {
		e.t.Fatalf("more than %s has changed: from %q to %q, and the machines from %v to %v\n%s", name, before, after, created, e.cloud.Created(), res.stderr)
	}
	return res
}

// withBadVersion returns the hosts that have got the bad version.
func (e *estate) withBadVersion() []string {
	e.t.Helper()
	return slices.DeleteFunc(e.names(), func(name string) bool { return !strings.Contains(e.has(name), "version="+badVersion) })
}

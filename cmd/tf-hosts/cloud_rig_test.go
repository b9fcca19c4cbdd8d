package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// cloudRig is a deployer whose graph creates the machines of its nodes.
type cloudRig struct {
	*rig
	cloud    *fleettest.Cloud
	machines map[string]*cloudMachine
}

// cloudMachine has the arguments of the cloud's module.
type cloudMachine struct {
	address, revision int
	image             string
	// keyInOutput puts the host key into the output. Otherwise it is pinned at the first contact.
	keyInOutput bool
}

func newCloudRig(t *testing.T) *cloudRig {
	t.Helper()
	cloud := fleettest.NewCloud(t)
	c := &cloudRig{rig: newRig(t, cloud.Fleet), cloud: cloud, machines: map[string]*cloudMachine{}}
	c.more = map[string]any{"circuits": []string{"infra"}, "machines": "machines.json"}
	if err := cloud.WriteModule(filepath.Join(c.dir, "infra", "cloud")); err != nil {
		t.Fatal(err)
	}
	return c
}

// add adds a machine and its node, and returns the system of the node.
func (c *cloudRig) add(name string, m cloudMachine) *fleettest.Closure {
	c.t.Helper()
	c.machines[name] = &m
	c.nodes[name] = map[string]any{"key_file": c.fleet.KeyFile()}
	c.writeGraph()
	return c.system(name, fleettest.ClosureSpec{})
}

func (c *cloudRig) remove(name string) {
	c.t.Helper()
	delete(c.machines, name)
	delete(c.nodes, name)
	c.writeGraph()
}

// writeGraph writes a call of the cloud's module for each machine, and the output. The calls share one block, as
// in most configurations, so OpenTofu sees a dependency on one machine as a dependency on all.
func (c *cloudRig) writeGraph() {
	c.t.Helper()
	var list strings.Builder
	for _, name := range tfhosts.SortedNames(c.machines) {
		m := c.machines[name]
		fmt.Fprintf(&list, "    %q = { address = %d, revision = %d, image = %q, key = %t }\n", name, m.address, m.revision, m.image, m.keyInOutput)
	}
	c.writeFile("infra/main.tf", `locals {
  machines = {
`+list.String()+`  }
}
module "server" {
  source   = "./cloud"
  for_each = local.machines
  name     = each.key
  address  = each.value.address
  image    = coalesce(each.value.image, "nixos")
  revision = each.value.revision > 0 ? each.value.revision : null
}
output "machines" {
  value = { for name, s in module.server : name => {
    id       = s.id
    host     = s.host
    host_key = local.machines[name].key ? s.host_key : null
  } }
}
`)
}

// machineAddress returns the address of the resource that creates a machine.
func machineAddress(name string) string {
	return fmt.Sprintf("module.server[%q].terraform_data.machine", name)
}

// host returns the machine of a node, which must exist.
func (c *cloudRig) host(name string) *fleettest.Host {
	c.t.Helper()
	h := c.cloud.Machine(name)
	if h == nil {
		c.t.Fatalf("the machine of %q does not exist", name)
	}
	return h
}

// file returns machines.json, or an empty result if it does not exist.
func (c *cloudRig) file() gjson.Result {
	c.t.Helper()
	text, err := os.ReadFile(filepath.Join(c.dir, "machines.json"))
	if err != nil && !os.IsNotExist(err) {
		c.t.Fatal(err)
	}
	return gjson.ParseBytes(text)
}

// wantInFile requires that machines.json has the address and the host key of each machine.
func (c *cloudRig) wantInFile(names ...string) {
	c.t.Helper()
	for _, name := range names {
		h, entry := c.host(name), c.file().Map()[name]
		if entry.Get("host").Str != h.Addr() || entry.Get("host_key").Str != h.HostKey() {
			c.t.Fatalf("machines.json has %s for %q, want %s and %s", entry.Raw, name, h.Addr(), h.HostKey())
		}
	}
}

// wantCreated requires how many machines of each name the cloud has ever created.
func (c *cloudRig) wantCreated(want map[string]int) {
	c.t.Helper()
	if got := c.cloud.Created(); !maps.Equal(got, want) {
		c.t.Fatalf("created machines = %v, want %v", got, want)
	}
}

func (c *cloudRig) setMishap(name string, mishap fleettest.Mishap) {
	c.t.Helper()
	if err := c.cloud.SetMishap(c.t.Context(), name, mishap); err != nil {
		c.t.Fatal(err)
	}
}

// shell runs a script on the machine of a node, and returns the words that it prints.
func (c *cloudRig) shell(name, script string) string {
	c.t.Helper()
	out, err := c.host(name).Shell(c.t.Context(), script)
	if err != nil {
		c.t.Fatal(err)
	}
	return strings.Join(strings.Fields(out), " ")
}

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/tidwall/gjson"
	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// fleetFlake has three systems. The file "database" in the system of web has the address of db.
const fleetFlake = `{
  outputs = _:
    let
      machines = builtins.fromJSON (builtins.readFile ./machines.json);
      web = (import ./systems/web/plain.nix).drvAttrs;
    in {
      nixosConfigurations = {
        state = import ./systems/state;
        db = import ./systems/db;
        web.config.system.build.toplevel = derivation (web // {
          args = [ "-euc" "${builtins.elemAt web.args 1} echo ${machines.db.host} >$out/database" ];
        });
      };
    };
}
`

// appendingCircuit has a step that adds the system of db to a file there.
const appendingCircuit = `circuit "base" {
  hosts = { db = { node = "db" } }
  step "once" {
    command { command = "readlink -f /run/current-system >>/root/ran" }
  }
}
`

// withStateServer adds the node "state", which serves the state, and returns its system.
func (c *cloudRig) withStateServer(st stage, m cloudMachine) *fleettest.Closure {
	c.t.Helper()
	c.add("state", m)
	users, err := json.Marshal([]map[string]string{{"name": testUser, "password": testPassword}})
	if err != nil {
		c.t.Fatal(err)
	}
	c.address = fmt.Sprintf("http://localhost:%d%s", fleettest.FreePort(c.t), statePath)
	c.environ = append(c.environ, "STATE_USERS="+string(users))
	c.nodes["state"]["keys"] = map[string]any{"users": map[string]any{"env": "STATE_USERS"}}
	c.more["self_backend"] = map[string]any{"node": "state", "port": statePort, "path": statePath}
	c.more["http_backend"] = map[string]any{"address": c.address, "pinned": false, "username": testUser, "password_file": "password", "retry_max": 0}
	unit := strings.Replace(serveUnit("", fmt.Sprintf("--dir %s --listen 127.0.0.1:%d", statesDir, statePort)), usersFile, "/var/lib/keys/users", 1)
	c.cloud.OnCreate = func(name string) {
		if name == "state" {
			st.install(c.t, c.cloud.Machine(name))
		}
	}
	return c.system("state", fleettest.ClosureSpec{Units: map[string]string{backendUnit: unit}})
}

// servedState returns the state on the disk of the node "state".
func (c *cloudRig) servedState() gjson.Result {
	c.t.Helper()
	return (&selfRig{rig: c.rig, state: c.host("state")}).served()
}

// One command goes from a cloud without machines to a fleet that holds its own state.
func TestSlowOneApplyFromNothing(t *testing.T) {
	t.Parallel()
	st := buildStage(t)
	c := newCloudRig(t)
	server := c.withStateServer(st, cloudMachine{address: 11, keyInOutput: true})
	db := c.add("db", cloudMachine{address: 12})
	c.add("web", cloudMachine{address: 13})
	c.system("web", fleettest.ClosureSpec{Units: map[string]string{"app.service": keyUnit}})
	c.nodes["web"]["keys"] = map[string]any{"token": map[string]any{"env": "TOKEN"}}
	c.environ = append(c.environ, "TOKEN=secret first\n")
	for name, node := range c.nodes {
		node["nixos_conf"] = ".#nixosConfigurations." + name
	}
	c.writeFile("flake.nix", fleetFlake)
	c.writeFile("infra/base.circuit.hcl", appendingCircuit)
	c.writeSetup()
	git := member{c.rig}.git
	git("init", "-q", "-b", "main")
	git("add", "flake.nix", "infra", "systems", "tf-hosts.json", "password")
	git("commit", "-qm", "the fleet")

	c.with("BOOTSTRAP=1").want(0, "apply")
	once := map[string]int{"state": 1, "db": 1, "web": 1}
	c.wantCreated(once)
	c.wantVerdicts(deployed("state", "db", "web"))
	c.wantInFile("state", "db", "web")
	c.wantRuns(c.host("state"), server, "1")
	c.wantRuns(c.host("db"), db, "1")
	got := c.shell("web", "cat /run/current-system/database /srv/starts; systemctl is-active app.service")
	if want := c.host("db").Addr() + " first active"; got != want {
		t.Errorf("the database, the key and the service of web: %q, want %q", got, want)
	}
	stored := c.servedState()
	c.wantNodes(stored, "state", "db", "web")
	if n := len(stored.Get(`resources.#(name=="machine")#.instances|@flatten`).Array()); n != 3 || c.has("terraform.tfstate") {
		t.Errorf("the server has %d machines in its state, want 3; a local state is left: %t", n, c.has("terraform.tfstate"))
	}
	c.want(0, "plan", "-detailed-exitcode")

	git("commit", "-qam", "the machines")
	home := t.TempDir()
	git("clone", "-q", c.dir, filepath.Join(home, "fleet"))
	clone := c.with("HOME="+home, "BOOTSTRAP_STATE_DIR="+filepath.Join(home, "work"), "TF_HOSTS_SETUP=")
	clone.dir = filepath.Join(home, "fleet")
	clone.want(0, "plan", "-detailed-exitcode")
	clone.with("BOOTSTRAP=1").want(0, "apply", "-detailed-exitcode")
	if changed := (member{clone}).git("status", "--porcelain", "--untracked-files=no"); changed != "" {
		t.Errorf("the runs in the clone have changed files:\n%s", changed)
	}
	c.wantCreated(once)
	if got := c.shell("db", "cat /root/ran"); got != db.Out {
		t.Errorf("the step has run on the systems %q, want once on %s", got, db.Out)
	}

	c.want(0, "destroy", "-auto-approve")
	if len(c.cloud.Hosts)+len(c.file().Map()) > 0 {
		t.Errorf("after the destroy, the cloud has %d machines, and machines.json has %s", len(c.cloud.Hosts), c.file().Raw)
	}
	last := c.stateFile("terraform.tfstate")
	if last.Get("lineage").Str != stored.Get("lineage").Str || last.Get("serial").Int() <= stored.Get("serial").Int() || len(last.Get("resources").Array()) > 0 {
		t.Errorf("the state after the destroy is %s, want an empty successor of lineage %s, serial %s", last.Raw, stored.Get("lineage"), stored.Get("serial"))
	}
}

func TestSlowMachinesThatFailDoNotStopTheOthers(t *testing.T) {
	t.Parallel()
	c := newCloudRig(t)
	systems := map[string]*fleettest.Closure{}
	for i, name := range []string{"good", "failing", "silent"} {
		systems[name] = c.add(name, cloudMachine{address: 11 + i})
	}
	c.nodes["silent"]["runner"] = map[string]any{"limits": map[string]any{"first_contact": 2, "connect": 2}}
	c.setMishap("failing", fleettest.Fails)
	c.setMishap("silent", fleettest.Silent)

	c.want(tfhosts.ExitNodesFailed, "apply")
	c.wantRuns(c.host("good"), systems["good"], "1")
	for name, n := range c.record().Nodes {
		if (n.Status == tfhosts.Deployed) != (name == "good") || n.Started.IsZero() {
			t.Errorf("the verdict of %s is %s, from %s", name, n.Status, n.Started)
		}
	}
	if n := len(c.record().Nodes); n != 3 {
		t.Errorf("%d nodes have a verdict, want 3", n)
	}
	c.want(tfhosts.ExitChanges, "plan", "-detailed-exitcode")

	delete(c.nodes["silent"], "runner")
	c.setMishap("failing", fleettest.NoMishap)
	c.setMishap("silent", fleettest.NoMishap)
	c.want(0, "apply")
	c.wantVerdicts(deployed("failing", "silent"))
	for name, system := range systems {
		c.wantRuns(c.host(name), system, "1")
		c.wantInFile(name)
	}
	c.wantCreated(map[string]int{"good": 1, "failing": 1, "silent": 1})
	c.want(0, "plan", "-detailed-exitcode")
}

func TestSlowForgedStateRedirectsNoNode(t *testing.T) {
	t.Parallel()
	c := newCloudRig(t)
	c.add("a", cloudMachine{address: 11, keyInOutput: true})
	c.want(0, "apply")
	if err := c.cloud.Create(t.Context(), "strange-id", "stranger", 12, "nixos"); err != nil {
		t.Fatal(err)
	}
	own, stranger, file, honest := c.host("a"), c.host("stranger"), c.file(), c.backendState().Raw
	system := c.system("a", fleettest.ClosureSpec{Version: "2"})
	for name, forged := range map[string]string{
		"address": strings.ReplaceAll(honest, own.Addr(), stranger.Addr()),
		"machine": strings.NewReplacer(own.Addr(), stranger.Addr(), own.HostKey(), stranger.HostKey(), file.Get("a.id").Str, "strange-id").Replace(honest),
	} {
		// Keep the input of the machine, so that the plan does not correct it.
		input := gjson.Get(forged, `resources.#(name=="machine").instances.0.attributes.input`)
		forged = forged[:input.Index] + strings.ReplaceAll(input.Raw, stranger.Addr(), own.Addr()) + forged[input.Index+len(input.Raw):]
		forged, err := sjson.Set(forged, "serial", c.backendState().Get("serial").Int()+1)
		if err != nil {
			t.Fatal(err)
		}
		c.writeFile("forged", forged)
		c.want(0, "state", "push", "forged")
		if res := c.want(tfhosts.ExitFailed, "apply", "-auto-approve"); !strings.Contains(res.stderr, "--allow ") {
			t.Errorf("forged %s: the apply has failed for another reason:\n%s", name, res.stderr)
		}
	}
	c.want(0, "apply", "--on", "a")
	c.wantRuns(own, system, "2")
	if n := c.sshCount(stranger).Connections; n > 0 || c.file().Raw != file.Raw {
		t.Errorf("the stranger got %d connections, and machines.json has changed from %s to %s", n, file.Raw, c.file().Raw)
	}
}

// The setting "machines" adds no start of OpenTofu to an apply that changes no machine.
func TestSlowMachinesAddNoStartsOfTofu(t *testing.T) {
	t.Parallel()
	c := newCloudRig(t)
	log, wrapper := filepath.Join(c.dir, "starts"), filepath.Join(c.dir, "tofu")
	if err := os.WriteFile(wrapper, fmt.Appendf(nil, "#!/bin/sh\necho \"$1\" >>'%s'\nexec '%s' \"$@\"\n", log, tofutest.Engine(t).Path), 0o700); err != nil {
		t.Fatal(err)
	}
	c.environ = append(c.environ, "TF_HOSTS_TOFU="+wrapper)
	c.add("a", cloudMachine{address: 11})
	starts := func() []string {
		c.writeFile("starts", "")
		c.want(0, "apply")
		return strings.Fields(readFile(t, log))
	}
	measure := func(version string) map[string][]string {
		starts()
		idle := starts()
		c.system("a", fleettest.ClosureSpec{Version: version})
		return map[string][]string{"no changes": idle, "a new system": starts()}
	}
	with := measure("2")
	delete(c.more, "machines")
	c.onHost("a", c.host("a"))
	for what, without := range measure("3") {
		t.Logf("%s: %q with machines, %q without", what, with[what], without)
		if len(with[what]) > len(without) || len(with[what]) == 0 {
			t.Errorf("an apply with %s starts OpenTofu %d times, and %d times without the setting", what, len(with[what]), len(without))
		}
	}
}

package setup_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestMain(m *testing.M) {
	tools, err := filepath.Abs("testdata/tools")
	if err == nil {
		err = os.Setenv("PATH", tools+":"+os.Getenv("PATH")) // for the stand-in for colmena
	}
	if err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}

// flake is a flake with the stand-ins for the libraries of colmena and deploy-rs.
type flake struct {
	t *testing.T
	// home has the cache, the logs and the last good settings.
	dir, home string

	// client and messages belong to the last run. messages are its warnings and the traces of Nix.
	client   *nix.Client
	mu       sync.Mutex
	messages []string
}

func newFlake(t *testing.T, outputs string) *flake {
	t.Helper()
	if testing.Short() {
		t.Skip("runs Nix")
	}
	if _, err := exec.LookPath("nix"); err != nil {
		t.Skip(err)
	}
	f := &flake{t: t, dir: t.TempDir(), home: t.TempDir()}
	if err := os.CopyFS(filepath.Join(f.dir, "tools"), os.DirFS("testdata/tools")); err != nil {
		t.Fatal(err)
	}
	f.edit(outputs)
	return f
}

func (f *flake) write(name, text string) {
	f.t.Helper()
	if err := os.WriteFile(filepath.Join(f.dir, name), []byte(text), 0o600); err != nil {
		f.t.Fatal(err)
	}
}

func (f *flake) edit(outputs string) {
	f.write("flake.nix", `{ outputs = { self }: let
  makeHive = rawHive: import ./tools/eval.nix { inherit rawHive; };
  activate = import ./tools/activate.nix;
  drv = name: derivation { inherit name; system = "x86_64-linux"; builder = "/bin/sh"; };
  system = name: { config.system.build.toplevel = drv "nixos-system-${name}"; };
in {`+outputs+`}; }`)
}

// options begins a run with a setup file.
func (f *flake) options(text string, need setup.Need, env ...string) setup.Options {
	o := write(f.t, "", env...)
	o.Path = filepath.Join(f.dir, "tf-hosts.json")
	if old, err := os.ReadFile(o.Path); err != nil || string(old) != text { // a new time would change the flake
		f.write("tf-hosts.json", text)
	}
	f.messages = nil
	o.Need, o.StateDir, o.Events = need, f.home, func(e tfhosts.Event) {
		f.mu.Lock()
		defer f.mu.Unlock()
		if e.Kind != tfhosts.EventStep {
			f.messages = append(f.messages, e.Node+": "+e.Message)
		}
	}
	f.client = nix.New(nix.Config{Env: fleettest.NixEnv(), CacheDir: filepath.Join(f.home, "cache"), LogDir: filepath.Join(f.home, "logs"), Events: o.Events})
	o.Nix = func([]string) *nix.Client { return f.client }
	return o
}

// plan loads a setup as a plan does.
func (f *flake) plan(text, on string, env ...string) (*tfhosts.Setup, error) {
	return setup.Load(f.t.Context(), f.options(text, setup.Need{On: []string{on}, IfBroken: setup.Fail, Systems: true}, env...))
}

func (f *flake) mustPlan(text, on string, env ...string) *tfhosts.Setup {
	f.t.Helper()
	s, err := f.plan(text, on, env...)
	if err != nil {
		f.t.Fatal(err)
	}
	return s
}

// count returns how many messages contain all the words.
func (f *flake) count(words ...string) int {
	return len(slices.DeleteFunc(slices.Clone(f.messages), func(message string) bool {
		return slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(message, word) })
	}))
}

// systemOf returns the name of the derivation that a node deploys.
func (f *flake) systemOf(s *tfhosts.Setup, node string) string {
	f.t.Helper()
	id, err := f.client.Identity(f.t.Context(), f.dir, s.Nodes[node].NixosConf, "")
	if err != nil {
		f.t.Fatal(err)
	}
	return strings.TrimSuffix(id[44:], ".drv")
}

func from(set string) string { return `{"version": 1, "nodes_from": "` + set + `"}` }

// setting is a value for a setting of colmena or deploy-rs. It must change the node, be named in a warning, or both.
type setting struct {
	name, value string
	effect      func(n *tfhosts.SetupNode)
	warning     string
}

func options(all ...string) func(*tfhosts.SetupNode) {
	return func(n *tfhosts.SetupNode) { n.SSHOpts = tfhosts.EncodeOptions(all) }
}

// trySettings makes a node for each setting, and compares it with the usual one.
func trySettings(t *testing.T, set string, settings []setting, outputs func(nodes string) string, node string, usual tfhosts.SetupNode) {
	t.Helper()
	var nodes string
	for i, s := range settings {
		nodes += fmt.Sprintf("n%d = "+node+";\n", i, fmt.Sprintf("n%d", i), s.name+" = "+s.value+";")
	}
	f := newFlake(t, outputs(nodes))
	loaded := f.mustPlan(from(set), "*")
	for i, s := range settings {
		name, want := fmt.Sprintf("n%d", i), usual
		want.NixosConf, want.Host, want.SSHOpts, want.Keys = nix.NodeConf(set, name), name, "[]", map[string]tfhosts.Key{}
		maps.Copy(want.Keys, usual.Keys)
		if s.effect != nil {
			s.effect(&want)
		}
		got := loaded.Nodes[name]
		got.KeyFile = strings.TrimPrefix(got.KeyFile, f.dir)
		if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%s = %s (-want +got):\n%s", s.name, s.value, diff)
		}
		if warned := f.count(name+": ", s.warning); warned != min(len(s.warning), 1) {
			t.Errorf("%s = %s: %d warnings with %q in %q", s.name, s.value, warned, s.warning, f.messages)
		}
	}
}

func wantComplete(t *testing.T, settings []setting, names ...string) {
	t.Helper()
	for _, name := range names {
		if !slices.ContainsFunc(settings, func(s setting) bool { return strings.HasSuffix("."+s.name, "."+name) }) {
			t.Errorf("the setting %s is not tested", name)
		}
	}
}

func TestEverySettingOfColmena(t *testing.T) {
	t.Parallel()
	key := func(change func(k *tfhosts.Key)) func(*tfhosts.SetupNode) {
		return func(n *tfhosts.SetupNode) {
			k := tfhosts.Key{Command: []string{"pass"}, Path: "/run/keys/k", Owner: "root", Group: "root", Mode: "0600", When: tfhosts.KeyBefore}
			change(&k)
			n.Keys["k"] = k
		}
	}
	const pass = `; keys.k.keyCommand = [ "pass" ]`
	settings := []setting{
		{"targetHost", `"192.0.2.1"`, func(n *tfhosts.SetupNode) { n.Host = "192.0.2.1" }, ""},
		{"targetHost", `"me@192.0.2.2"; targetUser = null`, func(n *tfhosts.SetupNode) { n.Host, n.Username = "192.0.2.2", "me" }, ""},
		{"targetPort", "2222", options("Port=2222"), ""},
		{"targetUser", `"admin"`, func(n *tfhosts.SetupNode) { n.Username = "admin" }, ""},
		{"targetUser", "null", func(n *tfhosts.SetupNode) { n.Username = tfhosts.OwnLogin }, ""},
		{
			"sshOptions", `[ "-J" "jump" "-t4p 23" "-o" "ConnectTimeout 5" "-A" ]; targetPort = 24`,
			options("ProxyJump=jump", "AddressFamily=inet", "Port=23", "ConnectTimeout 5", "ForwardAgent=yes", "Port=24"), "",
		},
		{
			"sshOptions", `[ "-l" "me" "-i" "./key" "-i~/other" ]; targetUser = null`,
			func(n *tfhosts.SetupNode) {
				n.Username, n.KeyFile, n.SSHOpts = "me", "/key", `["IdentityFile=~/other"]`
			}, "",
		},
		{"sshOptions", `[ "-F" "config" ]`, nil, "-F config"},
		{"sshOptions", `[ "-oNoSuchOption=1" ]`, nil, "NoSuchOption"},
		{"tags", `[ "web" "role:db" ]`, func(n *tfhosts.SetupNode) { n.Tags = []string{"web", "role:db"} }, ""},
		{"buildOnTarget", "true", func(n *tfhosts.SetupNode) { n.Runner.BuildOn = "target" }, ""},
		{"replaceUnknownProfiles", "false", func(n *tfhosts.SetupNode) { n.Runner.ReplaceUnknown = new(false) }, ""},
		{"privilegeEscalationCommand", `[ "doas" ]`, func(n *tfhosts.SetupNode) { n.Runner.Become = []string{"doas"} }, ""},
		{"privilegeEscalationCommand", `[ ]`, func(n *tfhosts.SetupNode) { n.Runner.Become = []string{"env"} }, ""},
		{"allowLocalDeployment", "true", nil, ""},
		{"fromTheFuture", `throw "not needed"`, nil, "fromTheFuture"},
		{"keys.k.keyCommand", `[ "pass" ]`, key(func(*tfhosts.Key) {}), ""},
		{"keys.k.keyFile", `/etc/k`, key(func(k *tfhosts.Key) { k.Command, k.File = nil, "/etc/k" }), ""},
		{"keys.k.name", `"other"` + pass, key(func(k *tfhosts.Key) { k.Path = "/run/keys/other" }), ""},
		{"keys.k.destDir", `"/var/keys"` + pass, key(func(k *tfhosts.Key) { k.Path = "/var/keys/k" }), ""},
		{"keys.k.path", `"/k"` + pass, key(func(k *tfhosts.Key) { k.Path = "/k" }), ""},
		{"keys.k.user", `"app"` + pass, key(func(k *tfhosts.Key) { k.Owner = "app" }), ""},
		{"keys.k.group", `"app"` + pass, key(func(k *tfhosts.Key) { k.Group = "app" }), ""},
		{"keys.k.permissions", `"440"` + pass, key(func(k *tfhosts.Key) { k.Mode = "0440" }), ""},
		{"keys.k.uploadAt", `"post-activation"` + pass, key(func(k *tfhosts.Key) { k.When = tfhosts.KeyAfter }), ""},
		{"keys.k.fromTheFuture", "1" + pass, key(func(*tfhosts.Key) {}), "keys.*.fromTheFuture"},
	}
	// The options in src/nix/hive/options.nix. TestMetaOfAHive and TestTextOfAKey have the others.
	wantComplete(t, settings, "targetHost", "targetPort", "targetUser", "allowLocalDeployment", "buildOnTarget", "tags", "replaceUnknownProfiles",
		"privilegeEscalationCommand", "sshOptions", "name", "keyFile", "keyCommand", "destDir", "path", "user", "group", "permissions", "uploadAt")
	trySettings(t, ".#colmenaHive", settings, func(nodes string) string { return "colmenaHive = makeHive {" + nodes + "};" },
		`{ name = %q; toplevel = throw "not needed"; deployment = { %s }; }`,
		tfhosts.SetupNode{Node: tfhosts.Node{Username: "root"}, Runner: tfhosts.NodeSettings{Substitute: new(true)}})
}

func TestEverySettingOfDeployRS(t *testing.T) {
	t.Parallel()
	settings := []setting{
		{"hostname", `"192.0.2.1"`, func(n *tfhosts.SetupNode) { n.Host = "192.0.2.1" }, ""},
		{"sshUser", `"admin"`, func(n *tfhosts.SetupNode) { n.Username = "admin" }, ""},
		{"sshOpts", `[ "-p" "23" ]`, options("Port=23"), ""},
		{"user", `"root"`, nil, ""},
		{"user", `"app"`, nil, "app"},
		{"sudo", `"doas -u"`, func(n *tfhosts.SetupNode) { n.Runner.Become = []string{"doas", "-u", "root"} }, ""},
		{"interactiveSudo", "true", nil, ""}, // tf-hosts asks whenever sudo needs a password
		{"fastConnection", "true", func(n *tfhosts.SetupNode) { n.Runner.Substitute = new(false) }, ""},
		{"autoRollback", "false", func(n *tfhosts.SetupNode) { n.Runner.OnDegraded = "" }, "autoRollback"},
		{"magicRollback", "false", func(n *tfhosts.SetupNode) { n.Runner.Guard = new(false) }, ""},
		{"magicRollback", "null", nil, ""},
		{"remoteBuild", "true", func(n *tfhosts.SetupNode) { n.Runner.BuildOn = "target" }, ""},
		{"confirmTimeout", "60", func(n *tfhosts.SetupNode) { n.Runner.Limits.Guard = 60 }, ""},
		{"activationTimeout", "600", func(n *tfhosts.SetupNode) { n.Runner.Limits.Activate = 600 }, ""},
		{"tempPath", `"/root"`, nil, "tempPath"},
		{"profilesOrder", `[ "system" "home" ]; profiles.home = { }`, nil, "home"},
		{"profiles.system.profilePath", `"/nix/var/nix/profiles/system"`, nil, ""},
		{"profiles.system.profilePath", `"/nix/var/nix/profiles/other"`, nil, "profilePath"},
		{"fromTheFuture", "1", nil, "fromTheFuture"},
	}
	// The fields in src/data.rs. TestSystemIsThatOfTheOldTool has "path".
	wantComplete(t, settings, "sshUser", "user", "sshOpts", "fastConnection", "autoRollback", "confirmTimeout", "activationTimeout", "tempPath",
		"magicRollback", "sudo", "remoteBuild", "interactiveSudo", "hostname", "profilesOrder", "profilePath")
	trySettings(t, ".#deploy.nodes", settings, func(nodes string) string { return "deploy.nodes = {" + nodes + "};" },
		`{ hostname = %q; } // { profiles.system.path.name = "activatable-nixos-system-a"; %s }`,
		tfhosts.SetupNode{Node: tfhosts.Node{Username: tfhosts.OwnLogin}, Runner: tfhosts.NodeSettings{Substitute: new(true), OnDegraded: "rollback"}})
}

func TestMetaOfAHive(t *testing.T) {
	t.Parallel()
	f := newFlake(t, `colmenaHive = makeHive {
	  meta = { name = "x"; description = "y"; allowApplyAll = false; machinesFile = "/etc/machines"; fromTheFuture = 1; };
	  a = { }; "a b" = { };
	};`)
	s := f.mustPlan(from(".#colmenaHive"), "*", "SSH_CONFIG_FILE=/config")
	if want := (tfhosts.HiveSettings{NeedsSelection: true, MachinesFile: "/etc/machines"}); s.Hive != want {
		t.Errorf("got %+v, want %+v", s.Hive, want)
	}
	if f.count("meta.fromTheFuture") != 1 || f.count(`"a b"`) != 1 || f.count("SSH_CONFIG_FILE") != 1 || len(f.messages) != 3 {
		t.Errorf("warnings: %q", f.messages)
	}
}

func TestSystemIsThatOfTheOldTool(t *testing.T) {
	t.Parallel()
	f := newFlake(t, `
	nixosConfigurations = builtins.mapAttrs (name: _: system name) { a = 1; a-prod = 1; db = 1; web = 1; home = 1; };
	colmenaHive = makeHive { db.name = "db-with-postgresql"; };
	colmena = _: { old.name = "old"; };
	deploy = { sshUser = "all"; sshOpts = [ "-p3" ]; nodes = with self.nixosConfigurations; {
	  prod-web = { hostname = "1"; profiles.system.path = activate.nixos web; };
	  a = { hostname = "2"; profiles.system.path = activate.old a-prod.config.system.build.toplevel; };
	  home = { hostname = "3"; profiles.me.path = activate.custom (drv "home-manager-generation") ""; };
	  deck = { hostname = "6"; profiles.system = { user = "me"; path = activate.custom (drv "home-manager-generation") ""; }; };
	  mac = { hostname = "4"; profiles.system.path = { system = "aarch64-darwin"; name = "activatable-darwin-system"; }; };
	  named = {
	    hostname = "5"; sshUser = "node"; sshOpts = [ "-p2" ];
	    profiles.os = { sshUser = "profile"; sshOpts = [ "-p1" ]; path = activate.custom db.config.system.build.toplevel "reboot"; };
	  };
	}; };`)
	f.write("hive.nix", `{ "file.example".name = "file"; }`)
	s := f.mustPlan(`{"version": 1, "nodes_from": [".#colmenaHive", ".#colmena", "hive.nix", ".#deploy.nodes"]}`, "*")
	got := map[string]string{}
	for name := range s.Nodes {
		got[name] = strings.TrimPrefix(f.systemOf(s, name), "nixos-system-")
	}
	want := map[string]string{"db": "db-with-postgresql-pure", "old": "old-pure", "file.example": "file-impure", "prod-web": "web", "a": "a-prod", "named": "db"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("systems (-want +got):\n%s", diff)
	}
	if n := s.Nodes["named"]; n.Username != "profile" || n.SSHOpts != `["Port=1","Port=2","Port=3"]` {
		t.Errorf("the settings of a profile do not come first: %+v", n.Node)
	}
	if f.count("deck: ", "2 other") != 1 || f.count("activation script") != 1 {
		t.Errorf("warnings: %q", f.messages)
	}
}

func TestSetupFileOverridesTheFlake(t *testing.T) {
	t.Parallel()
	f := newFlake(t, `
	colmenaHive = makeHive {
	  a.deployment = { targetPort = 23; buildOnTarget = true; tags = [ "web" ]; };
	  b.deployment = { targetUser = null; buildOnTarget = true; };
	  both.deployment = { targetHost = null; tags = [ "colmena" ]; };
	  laptop.deployment.targetHost = null;
	  local.deployment.targetHost = null;
	  off = throw "not needed";
	};
	deploy.nodes.both = { hostname = "192.0.2.3"; profiles.system.path = activate.nixos (system "both"); };`)
	s := f.mustPlan(`{"version": 1, "nodes_from": [".#colmenaHive", ".#deploy.nodes"], "ssh": {"ssh_opts": ["ProxyJump=j"]}, "nodes": {
	  "a": {"host": "192.0.2.1", "tags": ["mine"], "runner": {"build_on": "deployer"}}, "laptop": {"host": "192.0.2.2"}, "off": {"enable": false},
	  "own": {"nixos_conf": "./own.nix", "host": "own"}, "gone": {"host": "gone"}}}`, "*", "SSH_USER=ann")
	got := map[string]string{}
	for name, n := range s.Nodes {
		got[name] = fmt.Sprint(n.NixosConf, " ", n.Username, "@", n.Host, " ", n.SSHOpts, n.Tags, n.Runner.BuildOn)
	}
	want := map[string]string{
		"a":      `.#colmenaHive.nodes.a ann@192.0.2.1 ["ProxyJump=j","Port=23"][web mine]deployer`,
		"b":      `.#colmenaHive.nodes.b ann@b ["ProxyJump=j"][]target`,
		"both":   `.#deploy.nodes.both ann@192.0.2.3 ["ProxyJump=j"][colmena]`,
		"laptop": `.#colmenaHive.nodes.laptop ann@192.0.2.2 ["ProxyJump=j"][]`,
		"own":    `./own.nix ann@own ["ProxyJump=j"][]`,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("nodes (-want +got):\n%s", diff)
	}
	if f.count(`"gone"`) != 1 || len(f.messages) != 1 {
		t.Errorf("warnings: %q", f.messages)
	}
}

func TestNodeOfBothToolsIsNamedIfItsAddressesDiffer(t *testing.T) {
	t.Parallel()
	f := newFlake(t, `
	colmenaHive = makeHive { same = { }; differs = { }; };
	deploy.nodes.same = { hostname = "same"; profiles.system.path = activate.nixos (system "same"); };
	deploy.nodes.differs = { hostname = "192.0.2.3"; profiles.system.path = activate.nixos (system "differs"); };`)
	s := f.mustPlan(`{"version": 1, "nodes_from": [".#colmenaHive", ".#deploy.nodes"]}`, "*")
	if host := s.Nodes["differs"].Host; host != "differs" {
		t.Errorf("the address is %q, want that of the first entry", host)
	}
	if f.count("differs: ", "different addresses") != 1 || f.count("other node") != 0 || len(f.messages) != 1 {
		t.Errorf("warnings: %q", f.messages)
	}
}

func TestOnlyNeededNodesAreEvaluated(t *testing.T) {
	t.Parallel()
	f := newFlake(t, `colmenaHive = makeHive (builtins.mapAttrs (name: tags: builtins.trace "read ${name}" { inherit name; deployment.tags = tags; }) {
	  a = [ "web" ]; b = [ ]; c = [ ]; state = [ ];
	});`)
	const text = `{"version": 1, "nodes_from": ".#colmenaHive", "self_backend": {"node": "state"}}`
	for _, c := range []struct{ on, evaluated, read string }{
		{"a", "a state", "a state"}, {"a", "", "a state"}, {"!b", "c", "a c state"}, {"@web", "b", "a b c state"}, {"*", "", "a b c state"},
	} {
		s := f.mustPlan(text, c.on)
		if c.on == "a" {
			f.systemOf(s, "a") // the same process has evaluated it
		}
		evaluated := regexp.MustCompile(`read (\w+)`).FindAllString(strings.Join(slices.Sorted(slices.Values(f.messages)), " "), -1)
		read := slices.DeleteFunc(tfhosts.SortedNames(s.Nodes), func(name string) bool { return s.Nodes[name].Unread != nil })
		if strings.ReplaceAll(strings.Join(evaluated, " "), "read ", "") != c.evaluated || strings.Join(read, " ") != c.read || len(s.Nodes) != 4 {
			t.Errorf("--on %s: evaluated %q and read %q, want %q and %q", c.on, evaluated, read, c.evaluated, c.read)
		}
	}
}

func TestSlowLastGoodSettings(t *testing.T) {
	t.Parallel()
	hive := func(a, b string) string {
		return `colmenaHive = makeHive { a.deployment.targetHost = ` + a + `; b.deployment.targetHost = ` + b + `; };`
	}
	f := newFlake(t, hive(`"old"`, `"b"`))
	const text = `{"version": 1, "nodes_from": ".#colmenaHive", "nodes": {"a": {}}}`
	want := func(host string, warnings int, env ...string) {
		t.Helper()
		s := load(t, f.options(text, setup.Need{On: []string{"a"}}, env...))
		if a := s.Nodes["a"]; a.Host != host || (a.Unread != nil) != (host == "") || f.count("typo") != warnings {
			t.Errorf("host %q, want %q; %v; %q", a.Host, host, a.Unread, f.messages)
		}
	}
	want("old", 0)
	f.edit(hive(`"new"`, `typo`)) // this breaks the whole flake
	want("old", 1)
	f.edit(hive(`"new"`, `throw "typo"`))
	want("new", 0)
	f.mustPlan(text, "a")
	f.mustPlan(text, "!b")
	for _, on := range []string{"*", "b", "@tag"} {
		if _, err := f.plan(text, on); tfhosts.ExitCodeOf(err) != tfhosts.ExitFailed || !strings.Contains(err.Error(), "typo") {
			t.Errorf("--on %s: %v", on, err)
		}
	}
	f.edit(hive(`"old"`, `"b"`))
	want("old", 0)
	f.edit(hive(`throw "typo"`, `"b"`))
	want("old", 1)
	if _, err := f.plan(text, "a"); err == nil {
		t.Error("a plan uses the last good settings")
	}
	if s := load(t, f.options(text, setup.Need{On: []string{"*"}, IfBroken: setup.LeaveUnread})); s.Nodes["a"].Unread == nil || s.Nodes["b"].Host != "b" {
		t.Errorf("for a saved plan: %+v", s.Nodes)
	}

	f.home = t.TempDir() // another machine
	for on, fails := range map[string]bool{"@tag": true, "!@tag": true, "@tag,!a": false, "*": false} {
		if _, err := setup.Load(t.Context(), f.options(text, setup.Need{On: []string{on}})); (err != nil) != fails {
			t.Errorf("exec --on %s, while the tags of a are unknown: %v", on, err)
		}
	}
	f.edit("colmenaHive = typo;")
	want("", 1)
	want("given", 1, `SSH_NODES={"a": {"host": "given"}}`)
}

func TestTwoNodesAtOneAddress(t *testing.T) {
	t.Parallel()
	f := newFlake(t, `colmenaHive = makeHive { a = { }; copy.deployment.targetHost = "a"; };`)
	load(t, f.options(from(".#colmenaHive"), setup.Need{On: []string{"*"}}))
	got := problemsOf(t, f.options(from(".#colmenaHive"), setup.Need{On: []string{"*"}, IfBroken: setup.Fail}))
	if len(got) != 1 || !strings.HasPrefix(got[0].Path, ".#colmenaHive.nodes.copy") {
		t.Errorf("got %v, want one problem in the hive", got)
	}
}

func TestTextOfAKey(t *testing.T) {
	t.Parallel()
	f := newFlake(t, `colmena.a.deployment.keys = let secret = "MAR" + "KER\n"; in { good.text = builtins.trace secret secret; bad.text = throw secret; };`)
	for range 2 { // the second time, the settings come from the cache
		keys := f.mustPlan(from(".#colmena"), "*").Nodes["a"].Keys
		if text, err := keys["good"].Text(t.Context()); err != nil || string(text) != "MARKER\n" {
			t.Errorf("text = %q, %v", text, err)
		}
		if _, err := keys["bad"].Text(t.Context()); err == nil || strings.Contains(err.Error(), "MARKER") || f.count("MARKER") > 0 {
			t.Errorf("%v; %q", err, f.messages)
		}
	}
	files := 0
	err := fs.WalkDir(os.DirFS(f.home), ".", func(path string, d fs.DirEntry, err error) error {
		if text, err := os.ReadFile(filepath.Join(f.home, path)); bytes.Contains(text, []byte("MARKER")) {
			t.Errorf("%s has the text", path)
		} else if err == nil {
			files++
		}
		return err
	})
	if err != nil || files < 3 {
		t.Errorf("searched %d files: %v", files, err)
	}
}

// Nix prefers a package to an output with the same name. Only newer versions can ask for the output itself.
func TestSlowPackageNamedLikeTheOutput(t *testing.T) {
	t.Parallel()
	f := newFlake(t, `colmena.a = { }; deploy.nodes.a = { hostname = "a"; profiles.system.path = activate.nixos (system "a"); };
	legacyPackages = builtins.mapAttrs (_: _: { colmena = drv "colmena"; deploy = drv "deploy"; }) { x86_64-linux = 1; aarch64-linux = 1; };`)
	for _, set := range []string{".#colmena", ".#deploy.nodes"} {
		s, err := f.plan(from(set), "*")
		if version, _ := f.client.Version(t.Context()); strings.HasPrefix(version, "2.8.") {
			if err == nil || !strings.Contains(err.Error(), "rename") {
				t.Errorf("%s: %v", set, err)
			}
		} else if err != nil || len(s.Nodes) != 1 {
			t.Errorf("%s: %v", set, err)
		}
	}
}

func TestHiveWithoutColmena(t *testing.T) {
	f := newFlake(t, `colmena.a = { };`)
	bin := t.TempDir()
	path, err := exec.LookPath("nix")
	if err := errors.Join(err, os.Symlink(path, filepath.Join(bin, "nix"))); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin)
	if _, err := f.plan(from(".#colmena"), "*"); err == nil || errors.Is(err, nix.ErrNotInstalled) || !strings.Contains(err.Error(), "colmena") {
		t.Errorf("got %v, want an error about colmena", err)
	}
}

func TestInvalidNodesFrom(t *testing.T) {
	for _, value := range []string{`".#nixosConfigurations"`, `"flake.nix"`, `"."`, `"-x#colmena"`, `".#colmenaHive.nodes.a"`, `"https://a:b@example.org/x#colmena"`, `1`} {
		for _, p := range problemsOf(t, write(t, `{"version": 1, "circuits": ["c"], "nodes_from": `+value+`}`)) {
			if p.Path != "$.nodes_from" {
				t.Errorf("%s: %v", value, p)
			}
		}
	}
}

func TestNamesWithoutAnEvaluationAreThoseOfTheLastRun(t *testing.T) {
	t.Parallel()
	const text = `{"version": 1, "nodes_from": ".#colmenaHive"}`
	f := newFlake(t, `colmenaHive = makeHive { old = { }; };`)
	f.mustPlan(text, "old")
	f.edit(`colmenaHive = makeHive { new = { }; };`)
	o := f.options(text, setup.Need{})
	o.WithoutEvaluation = true
	s, err := setup.Load(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	if got := tfhosts.SortedNames(s.Nodes); !slices.Equal(got, []string{"old"}) {
		t.Errorf("nodes = %q", got)
	}
}

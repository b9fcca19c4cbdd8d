package nix_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// libRow is an expression that uses the functions of the library. It can also use callers (the directory with
// test fleets), pkgs (a small replacement for nixpkgs) and env, which returns a getEnv.
type libRow struct {
	name, expr string
	want       string // JSON
	fails      string // a part of the error: the argument that is wrong
}

const (
	fleetNix    = `caller = callers + "/fleet.nix"; getEnv = env { };`
	defaultHTTP = `"lock_method":"LOCK","unlock_method":"UNLOCK","update_method":"POST"`
)

var libRows = []libRow{
	{name: "the first verb", expr: `(builtins.head verbs).name`, want: `"apply"`},

	{name: "environment without variables", expr: `envConfig { getEnv = env { }; }`, want: `{"ssh":{},"nodes":{}}`},
	{name: "SSH_USER", expr: `(envConfig { getEnv = env { SSH_USER = "deploy"; }; }).ssh`, want: `{"username":"deploy"}`},
	{
		name: "an empty field of SSH_NODES",
		expr: `(envConfig { getEnv = env { SSH_NODES = ''{"a.b":{"host":"h","username":"","ssh_opts":["Port=1"]}}''; }; }).nodes`,
		want: `{"a.b":{"host":"h","ssh_opts":["Port=1"]}}`,
	},
	{name: "an unknown field of SSH_NODES", expr: `(envConfig { getEnv = env { SSH_NODES = ''{"a":{"hots":"h"}}''; }; }).nodes`, fails: "SSH_NODES: a:"},
	{name: "SSH_NODES that is a list", expr: `(envConfig { getEnv = env { SSH_NODES = "[]"; }; }).nodes`, fails: "SSH_NODES:"},
	{name: "SSH_NODES with a node that is a word", expr: `(envConfig { getEnv = env { SSH_NODES = ''{"a":"h"}''; }; }).nodes`, fails: "SSH_NODES: a:"},

	{name: "backend by default", expr: `httpBackend { getEnv = env { }; }`, want: `{"address":"http://localhost:8080/state/project1/example","pinned":false,` + defaultHTTP + `}`},
	{name: "TF_HTTP_ADDRESS pins", expr: `httpBackend { getEnv = env { TF_HTTP_ADDRESS = "https://s/x"; }; }`, want: `{"address":"https://s/x","pinned":true,` + defaultHTTP + `}`},
	{name: "TF_HTTP_ADDRESS on loopback", expr: `httpBackend { getEnv = env { TF_HTTP_ADDRESS = "http://127.0.0.1:8080/x"; }; }`, want: `{"address":"http://127.0.0.1:8080/x","pinned":true,` + defaultHTTP + `}`},
	{name: "plain HTTP is a decision of the user's", expr: `httpBackend { getEnv = env { }; address = "http://s/x"; }`, want: `{"address":"http://s/x","pinned":false,` + defaultHTTP + `}`},
	{name: "a given address does not pin", expr: `(httpBackend { getEnv = env { }; address = "http://s/x"; }).pinned`, want: `false`},
	{name: "an address that is said to be pinned", expr: `(httpBackend { getEnv = env { }; address = "http://s/x"; pinned = true; }).pinned`, want: `true`},
	{
		name: "TF_HTTP_ADDRESS wins, and another address has no lock address",
		expr: `httpBackend { getEnv = env { TF_HTTP_ADDRESS = "https://s/x"; }; address = "https://t/y"; lock_address = "https://t/y/lock"; unlock_address = "https://t/y/lock"; lock_method = "POST"; }`,
		want: `{"address":"https://s/x","pinned":true,"lock_method":"POST","unlock_method":"UNLOCK","update_method":"POST"}`,
	},
	{
		name: "TF_HTTP_ADDRESS of the same address keeps the lock address",
		expr: `(httpBackend { getEnv = env { TF_HTTP_ADDRESS = "https://t/y"; }; address = "https://t/y"; lock_address = "https://t/y/lock"; unlock_address = "https://t/y/lock"; }).lock_address`,
		want: `"https://t/y/lock"`,
	},
	{name: "a password file is a text", expr: `(httpBackend { getEnv = env { }; username = "u"; password_file = "~/password"; }).password_file`, want: `"~/password"`},
	{name: "a password file in the store", expr: `(httpBackend { getEnv = env { }; password_file = callers + "/fleet.nix"; }).password_file`, fails: "http_backend.password_file:"},
	{name: "a client key in the store", expr: `(httpBackend { getEnv = env { }; key_file = "${callers}"; }).key_file`, fails: "http_backend.key_file:"},
	{name: "a password", expr: `httpBackend { getEnv = env { }; password = "x"; }`, fails: "http_backend.password"},
	{name: "user information", expr: `httpBackend { getEnv = env { }; address = "http://u:p@s/x"; }`, fails: "http_backend.address"},

	{
		name: "TF_HTTP_ variables by default",
		expr: `httpEnvironment (httpBackend { getEnv = env { }; address = "http://s/x"; })`,
		want: `{"TF_HTTP_ADDRESS":"http://s/x","TF_HTTP_LOCK_ADDRESS":"http://s/x","TF_HTTP_LOCK_METHOD":"LOCK","TF_HTTP_RETRY_MAX":"2","TF_HTTP_RETRY_WAIT_MAX":"30","TF_HTTP_RETRY_WAIT_MIN":"1","TF_HTTP_UNLOCK_ADDRESS":"http://s/x","TF_HTTP_UNLOCK_METHOD":"UNLOCK","TF_HTTP_UPDATE_METHOD":"POST"}`,
	},
	{
		name: "TF_HTTP_ variables of GitLab",
		expr: `(e: [ e.TF_HTTP_LOCK_ADDRESS e.TF_HTTP_LOCK_METHOD e.TF_HTTP_UNLOCK_METHOD e.TF_HTTP_USERNAME (e ? TF_HTTP_PASSWORD) ]) (httpEnvironment (httpBackend { getEnv = env { }; address = "http://s/x"; lock_address = "http://s/x/lock"; unlock_address = "http://s/x/lock"; lock_method = "POST"; unlock_method = "DELETE"; username = "u"; password_file = "p"; }))`,
		want: `["http://s/x/lock","POST","DELETE","u",false]`,
	},

	{name: "a group's address", expr: `(groupBackend "g" { address = "http://h:8080/state/p/x"; }).address`, want: `"http://h:8080/state/p/x-g"`},
	{name: "a group before a query", expr: `(groupBackend "g" { address = "http://h/s?a=/b"; }).address`, want: `"http://h/s-g?a=/b"`},
	{name: "a group before a final slash", expr: `(groupBackend "g" { address = "http://h/s/"; lock_address = "http://h/s//lock"; }).lock_address`, want: `"http://h/s-g//lock"`},
	{name: "a group and the locks of GitLab", expr: `(groupBackend "g" { address = "https://g/p/1/x"; unlock_address = "https://g/p/1/x/lock"; }).unlock_address`, want: `"https://g/p/1/x-g/lock"`},
	{name: "a group without a path", expr: `groupBackend "g" { address = "http://h/"; }`, fails: "http_backend.address:"},
	{name: "a group with a path in the query alone", expr: `groupBackend "g" { address = "http://h?s=/x"; }`, fails: "http_backend.address:"},
	{name: "a group with a lock elsewhere", expr: `groupBackend "g" { address = "http://h/s"; lock_address = "http://h/s2"; }`, fails: "http_backend.lock_address:"},

	{name: "a node's file", expr: `(import (writeConfig { root = callers; caller = "fleet.nix"; node = "prod.app1"; })).node`, want: `"app1"`},
	{name: "a node's file where the caller stays", expr: `(import (writeConfig { caller = callers + "/fleet.nix"; node = "prod.app1"; })).node`, want: `"app1"`},
	{
		name: "a node's file has the arguments that it was written with",
		expr: `(import (writeConfig { root = callers; caller = "fleet.nix"; node = "prod.app1"; args = { text = "a\"b\\c\${d} $$ \n\t\r ü"; list = [ 1 1.5 null true { } ]; }; })).args`,
		want: `{"text":"a\"b\\c${d} $$ \n\t\r ü","list":[1,1.5,null,true,{}]}`,
	},
	{name: "a node's file of the effect", expr: `import (writeConfig { root = callers; caller = "effects.nix"; node = "a.b"; })`, want: `"the system of tf-hosts"`},
	{name: "a node's file of another effect and a single node", expr: `import (writeConfig { root = callers; caller = "effects.nix"; node = "single"; effect = "other"; multiNode = false; })`, want: `"the system of other"`},
	{name: "a node's file is named after the node", expr: `builtins.match "/nix/store/[a-z0-9]+-prod.app1.nix" (writeConfig { root = callers; caller = "fleet.nix"; node = "prod.app1"; }) != null`, want: `true`},
	{name: "a node's file keeps its sources", expr: `builtins.attrValues (builtins.getContext (builtins.readFile (writeConfig { root = callers; caller = "fleet.nix"; node = "prod.app1"; }))) != [ ]`, want: `true`},
	{name: "arguments that must be built", expr: `writeConfig { root = callers; caller = "fleet.nix"; node = "a"; args.bash = "${pkgs.bash}"; }`, fails: "writeConfig:"},
	{name: "arguments that cannot be JSON", expr: `writeConfig { root = callers; caller = "fleet.nix"; node = "a"; args.f = x: x; }`, fails: "to JSON"},
	{name: "a caller nowhere", expr: `writeConfig { caller = "fleet.nix"; node = "a"; }`, fails: "writeConfig:"},

	{name: "published names that are enabled", expr: `import (publishedNames { root = callers; caller = "fleet.nix"; }) { enabled = [ "prod.app2" ]; }`, want: `["prod.app2"]`},
	{name: "published names without the disabled", expr: `import (publishedNames { root = callers; caller = "fleet.nix"; }) { disabled = [ "prod.app2" ]; }`, want: `["prod.app1"]`},
	{name: "published names of a submission that says nothing", expr: `import (publishedNames { root = callers; caller = "fleet.nix"; }) { }`, want: `["prod.app1","prod.app2"]`},
	{name: "published names of the caller's own", expr: `import (publishedNames { root = callers; caller = "effects.nix"; }) { keep = [ "x" ]; }`, want: `["x"]`},

	{name: "setup: bootstrap is true", expr: `(setupOf { ` + fleetNix + ` }).bootstrap`, want: `true`},
	{name: "setup: bootstrap of the settings", expr: `(setupOf { ` + fleetNix + ` settings.bootstrap = false; }).bootstrap`, want: `false`},
	{name: "setup: the version", expr: `(setupOf { ` + fleetNix + ` }).version`, want: `1`},
	{name: "setup: settings win, members of members too", expr: `(setupOf { ` + fleetNix + ` settings.runner.limits.copy = 6; }).runner`, want: `{"parallelism":3,"limits":{"copy":6}}`},
	{name: "setup: nixos_conf is a file", expr: `(s: (import s.nodes."prod.app1".nixos_conf).node) (setupOf { ` + fleetNix + ` })`, want: `"app1"`},
	{name: "setup: a nixos_conf of its own stays", expr: `(setupOf { ` + fleetNix + ` }).nodes."prod.app2"`, want: `{"nixos_conf":"./app2.nix","host":"192.0.2.2"}`},
	{name: "setup: evaluated", expr: `builtins.match "/nix/store/[a-z0-9]+-app1.drv" (setupOf { ` + fleetNix + ` evaluate = true; }).nodes."prod.app1".nixos_conf != null`, want: `true`},
	{name: "setup: the garbage collector keeps the derivations of evaluated systems, unbuilt", expr: `builtins.attrValues (builtins.getContext (setupOf { ` + fleetNix + ` evaluate = true; }).nodes."prod.app1".nixos_conf)`, want: `[{"path":true}]`},
	{
		name: "setup: layers of SSH",
		expr: `(s: [ s.ssh s.nodes."prod.app1".username s.nodes."prod.app1".host s.nodes."prod.app2".username ]) (setupOf { caller = callers + "/fleet.nix"; getEnv = env { SSH_USER = "user"; SSH_NODES = ''{"prod.app1":{"host":"h"},"prod.app2":{"username":"x"}}''; }; })`,
		want: `[{"username":"user","key_file":"~/key"},"entry","h","x"]`,
	},
	{
		name: "setup: everybody's own login",
		expr: `map (vars: (setupOf { caller = callers + "/own-login.nix"; getEnv = env vars; }).nodes.app.username) [ { } { SSH_USER = "ann"; } ]`,
		want: `[null,"ann"]`,
	},
	{name: "setup: SSH_NODES of a node that is not there", expr: `setupOf { caller = callers + "/fleet.nix"; getEnv = env { SSH_NODES = ''{"prod.app3":{}}''; }; }`, fails: "SSH_NODES:"},
	{name: "setup: the caller's groups", expr: `builtins.mapAttrs (_: n: n.group or null) (setupOf { ` + fleetNix + ` }).nodes`, want: `{"prod.app1":"own","prod.app2":null}`},
	{name: "setup: other groups replace the caller's", expr: `builtins.mapAttrs (_: n: n.group or null) (setupOf { ` + fleetNix + ` groups.web = [ "prod.app2" ]; }).nodes`, want: `{"prod.app1":null,"prod.app2":"web"}`},
	{name: "setup: a group of a node that is not there", expr: `(setupOf { ` + fleetNix + ` groups.web = [ "prod.app3" ]; }).nodes`, fails: "groups.web:"},
	{name: "setup: a single node", expr: `(setupOf { caller = callers + "/effects.nix"; effect = "other"; multiNode = false; getEnv = env { }; }).nodes.single.group`, want: `"g"`},
	{name: "setup: an unknown key of the plan", expr: `setupOf { caller = callers + "/wrong.nix"; args = { nodes = { }; runer = { }; }; getEnv = env { }; }`, fails: "runer"},
	{name: "setup: an unknown key of a node", expr: `setupOf { caller = callers + "/wrong.nix"; args.nodes.a = { nixos_conf = "x"; hots = "h"; }; getEnv = env { }; }`, fails: "nodes.a:"},
	{name: "setup: a node without a system", expr: `setupOf { caller = callers + "/wrong.nix"; args.nodes.a = { host = "h"; }; getEnv = env { }; }`, fails: "nodes.a"},
	{name: "setup: a key in the store", expr: `setupOf { caller = callers + "/wrong.nix"; args.nodes.a = { nixos_conf = "x"; key_file = "/nix/store/key"; }; getEnv = env { }; }`, fails: "nodes.a.key_file:"},
	{name: "setup: a secret file in the store", expr: `setupOf { caller = callers + "/wrong.nix"; args.nodes.a = { nixos_conf = "x"; keys.k.file = "/nix/store/key"; }; getEnv = env { }; }`, fails: "nodes.a.keys.k.file:"},
	{name: "setup: the text of a secret", expr: `setupOf { caller = callers + "/wrong.nix"; args.nodes.a = { nixos_conf = "x"; keys.k.text = "secret"; }; getEnv = env { }; }`, fails: "nodes.a.keys.k:"},
	{name: "setup: a key of all in the store", expr: `setupOf { caller = callers + "/wrong.nix"; args = { nodes = { }; ssh.key_file = "/nix/store/key"; }; getEnv = env { }; }`, fails: "ssh.key_file:"},

	{name: "tfRun keeps the caller's groups", expr: `builtins.mapAttrs (_: n: n.group or null) (tfRun { inherit pkgs; ` + fleetNix + ` }).setup.nodes`, want: `{"prod.app1":"own","prod.app2":null}`},
	{name: "tfRun takes no groups", expr: `tfRun { inherit pkgs; ` + fleetNix + ` groups = { }; }`, fails: "tfRun"},
	{name: "tfRun: the shell is one of the store", expr: `builtins.match "/nix/store/.*/bin/bash" (tfRun { inherit pkgs; ` + fleetNix + ` }).setup.bash != null`, want: `true`},
	{name: "mkSetup: the groups of the setup", expr: `(mkSetup { inherit pkgs; ` + fleetNix + ` groups.web = [ "prod.app1" ]; }).setup.nodes."prod.app1".group`, want: `"web"`},
	{
		name: "nixos-anywhere comes only with a setup that may need it",
		expr: `map (p: builtins.match ".*nixos-anywhere.*" p.text != null) [ (programFor pkgs) (tfRun { inherit pkgs; ` + fleetNix + ` })
			(tfRun { inherit pkgs; setup.nodes.a.install."with" = "nixos-anywhere"; }) ]`,
		want: `[true,false,true]`,
	},
	{name: "mkSetup: an app for each verb", expr: `builtins.length (builtins.attrNames (mkSetup { inherit pkgs; ` + fleetNix + ` }).apps) == 3 + 2 * builtins.length verbs`, want: `true`},
}

// TestLibrary evaluates the library without nixpkgs and environment variables, and builds nothing.
func TestLibrary(t *testing.T) {
	t.Parallel()
	requireNix(t)
	var all strings.Builder
	var want []json.RawMessage
	var names []string
	for i, row := range libRows {
		if row.want == "" {
			continue
		}
		fmt.Fprintf(&all, "(%s)\n", row.expr)
		want = append(want, json.RawMessage(row.want))
		names = append(names, fmt.Sprintf("%d %s", i, row.name))
	}
	var got []json.RawMessage
	text := evaluate(t, "["+all.String()+"]")
	if err := json.Unmarshal([]byte(text), &got); err != nil || len(got) != len(want) {
		t.Fatalf("%d values of %d rows: %v", len(got), len(want), err)
	}
	for i := range want {
		if diff := cmp.Diff(compact(t, want[i]), compact(t, got[i])); diff != "" {
			t.Errorf("%s (-want +got):\n%s", names[i], diff)
		}
	}
	for _, row := range libRows {
		if row.fails == "" {
			continue
		}
		res := run(".", nil, evaluateArgv(row.expr)...)
		if res.code == 0 || !strings.Contains(res.stderr, row.fails) {
			t.Errorf("%s: %s\ngives %s%s\nwant an error that says %q", row.name, row.expr, res.stdout, res.stderr, row.fails)
		}
	}
}

// Like a lazy tree of Determinate Nix, the source of this test has a path that does not follow from its content.
func TestLibraryCopiesLazySources(t *testing.T) {
	t.Parallel()
	requireNix(t)
	lazy := strings.TrimSpace(must(t, ".", "nix-build", "--no-out-link", "-E", `derivation { name = "source"; system = builtins.currentSystem;
		builder = "/bin/sh"; args = [ "-c" "/bin/cp -r ${./testdata/callers} $out" ]; }`))
	var files []string
	text := evaluate(t, `let
		lazy = builtins.storePath "`+lazy+`";
		run = tfRun { inherit pkgs; caller = lazy + "/fleet.nix"; settings.bash = "`+lazy+`/bash"; };
	in [
		(writeConfig { root = lazy; caller = "fleet.nix"; node = "a"; args.other = callers; })
		(publishedNames { root = callers; caller = "fleet.nix"; args.input = lazy; })
		run.setup.nodes."prod.app1".nixos_conf
		run.setupFile.drvPath
	]`)
	if err := json.Unmarshal([]byte(text), &files); err != nil {
		t.Fatal(err)
	}
	for i, file := range files {
		references := must(t, ".", "nix-store", "--query", "--references", file)
		content := must(t, ".", "cat", file)
		if strings.Contains(content+references, lazy) || !strings.Contains(references, "-source\n") {
			t.Errorf("%s does not use a copy of %s:\n%s\n%s", file, lazy, content, references)
		}
		if hasOtherPath := i < 2; hasOtherPath && !strings.Contains(references, "-callers\n") {
			t.Errorf("%s has lost a reference:\n%s", file, references)
		}
	}
}

// TestEnvironmentAtEvaluation: the library reads environment variables if there is no argument.
func TestEnvironmentAtEvaluation(t *testing.T) {
	t.Parallel()
	requireNix(t)
	const expr = `(s: [ s.http_backend.address s.http_backend.pinned s.ssh.username s.nodes."prod.app1".host ]) (setupOf { caller = callers + "/fleet.nix"; })`
	for _, row := range []struct {
		environ []string
		want    string
	}{
		{[]string{"TF_HTTP_ADDRESS=", "SSH_USER=", "SSH_NODES="}, `["http://localhost:8080/state/project1/example",false,"default","192.0.2.1"]`},
		{[]string{"TF_HTTP_ADDRESS=https://s/x", "SSH_USER=u", `SSH_NODES={"prod.app1":{"host":"h"}}`}, `["https://s/x",true,"u","h"]`},
	} {
		res := run(".", row.environ, evaluateArgv(expr)...)
		if got := strings.TrimSpace(res.stdout); got != row.want {
			t.Errorf("%q: %s%s, want %s", row.environ, got, res.stderr, row.want)
		}
	}
}

func compact(t *testing.T, text json.RawMessage) any {
	t.Helper()
	d := json.NewDecoder(bytes.NewReader(text))
	var v any
	if err := d.Decode(&v); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return v
}

// evaluateArgv returns the command that evaluates an expression of a libRow.
func evaluateArgv(expr string) []string {
	const scope = `
let
  nixpkgs = import ./testing/nixpkgs { system = "x86_64-linux"; };
  library = import ./lib { packageFor = _: nixpkgs.callPackage ./package.nix { }; };
in
with library;
let
  pkgs = nixpkgs;
  callers = ./testdata/callers;
  env = variables: name: variables.${name} or "";
in
`
	return []string{"nix-instantiate", "--eval", "--read-write-mode", "--strict", "--json", "--option", "allow-import-from-derivation", "false", "-E", scope + expr}
}

// evaluate returns the value of an expression, which must not print warnings.
func evaluate(t *testing.T, expr string) string {
	t.Helper()
	return must(t, ".", evaluateArgv(expr)...)
}

// TestPlainHTTPFromAVariable: TF_HTTP_ADDRESS can be a plain HTTP address (spec 004), but there is a warning.
func TestPlainHTTPFromAVariable(t *testing.T) {
	t.Parallel()
	requireNix(t)
	res := run(".", nil, evaluateArgv(`httpBackend { getEnv = env { TF_HTTP_ADDRESS = "http://s/x"; }; }`)...)
	if res.code != 0 || !gjson.Get(res.stdout, "allow_plain_http").Bool() || !strings.Contains(res.stderr, "warning: ") {
		t.Errorf("exit %d, %s, want allow_plain_http and a warning\n%s", res.code, res.stdout, res.stderr)
	}
}

func TestSetupOfTheLibraryWithAStore(t *testing.T) {
	t.Parallel()
	requireNix(t)
	const address = "postgres://ann@db.example.org:5432/states"
	text := evaluate(t, `setupOf { `+fleetNix+` settings.state = "`+address+`"; }`)
	s, err := setup.Load(t.Context(), setup.Options{Path: "tf-hosts.json", Text: []byte(text), Env: setup.Environment{Getenv: func(name string) string { return map[string]string{"HOME": "/home/x"}[name] }}})
	if err != nil || s.Backend.Address != address || s.Bootstrap {
		t.Errorf("setup: %+v, %v", s, err)
	}
	if got := evaluate(t, `{ ok = (builtins.tryEval (setupOf { `+fleetNix+` settings.state = "postgres://ann:secret@db/states"; })).success; }`); gjson.Get(got, "ok").Raw != "false" {
		t.Errorf("with a password: %s", got)
	}
}

// TestSetupOfTheLibrary loads the result of setupOf with package setup.
func TestSetupOfTheLibrary(t *testing.T) {
	t.Parallel()
	requireNix(t)
	text := evaluate(t, `setupOf { `+fleetNix+` settings = { self_backend = { node = "prod.app1"; port = 8080; }; http_backend = { address = "http://192.0.2.1:8080/state/p/x"; }; }; }`)
	file := filepath.Join(t.TempDir(), "tf-hosts.json")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	s, err := setup.Load(t.Context(), setup.Options{Path: file, Env: setup.Environment{Getenv: func(name string) string { return map[string]string{"HOME": "/home/x"}[name] }}})
	if err != nil {
		t.Fatal(err)
	}
	n := s.Nodes["prod.app1"]
	if n.Username != "entry" || n.KeyFile != "/home/x/key" || n.Group != "own" || n.NixosConf != gjson.Get(text, `nodes.prod\.app1.nixos_conf`).Str {
		t.Errorf("node: %+v", n)
	}
	if !s.Bootstrap || s.Backend.Pinned || s.Backend.UpdateMethod != "POST" || s.Backend.LockAddress != s.Backend.Address || s.PublishedNamesExpr == "" {
		t.Errorf("setup: %+v", s)
	}
}

// TestMachinesOfTheLibrary: the setup and its sources are in the store, but the systems follow the file beside the flake.
func TestMachinesOfTheLibrary(t *testing.T) {
	requireNix(t)
	const fleet = `caller = "machines.nix"; root = callers; getEnv = env { };`
	file := gjson.Parse(evaluate(t, `builtins.toFile "tf-hosts.json" (builtins.toJSON (setupOf { `+fleet+` }))`)).Str
	o := setup.Options{Path: file, Env: setup.Environment{Getenv: func(string) string { return "" }}, TrackMachines: true}
	dir, cache := t.TempDir(), t.TempDir()
	t.Chdir(dir)
	if _, err := setup.Load(t.Context(), o); tfhosts.ExitCodeOf(err) != tfhosts.ExitUsage {
		t.Errorf("outside of a flake: %v, want a usage error", err)
	}
	if err := os.WriteFile("flake.nix", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"first", "second"} {
		if err := os.WriteFile("machines.json", []byte(`{"web": {"id": "1", "host": "h", "values": {"name": "`+name+`"}}}`), 0o600); err != nil {
			t.Fatal(err)
		}
		s, err := setup.Load(t.Context(), o)
		if err != nil {
			t.Fatal(err)
		}
		id, err := nix.New(nix.Config{Env: fleettest.NixEnv(), CacheDir: cache}).WithSetup(s).Identity(t.Context(), s.Dir, s.Nodes["web"].NixosConf, "")
		if err != nil || !strings.HasSuffix(id, "-"+name+".drv") || s.Nodes["web"].Host != "h" {
			t.Errorf("system %q, %v, of %+v; want %s", id, err, s.Nodes["web"], name)
		}
	}
}

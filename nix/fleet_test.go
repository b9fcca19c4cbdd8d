package nix_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// fleet is a fleet that was created from the template, with real hosts.
type fleet struct {
	t       *testing.T
	dir     string
	hosts   *fleettest.Fleet
	environ []string
}

// edit replaces texts in a file of the fleet. Each of them must exist.
func (f *fleet) edit(name string, pairs ...string) {
	f.t.Helper()
	path := filepath.Join(f.dir, name)
	b, err := os.ReadFile(path)
	if err != nil {
		f.t.Fatal(err)
	}
	text := string(b)
	for i := 0; i < len(pairs); i += 2 {
		if !strings.Contains(text, pairs[i]) {
			f.t.Fatalf("%s: no %q to change", name, pairs[i])
		}
		text = strings.ReplaceAll(text, pairs[i], pairs[i+1])
	}
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fleet) commit() {
	f.t.Helper()
	if err := commit(f.dir); err != nil {
		f.t.Fatal(err)
	}
}

// nixRun runs "nix run .#APP ARG..." with additional variables.
func (f *fleet) nixRun(code int, environ []string, args ...string) result {
	f.t.Helper()
	argv := append([]string{"nix", "run"}, args...)
	res := run(f.dir, append(f.environ, environ...), argv...)
	if res.code != code {
		f.t.Fatalf("%q %q: exit %d, want %d\nstdout:\n%s\nstderr:\n%s", environ, argv, res.code, code, res.stdout, res.stderr)
	}
	if strings.Contains(res.stdout+res.stderr, statePassword) {
		f.t.Errorf("%q: the backend's password shows in the output", argv)
	}
	return res
}

// add creates a file in the fleet.
func (f *fleet) add(name, text string) {
	f.t.Helper()
	path := filepath.Join(f.dir, name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
		f.t.Fatal(err)
	}
	must(f.t, f.dir, "git", "add", name)
}

// wantLogins requires that the key works only for the deploy user, and only from this machine.
func (f *fleet) wantLogins(h, other *fleettest.Host) {
	f.t.Helper()
	key, err := os.ReadFile(f.hosts.KeyFile())
	if err == nil {
		err = other.WriteFile(f.t.Context(), "/root/key", string(key), 0o600)
	}
	if err != nil {
		f.t.Fatal(err)
	}
	ssh := func(key, user string) string {
		return "ssh -n -i " + key + " -o BatchMode=yes -o IdentitiesOnly=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null " + user + "@" + h.Addr() + " id -un 2>&1"
	}
	if res := run(f.dir, nil, "sh", "-c", ssh(f.hosts.KeyFile(), "deploy")); !strings.HasSuffix(res.stdout, "deploy\n") {
		f.t.Errorf("the deploy user cannot log in: %s", res.stdout)
	}
	if res := run(f.dir, nil, "sh", "-c", ssh(f.hosts.KeyFile(), "root")); !strings.Contains(res.stdout, "Permission denied") {
		f.t.Errorf("root can still log in: %s", res.stdout)
	}
	if out, err := other.Shell(f.t.Context(), ssh("/root/key", "deploy")+" || true"); err != nil || !strings.Contains(out, "Permission denied") {
		f.t.Errorf("the deploy user can log in from an address that is not in its from: %v %s", err, out)
	}
}

const statePassword = "a-password-that-must-not-show"

func newFleet(t *testing.T) *fleet {
	s := newScene(t)
	host := fleettest.HostConfig{SSHDConfig: "AuthorizedKeysFile .ssh/authorized_keys /etc/ssh/authorized_keys.d/%u\n"}
	f := &fleet{t: t, dir: filepath.Join(t.TempDir(), "fleet"), hosts: fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{host, host}})}
	// On a NixOS host, the key of root comes from the system, so the next system can remove it.
	for _, h := range f.hosts.Hosts {
		if _, err := h.Shell(t.Context(), "mkdir -p /etc/ssh/authorized_keys.d && mv /root/.ssh/authorized_keys /etc/ssh/authorized_keys.d/root"); err != nil {
			t.Fatal(err)
		}
	}
	home := t.TempDir()
	if err := os.Mkdir(f.dir, 0o755); err != nil {
		t.Fatal(err)
	}
	must(t, f.dir, "nix", "flake", "init", "-t", s.clone)
	state, app := f.hosts.Hosts[0], f.hosts.Hosts[1]
	f.edit("hosts/default.nix",
		`"192.0.2.10"`, `"`+state.Addr()+`"`, `http://192.0.2.10:8080`, `http://`+state.Addr()+`:8080`,
		`"192.0.2.11"`, `"`+app.Addr()+`"`,
		`# host_key = "ssh-ed25519 AAAA…"; # tf-hosts init prints it`, `host_key = "`+state.HostKey()+`";`,
		`~/.ssh/id_ed25519`, f.hosts.KeyFile())
	key, err := os.ReadFile(f.hosts.KeyFile() + ".pub")
	if err != nil {
		t.Fatal(err)
	}
	f.edit("hosts/common.nix", "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIExampleExampleExampleExampleExampleExample1 deployer", strings.TrimSpace(string(key)),
		`# from = [ "203.0.113.7" ];`, `from = [ "`+f.hosts.Gateway()+`" ];`)
	if err := s.lock(f.dir, "tf-hosts", "git+file://"+s.clone); err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(filepath.Join(home, ".config/tf-hosts"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(home, ".config/tf-hosts/password"), []byte(statePassword+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	users := `[{"name": "fleet", "password": "` + statePassword + `"}]`
	if err := state.WriteFile(t.Context(), "/etc/tf-hosts-users.json", users, 0o600); err != nil {
		t.Fatal(err)
	}
	f.environ = []string{"HOME=" + home, "XDG_CACHE_HOME=", "XDG_STATE_HOME=", "XDG_RUNTIME_DIR=", "SSH_AUTH_SOCK="}
	return f
}

// wantText requires that a text contains some strings, and does not contain others.
func wantText(t *testing.T, what, text string, shows, shows2not []string) {
	t.Helper()
	for _, w := range shows {
		if !strings.Contains(text, w) {
			t.Errorf("%s does not show %q:\n%s", what, w, text)
		}
	}
	for _, w := range shows2not {
		if strings.Contains(text, w) {
			t.Errorf("%s shows %q:\n%s", what, w, text)
		}
	}
}

const (
	stateReplaced = `terraform_data.nixos["prod.state"] must be replaced`
	appReplaced   = `terraform_data.nixos["prod.app1"] must be replaced`
	appLeaves     = `terraform_data.nixos["prod.app1"] will be destroyed`
)

// commandsFromThenOn returns the commands that the template's README and the how-to list
// for a fleet after its first apply.
func commandsFromThenOn(t *testing.T) []string {
	var all []string
	for _, page := range []string{"template/README.md", "../docs/how-to/nix.md"} {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		_, list, _ := strings.Cut(string(text), "rom then on:\n\n")
		list, _, _ = strings.Cut(strings.TrimPrefix(list, "```sh\n"), "\n\n")
		for line := range strings.Lines(list) {
			command, _, _ := strings.Cut(strings.TrimSpace(line), "   ")
			if command != "```" && !slices.Contains(all, command) {
				all = append(all, command)
			}
		}
	}
	if len(all) < 4 {
		t.Fatalf("the pages list only %q", all)
	}
	return all
}

// TestSlowFleetOfTheTemplate follows the README of the template on real hosts.
func TestSlowFleetOfTheTemplate(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	state, app := f.hosts.Hosts[0], f.hosts.Hosts[1]
	greeting := func() string {
		text, err := app.ReadFile(t.Context(), "/run/hello/greeting")
		if err != nil {
			t.Error(err)
		}
		return strings.TrimSpace(text)
	}

	res := f.nixRun(0, []string{"BOOTSTRAP=1"}, ".#tf-hosts", "--", "apply", "--verbose")
	wantText(t, "the bootstrap", res.stderr, []string{
		"[cycle 1/2]", "[migrate]", "[cycle 2/2]", "prod.state: deployed", "prod.app1: deployed", `health check "greets" passed`,
	}, nil)
	if got := gjson.Get(res.stdout, "nodes.value").Map(); len(got) != 2 {
		t.Errorf("stdout of the apply is not the outputs of two nodes: %s", res.stdout)
	}
	if got := greeting(); got != "hello" {
		t.Errorf("the app's greeting = %q", got)
	}
	for _, command := range commandsFromThenOn(t) {
		if res := run(f.dir, f.environ, "sh", "-c", command); res.code != 0 {
			t.Errorf("%s: exit %d\n%s%s", command, res.code, res.stdout, res.stderr)
		}
	}
	// The server runs without privileges.
	unit, err := state.Exec(t.Context(), "systemctl", "show", "--all", "tf-hosts-backend.service")
	if err != nil {
		t.Error(err)
	}
	wantText(t, "the state server's unit", unit, []string{
		"ActiveState=active\n", "DynamicUser=yes\n", "NoNewPrivileges=yes\n", "ProtectSystem=strict\n", "CapabilityBoundingSet=\n",
	}, nil)

	f.edit("hosts/app1.nix", "echo hello", "echo hello again")
	f.edit("hosts/default.nix", `username = "root"; # "deploy", once the hosts have that user`, `username = "deploy";`)
	f.commit()
	res = f.nixRun(0, []string{"TF_VERB=plan"}, ".#tf-hosts", "--", "--verbose")
	wantText(t, "the plan", res.stdout, []string{appReplaced}, []string{stateReplaced})
	f.nixRun(2, nil, ".#plan", "--", "-detailed-exitcode")
	if got := greeting(); got != "hello" {
		t.Errorf("the app's greeting after a plan = %q", got)
	}
	f.nixRun(2, []string{"BOOTSTRAP=1", "TF_VERB=plan"}, ".#tf-hosts") // FR-011
	res = f.nixRun(0, nil, ".#tf-hosts")
	wantText(t, "the apply", res.stderr, []string{"prod.app1: deployed"}, []string{"prod.state: deployed", "prod.state: unchanged"})
	if got := greeting(); got != "hello again" {
		t.Errorf("the app's greeting after the apply = %q", got)
	}
	log, err := app.SSHDLog(t.Context())
	if err != nil || !strings.Contains(log, "Accepted publickey for deploy from") {
		t.Errorf("nobody logged in as the deploy user: %v\n%s", err, log)
	}

	// DEPLOYMENT turns a node off. Its host stays as it is.
	off := []string{`DEPLOYMENT={"disabled": ["prod.app1"]}`}
	wantText(t, "the plan of a submission", f.nixRun(0, off, ".#tf-hosts", "--", "plan", "--verbose").stdout, []string{appLeaves}, nil)
	f.nixRun(0, off, ".#tf-hosts")
	wantText(t, "the state", f.nixRun(0, nil, ".#state-list").stdout, []string{"prod.state"}, []string{"prod.app1"})
	if got := greeting(); got != "hello again" {
		t.Errorf("the app's greeting after it left the graph = %q", got)
	}

	// The circuits and the provider "external" come from the store, so no registry is needed. The same apply
	// removes root's key.
	f.add("hosts/circuits/own.circuit.hcl", `data "external" "word" {
  program = ["sh", "-c", "sed 's/a query/an answer/'"]
  query   = { word = "a query" }
}
output "word" { value = data.external.word.result }
circuit "motd" {
  hosts = { state = { node = "prod.state" } }
  ssh { become = true }
  step "motd" {
    depends_on = [terraform_data.nixos]
    file {
      path   = "/etc/motd"
      source = "motd"
    }
  }
}
`)
	f.add("hosts/circuits/motd", "kept by a fleet\n")
	f.edit("hosts/default.nix", "  self_backend = {", "  circuits = [ \"${./circuits}\" ];\n  self_backend = {")
	f.edit("hosts/common.nix", "users.users.root.openssh.authorizedKeys.keys = keys;", "")
	f.commit()
	res = f.nixRun(0, []string{"HTTPS_PROXY=http://127.0.0.1:9"}, ".#tf-hosts")
	if got := gjson.Get(res.stdout, "word.value.word").Str; got != "an answer" {
		t.Errorf("the external program's answer = %q:\n%s", got, res.stdout)
	}
	if motd, err := state.ReadFile(t.Context(), "/etc/motd"); motd != "kept by a fleet\n" {
		t.Errorf("the circuit's file is %q, %v", motd, err)
	}
	f.add("hosts/circuits/another-file", "")
	f.commit()
	f.nixRun(0, nil, ".#plan", "--", "-detailed-exitcode")
	f.wantLogins(app, state)

	// Without "evaluate", all nodes are deployed again and end as unchanged.
	f.edit("flake.nix", "evaluate = true;", "evaluate = false;")
	f.edit("hosts/default.nix", "  circuits = [ \"${./circuits}\" ];\n", "") // circuits cannot be in a group
	f.commit()
	f.nixRun(0, nil, ".#state-rm", "--", "data.external.word") // its provider is not in the configuration any more
	res = f.nixRun(0, nil, ".#tf-hosts")
	wantText(t, "the apply of node files", res.stderr, []string{"prod.app1: unchanged", "prod.state: unchanged"}, nil)
	if got := gjson.Get(res.stdout, `nodes.value.prod\.app1.nixos_conf`).Str; !strings.HasSuffix(got, "-prod.app1.nix") {
		t.Errorf("nixos_conf = %q, want a file of writeConfig", got)
	}

	// Each group has its own state.
	groups := []string{"TF_HTTP_ADDRESS=http://" + state.Addr() + ":8080/state/prod/groups"}
	// The nodes are still in the state without groups, so a second state must be allowed.
	f.nixRun(3, groups, ".#all-plan", "--", "-detailed-exitcode")
	allowed := append([]string{"BOOTSTRAP_ALLOW_LOST_STATE=1"}, groups...)
	f.nixRun(2, allowed, ".#all-plan", "--", "-detailed-exitcode")
	res = f.nixRun(0, allowed, ".#all")
	if got := gjson.Get(res.stdout, "prod.nodes.value").Map(); len(got) != 2 {
		t.Errorf("stdout of all is not keyed by group: %s", res.stdout)
	}
	f.nixRun(0, groups, ".#all-plan", "--", "-detailed-exitcode")

	// tfRun creates the same graph.
	direct := `let f = builtins.getFlake "git+file://` + f.dir + `"; in f.inputs.tf-hosts.lib.tfRun {
		pkgs = f.inputs.nixpkgs.legacyPackages.x86_64-linux;
		root = ` + f.dir + `/hosts; caller = "default.nix";
		args = { nixpkgs = f.inputs.nixpkgs.outPath; tfHosts = f.inputs.tf-hosts.outPath; };
	}`
	f.nixRun(0, groups, "--impure", "--expr", direct, ".", "--", "all", "plan", "-detailed-exitcode")

	// A destroy moves the state to this machine and leaves the hosts as they are.
	res = f.nixRun(0, []string{"TF_VERB=destroy", "CI=true"}, ".#tf-hosts")
	wantText(t, "the destroy", res.stderr, []string{"superseded copy"}, nil)
	if got := greeting(); got != "hello again" {
		t.Errorf("the app's greeting after the destroy = %q", got)
	}

	// Bring the fleet back with a newer Nix. The systems are the same, so nothing changes.
	newer, err := fleettest.HostsNix(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	f.edit("flake.nix", "evaluate = false;", "evaluate = true;")
	f.commit()
	res = f.nixRun(0, append(newer, "BOOTSTRAP=1"), ".#tf-hosts")
	wantText(t, "the bootstrap with a newer Nix", res.stderr, []string{"prod.state: unchanged", "prod.app1: unchanged"}, []string{": deployed"})
	f.nixRun(0, append(newer, "TF_VERB=plan"), ".#tf-hosts", "--", "-detailed-exitcode")
	f.nixRun(0, []string{"TF_VERB=plan"}, ".#tf-hosts", "--", "-detailed-exitcode")
}

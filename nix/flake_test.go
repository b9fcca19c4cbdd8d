package nix_test

import (
	"encoding/json"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

var update = flag.Bool("update", false, "write lib/verbs.json and vendor-hash")

// TestSlowFlakeShowAndCheck requires that both commands work without warnings.
func TestSlowFlakeShowAndCheck(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	var all []string // Nix 2.8 always checks all systems
	if !strings.Contains(must(t, s.clone, "nix", "--version"), " 2.8.") {
		all = []string{"--all-systems"}
	}
	must(t, s.clone, append([]string{"nix", "flake", "check", "--no-build"}, all...)...)
	shown := must(t, s.clone, append([]string{"nix", "flake", "show", "--json"}, all...)...)
	var outputs struct {
		Apps      map[string]map[string]any
		Checks    map[string]map[string]any
		Modules   map[string]any `json:"nixosModules"`
		Templates map[string]any
	}
	if err := json.Unmarshal([]byte(shown), &outputs); err != nil {
		t.Fatal(err)
	}
	for _, system := range []string{"x86_64-linux", "aarch64-linux", "aarch64-darwin"} {
		apps := []string{"all", "default", "tf-hosts"}
		for _, v := range tfhosts.Verbs() {
			apps = append(apps, v.Name, "all-"+v.Name)
		}
		for _, name := range apps {
			if outputs.Apps[system][name] == nil {
				t.Errorf("no app %s.%s", system, name)
			}
		}
		if got := len(outputs.Apps[system]); got != len(apps) {
			t.Errorf("%d apps of %s, want %d", got, system, len(apps))
		}
		if outputs.Checks[system]["package"] == nil {
			t.Errorf("no check of the package of %s", system)
		}
	}
	scripts, err := filepath.Glob(filepath.Join(s.clone, "nixos-tests/scenarios/*.sh"))
	if err != nil || len(scripts) == 0 {
		t.Fatalf("no scenarios: %v", err)
	}
	for _, script := range scenarios(scripts) {
		if name := strings.TrimSuffix(filepath.Base(script), ".sh"); outputs.Checks["x86_64-linux"][name] == nil {
			t.Errorf("no check runs the scenario %s on VMs", name)
		}
	}
	if len(outputs.Modules) != 2 || outputs.Templates["default"] == nil || outputs.Templates["hetzner"] == nil {
		t.Errorf("modules %v, templates %v", outputs.Modules, outputs.Templates)
	}
}

// TestFlakeCommands builds and runs the flake in a fresh clone.
func TestFlakeCommands(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	link := filepath.Join(t.TempDir(), "result")
	must(t, s.clone, "nix", "build", "--out-link", link, ".#tf-hosts")
	version := must(t, s.clone, filepath.Join(link, "bin/tf-hosts"), "--version")
	if want := "tf-hosts version " + strings.TrimSpace(must(t, s.clone, "nix", "eval", "--raw", ".#tf-hosts.version")); strings.TrimSpace(version) != want {
		t.Errorf("--version = %q, want %q", version, want)
	}
	profile := filepath.Join(t.TempDir(), "profile")
	must(t, s.clone, "nix", "profile", "install", "--profile", profile, ".") // as on the page about the installation
	if got := must(t, s.clone, filepath.Join(profile, "bin/tf-hosts"), "--version"); got != version {
		t.Errorf("the installed program has the version %q, want %q", got, version)
	}
	t.Run("newer Nix", func(t *testing.T) {
		fleettest.Require(t)
		newer, err := fleettest.HostsNix(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		res := run(s.clone, newer, "nix", "build", "--no-link", "--print-out-paths", ".#tf-hosts")
		if built, err := os.Readlink(link); err != nil || strings.TrimSpace(res.stdout) != built {
			t.Errorf("it builds %q, want %q: %v %s", res.stdout, built, err, res.stderr)
		}
	})
	for _, file := range []string{
		"share/man/man1/tf-hosts.1", "share/man/man1/tf-hosts-apply.1", "share/man/man1/tf-hosts-backend-serve.1",
		"share/bash-completion/completions/tf-hosts.bash", "share/zsh/site-functions/_tf-hosts", "share/fish/vendor_completions.d/tf-hosts.fish",
	} {
		if info, err := os.Stat(filepath.Join(link, file)); err != nil || info.Size() == 0 {
			t.Errorf("the package has no %s: %v", file, err)
		}
	}

	// Without a setup, the apps fail. The apps of a verb set TF_VERB.
	for _, row := range []struct {
		app, says string
		environ   []string
		code      int
	}{
		{".#tf-hosts", "tf-hosts init", nil, tfhosts.ExitUsage},
		{".#plan", "tf-hosts init", []string{"BOOTSTRAP=1"}, tfhosts.ExitUsage},
		{".#tf-hosts", "TF_VERB", []string{"BOOTSTRAP=1", "TF_VERB=plan"}, tfhosts.ExitChanges},
	} {
		res := run(s.clone, row.environ, "nix", "run", row.app)
		if res.code != row.code || !strings.Contains(res.stderr, row.says) {
			t.Errorf("%q nix run %s: exit %d, want %d and %q:\n%s", row.environ, row.app, res.code, row.code, row.says, res.stderr)
		}
	}
}

// The package runs OpenTofu on a machine that has none. State servers do not get it.
func TestSlowPackageBringsOpenTofu(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	dir := t.TempDir()
	link := filepath.Join(dir, "result")
	must(t, s.clone, "nix", "build", "--out-link", link, ".")
	if err := os.WriteFile(filepath.Join(dir, "tf-hosts.json"), []byte(`{"version": 1, "nodes": {"a": {"nixos_conf": ".#a", "host": "192.0.2.1"}}}`), 0o644); err != nil {
		t.Fatal(err)
	}
	for explicit, want := range map[string]int{"": 0, "/nonexistent": tfhosts.ExitFailed} {
		res := run(dir, nil, "-i", "HOME="+dir, "PATH=/nonexistent", "TF_HOSTS_NO_DOWNLOAD=1", "TF_HOSTS_TOFU="+explicit,
			filepath.Join(link, "bin/tf-hosts"), "validate")
		if res.code != want {
			t.Errorf("TF_HOSTS_TOFU=%s: exit %d, want %d:\n%s", explicit, res.code, want, res.stderr)
		}
	}
	for name, want := range map[string]bool{".#tf-hosts": true, ".#tf-hosts-unwrapped": false} {
		if closure := must(t, s.clone, "nix", "path-info", "--recursive", name); strings.Contains(closure, "-opentofu") != want {
			t.Errorf("OpenTofu in the closure of %s: want %v:\n%s", name, want, closure)
		}
	}
}

// TestVerbTable compares the verbs of the library with those of the program.
func TestVerbTable(t *testing.T) {
	type verb struct {
		Name       string   `json:"name"`
		Tofu       []string `json:"tofu"`
		Writes     bool     `json:"writes"`
		NeedsNodes bool     `json:"needsNodes"`
		Addresses  int      `json:"addresses"`
		Operands   string   `json:"-"` // only for the help
		Selects    bool     `json:"selects"`
		Short      string   `json:"short"`
	}
	var want []verb
	for _, v := range tfhosts.Verbs() {
		v.Operands = ""
		want = append(want, verb(v))
	}
	const file = "lib/verbs.json"
	if *update {
		b, err := json.MarshalIndent(want, "", "  ")
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, append(b, '\n'), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var got []verb
	if err := json.Unmarshal(b, &got); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s is not the program's table; make update writes it (-want +got):\n%s", file, diff)
	}
}

// TestSlowVendorHash compares the vendorHash of the package with the hash of "go mod vendor".
func TestSlowVendorHash(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	source := strings.TrimSpace(must(t, s.clone, "nix", "eval", "--raw", ".#tf-hosts-unwrapped.src"))
	dir := t.TempDir()
	if err := copyTree(source, dir); err != nil {
		t.Fatal(err)
	}
	// The second command is what the Nix builder runs. It fails if go.mod does not match.
	for _, argv := range [][]string{{"go", "mod", "vendor"}, {"go", "list", "-mod=vendor", "-deps", "./cmd/tf-hosts"}} {
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%q: %v\n%s", argv, err, out)
		}
	}
	want := must(t, dir, "nix", "hash", "path", "vendor")
	if *update {
		if err := os.WriteFile("vendor-hash", []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile("vendor-hash")
	if err != nil || string(got) != want {
		t.Errorf("nix/vendor-hash = %q, %v, want %q; make update writes it", got, err, want)
	}
}

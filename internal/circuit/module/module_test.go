package module

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
	"fediversity.eu/tf-hosts/tfgen"
)

func TestFolderName(t *testing.T) {
	const hash = "/nix/store/0c3k3h0p2v5x8zqsb4i1l7m9nfd6gj2a-"
	for _, row := range []struct{ name, setupDir, dir, want string }{
		{"beside the setup", "/home/a/fleet", "/home/a/fleet/web", "web"},
		{"the setup's own", "/home/a/fleet", "/home/a/fleet", "circuits"},
		{"above the setup", "/home/a/fleet", "/home/a", "circuits"},
		{"copied by Nix", "/nix/store", hash + "circuits", "circuits"},
		{"copied by Nix, setup elsewhere", "/home/a/fleet", hash + "web", "web"},
		{"within what Nix copied", "/nix/store", hash + "source/web", "web"},
	} {
		if got := folderName(row.setupDir, row.dir); got != row.want {
			t.Errorf("%s: folderName(%q, %q) = %q, want %q", row.name, row.setupDir, row.dir, got, row.want)
		}
	}
}

// write writes files below a directory.
func write(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		name = filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
}

// commit commits files to a repository with a tag, and returns the source of a module that downloads it.
func commit(t *testing.T, repository, tag string, files map[string]string) (source string) {
	t.Helper()
	write(t, repository, files)
	for _, args := range [][]string{{"init", "-q", "-b", "main"}, {"add", "."}, {"commit", "-qm", tag}, {"tag", tag}} {
		args = append([]string{"-C", repository, "-c", "user.name=a", "-c", "user.email=a@example.com"}, args...)
		if out, err := exec.Command("git", args...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	return "git::file://" + repository
}

// writeTree writes the configuration of a directory with the real OpenTofu, and returns the circuits in its modules.
// installs is the number of times that OpenTofu checked the modules.
func writeTree(t *testing.T, root, cache string, upgrade bool) (tree *Tree, circuits []string, installs int, err error) {
	t.Helper()
	engine := tofutest.Engine(t)
	sources, err := language.Read(root)
	if err != nil {
		t.Fatal(err)
	}
	program, err := language.Parse(sources, steps.CircuitModules())
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	runner, err := tofu.NewRunner(engine, dir, dir)
	if err != nil {
		t.Fatal(err)
	}
	caller, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}
	var stderr strings.Builder
	call := func(dataDir string) tofu.Call {
		stderr.Reset()
		return tofu.Call{Env: append(os.Environ(), "TF_DATA_DIR="+dataDir), Stderr: &stderr}
	}
	tree = &Tree{Config: Config{
		Dir: dir, Private: dir, Downloads: "data", SetupDir: caller, CallerDir: caller, Steps: steps.CircuitModules(), Upgrade: upgrade,
		Options: tfgen.CircuitOptions{Unchained: true, Source: "example.com/a/conn3x"}, // which nobody can download
		Use:     func() error { return link(cache, filepath.Join(dir, "data")) },
		Install: func(dataDir string) error {
			installs++
			return fmt.Errorf("%w: %s", runner.InitModules(t.Context(), call(dataDir)), &stderr)
		},
	}}
	if err := tree.Write(program); err != nil {
		return tree, nil, installs, err
	}
	for _, m := range tree.Modules {
		for _, c := range m.Program.Circuits {
			circuits = append(circuits, strings.TrimSpace(m.Address+" "+c.Name))
		}
	}
	if err := runner.Print(t.Context(), call(tree.DataDir()), []string{"providers"}); err != nil { // OpenTofu compares the sources with modules.json
		t.Error(err, &stderr)
	}
	return tree, circuits, installs, nil
}

// ready is a circuit with a name.
const ready = "circuit \"%s\" {\n  hosts = { a = \"192.0.2.1\" }\n  step \"one\" {\n    file {\n      path    = \"/a\"\n      content = path.module\n    }\n  }\n}\n"

// TestDownloadedModules downloads modules with circuits in .tf files, which OpenTofu refuses. One of them downloads
// another one.
func TestDownloadedModules(t *testing.T) {
	root, cache, repository := t.TempDir(), t.TempDir(), t.TempDir()
	inner := commit(t, t.TempDir(), "v1", map[string]string{"main.tofu": fmt.Sprintf(ready, "inner")})
	outer := commit(t, repository, "v1", map[string]string{
		"sub/main.tf":        fmt.Sprintf(ready, "outer") + "module \"inner\" {\n  source = \"" + inner + "\"\n}\nmodule \"beside\" {\n  source = \"../beside\"\n}\n",
		"beside/main.tf":     fmt.Sprintf(ready, "beside"),
		"beside/versions.tf": "terraform {\n  required_version = \">= 1\"\n}\n",
	}) + "//sub"
	call := func(name, source string) string {
		return "module \"" + name + "\" {\n  source = \"" + source + "\"\n}\n"
	}
	write(t, root, map[string]string{"main.tf": call("outer", outer)})
	want := func(what string, installs int, upgrade bool, names ...string) {
		t.Helper()
		_, got, n, err := writeTree(t, root, cache, upgrade)
		if err != nil {
			t.Errorf("%s: %v", what, err)
		} else if !slices.Equal(got, names) || n != installs {
			t.Errorf("%s: OpenTofu checked the modules %d times, and the circuits are %q; want %d and %q", what, n, got, installs, names)
		}
	}
	want("the first run", 1, false, "module.outer outer", "module.outer.module.inner inner", "module.outer.module.beside beside")
	commit(t, repository, "v2", map[string]string{"beside/main.tf": fmt.Sprintf(ready, "newer")})
	want("the second run", 2, false, "module.outer outer", "module.outer.module.inner inner", "module.outer.module.beside beside")
	want("an upgrade", 1, true, "module.outer outer", "module.outer.module.inner inner", "module.outer.module.beside newer")
	want("after the upgrade", 2, false, "module.outer outer", "module.outer.module.inner inner", "module.outer.module.beside newer")

	broken := t.TempDir()
	for what, row := range map[string]struct{ source, want string }{
		"a syntax error":                         {commit(t, broken, "v1", map[string]string{"variables.tf": "variable \"x\" {\n  type =\n}\n"}), "module.other/variables.tf:2:9: "},
		"a module that is missing":               {"git::file://" + filepath.Join(broken, "missing"), "Could not download module \"other\""},
		"a directory that is not in the package": {outer + "/missing", `"sub/missing" not found`},
	} {
		write(t, root, map[string]string{"main.tf": call("outer", inner+"?ref=v1") + call("other", row.source)})
		_, _, _, err := writeTree(t, root, cache, false)
		if err == nil || !strings.Contains(strings.Join(strings.Fields(err.Error()), " "), row.want) || strings.Contains(err.Error(), "Unsupported block") {
			t.Errorf("%s: the error is %v, want only %s", what, err, row.want)
		}
	}
	write(t, root, map[string]string{"main.tf": call("other", "git::file://"+broken)})
	if _, _, _, err := writeTree(t, root, cache, false); err == nil {
		t.Error("the broken module was accepted")
	}
	commit(t, broken, "v2", map[string]string{"variables.tf": fmt.Sprintf(ready, "fixed")})
	want("after the error was fixed", 1, false, "module.other fixed")
}

// TestDirectoriesWithOneName has a directory beside the called one in a package, and another with the same name beside the
// root module's files.
func TestDirectoriesWithOneName(t *testing.T) {
	root := t.TempDir()
	outer := commit(t, t.TempDir(), "v1", map[string]string{
		"sub/main.tf":    "module \"beside\" {\n  source = \"../beside\"\n}\n",
		"beside/main.tf": fmt.Sprintf(ready, "theirs"),
	}) + "//sub"
	write(t, root, map[string]string{
		"main.tf":        "module \"ours\" {\n  source = \"./beside\"\n}\nmodule \"outer\" {\n  source = \"" + outer + "\"\n}\n",
		"beside/main.tf": fmt.Sprintf(ready, "ours"),
	})
	t.Chdir(root)
	tree, _, _, err := writeTree(t, ".", t.TempDir(), false)
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]string{"modules/ours/main.circuit.tf": "circuits/circuits/beside", "modules/outer.beside/main.circuit.tf": "data/modules/outer/beside"}
	for _, g := range tree.Generated {
		if dir := want[g.Name]; dir != "" && !strings.Contains(string(g.Text), "content = \""+dir) {
			t.Errorf("path.module is not %q in %s:\n%s", dir, g.Name, g.Text)
		}
	}
}

// TestModuleOnThisMachine calls a directory by its absolute path, which OpenTofu links.
func TestModuleOnThisMachine(t *testing.T) {
	root, cache, shared := t.TempDir(), t.TempDir(), t.TempDir()
	call := "module \"%s\" {\n  source = \"" + shared + "\"\n}\n"
	write(t, root, map[string]string{"main.tf": fmt.Sprintf(call+call, "a", "b")}) // OpenTofu links a, and copies it to b
	for _, name := range []string{"first", "second"} {
		write(t, shared, map[string]string{"main.tf": fmt.Sprintf(ready, name)})
		_, got, _, err := writeTree(t, root, cache, false)
		if want := []string{"module.a " + name, "module.b " + name}; err != nil || !slices.Equal(got, want) {
			t.Errorf("the circuits are %q, want %q; %v", got, want, err)
		}
	}
	if files, err := os.ReadDir(shared); len(files) != 1 {
		t.Errorf("the user's directory has %v, %v", files, err)
	}
}

// TestSourceWithVariable changes what the source of a module depends on, while the module block stays the same.
func TestSourceWithVariable(t *testing.T) {
	setup, cache, repository := t.TempDir(), t.TempDir(), t.TempDir()
	kinds := map[string]string{}
	for _, release := range []string{"v1", "v2"} {
		commit(t, repository, release, map[string]string{"main.tf": fmt.Sprintf(ready, "remote_"+release)})
		kinds["fleet/kinds/"+release+"/main.circuit.hcl"] = fmt.Sprintf(ready, "kind_"+release)
		kinds["shared/"+release+"/main.tf"] = fmt.Sprintf(ready, "shared_"+release)
		kinds["fleet/outer/inner/"+release+"/main.tf"] = fmt.Sprintf(ready, "inner_"+release)
		kinds["fleet/plain/inner/"+release+"/main.circuit.hcl"] = fmt.Sprintf(ready, "plain_"+release)
	}
	const inner = "variable \"release\" {\n  type = string\n}\nmodule \"inner\" {\n  source = \"./inner/${var.release}\"\n}\n"
	kinds["fleet/outer/main.tf"] = inner + fmt.Sprintf(ready, "outer")
	kinds["fleet/plain/main.tf"] = inner
	write(t, setup, kinds)
	for _, release := range []string{"v1", "v2", "v1"} {
		write(t, setup, map[string]string{"fleet/main.tf": `locals {
  release = "` + release + `"
}
module "remote" {
  source = "git::file://` + repository + `?ref=${local.release}"
}
module "kind" {
  source = "./kinds/${local.release}"
}
module "shared" {
  source = "../shared/${local.release}"
}
module "outer" {
  source  = "./outer"
  release = local.release
}
module "plain" {
  source  = "./plain"
  release = local.release
}
`})
		tree, got, _, err := writeTree(t, filepath.Join(setup, "fleet"), cache, false)
		if err != nil {
			t.Fatal(err)
		}
		want := []string{
			"module.remote remote_" + release, "module.kind kind_" + release, "module.shared shared_" + release,
			"module.outer outer", "module.outer.module.inner inner_" + release, "module.plain.module.inner plain_" + release,
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: the circuits are %q, want %q", release, got, want)
		}
		for _, g := range tree.Generated {
			if strings.Contains(string(g.Text), "content = \""+setup) {
				t.Errorf("%s: %s has a directory of this machine:\n%s", release, g.Name, g.Text)
			}
		}
	}
}

// A run is killed while OpenTofu replaces a module. With half of the module, a plan would remove what the rest defines.
func TestKilledDownloadLeavesNoHalfModule(t *testing.T) {
	root, cache := t.TempDir(), t.TempDir()
	source := commit(t, t.TempDir(), "v1", map[string]string{"a.tf": fmt.Sprintf(ready, "a"), "b.tf": fmt.Sprintf(ready, "b")})
	write(t, root, map[string]string{"main.tf": "module \"m\" {\n  source = \"" + source + "\"\n}\n"})
	tree, want, _, err := writeTree(t, root, cache, false)
	if err != nil {
		t.Fatal(err)
	}
	tree.Install = func(string) error {
		return errors.Join(os.Remove(filepath.Join(cache, "modules/m/b.tf")), &tofu.ExitError{Command: "init", Code: 137})
	}
	if err := tree.Write(tree.Modules[0].Program); err == nil {
		t.Error("the killed download succeeded")
	}
	if _, got, _, err := writeTree(t, root, cache, false); err != nil || !slices.Equal(got, want) {
		t.Errorf("the next run has the circuits %q, want %q; %v", got, want, err)
	}
}

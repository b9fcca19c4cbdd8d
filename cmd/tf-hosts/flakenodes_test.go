package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// flake is a git repository with a flake of small systems.
type flake struct {
	t   testing.TB
	dir string
	// confs are the nixos_conf of the systems.
	confs []string
}

func newFlake(t testing.TB, dir string, systems int) *flake {
	t.Helper()
	f := &flake{t: t, dir: dir}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	for i := range systems {
		f.confs = append(f.confs, fmt.Sprintf("%s#nixosConfigurations.app%d", dir, i))
	}
	f.write("1")
	for _, args := range [][]string{{"init", "-q"}, {"add", "flake.nix"}} {
		if out, err := exec.Command("git", append([]string{"-C", dir}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("git %q: %v\n%s", args, err, out)
		}
	}
	return f
}

// write changes the version of all systems.
func (f *flake) write(version string) {
	f.t.Helper()
	text := fmt.Sprintf(`{
  outputs = _: {
    nixosConfigurations = builtins.listToAttrs (builtins.genList (i: {
      name = "app${toString i}";
      value.config.system.build.toplevel = derivation {
        name = "app${toString i}-%s";
        system = "x86_64-linux";
        builder = "/bin/sh";
        PATH = "/usr/bin:/bin";
        args = [ "-c" "mkdir -p $out/bin; : >$out/bin/switch-to-configuration" ];
      };
    }) %d);
  };
}
`, version, len(f.confs))
	if err := os.WriteFile(filepath.Join(f.dir, "flake.nix"), []byte(text), 0o644); err != nil {
		f.t.Fatal(err)
	}
}

// Plans and applies of unchanged flakes evaluate nothing, until the garbage collector removes the systems.
// The store is one of the test, so that it can be collected. The provisioner's command does nothing.
func TestSlowUnchangedFlakeNodes(t *testing.T) {
	t.Parallel()
	fleettest.Require(t)
	r := newRig(t, nil)
	tools, storeDir := t.TempDir(), filepath.Join(r.dir, "nix")
	log := filepath.Join(tools, "log")
	for _, tool := range []string{"nix", "nix-instantiate"} {
		path, err := exec.LookPath(tool)
		if err != nil {
			t.Fatal(err)
		}
		script(t, tools, tool, `case $* in *" eval "*|*"--argstr path"*|*" metadata "*) echo "$(echo "$*" | tr '\n' ' ')" >>`+log+` ;; esac
			exec `+path+` "$@"`)
	}
	r = r.with("PATH="+tools+":"+os.Getenv("PATH"), "TF_HOSTS_TOFU="+tofutest.Engine(t).Path, "TF_HOSTS_CACHE="+filepath.Join(r.dir, "cache"))
	r.more = map[string]any{"deploy_runner": []string{"true"}}
	if err := os.Mkdir(storeDir, 0o755); err != nil {
		t.Fatal(err)
	}
	inStore := func(cmd *exec.Cmd) {
		t.Helper()
		path, err := exec.LookPath("unshare")
		if err != nil {
			t.Fatal(err)
		}
		cmd.Path, cmd.Args = path, append([]string{"unshare", "--mount", "sh", "-c", `mount --bind "$0" /nix && exec "$@"`, storeDir}, cmd.Args...)
	}
	collect := func() {
		t.Helper()
		cmd := exec.Command("nix-collect-garbage")
		cmd.Env = append(os.Environ(), r.environ...)
		inStore(cmd)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("nix-collect-garbage: %v\n%s", err, out)
		}
	}
	// run returns how often Nix evaluated systems and asked for the metadata of a flake.
	run := func(code int, args ...string) (evaluations []string, metadata int) {
		t.Helper()
		if err := os.WriteFile(log, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		cmd, stdout, stderr := r.command(args...)
		inStore(cmd)
		if res := r.finish(cmd, stdout, stderr); res.code != code {
			t.Fatalf("tf-hosts %q: exit %d, want %d\n%s%s", args, res.code, code, res.stdout, res.stderr)
		}
		calls, err := os.ReadFile(log)
		if err != nil {
			t.Fatal(err)
		}
		for call := range strings.Lines(string(calls)) {
			if strings.Contains(call, " metadata ") {
				metadata++
			} else {
				evaluations = append(evaluations, call)
			}
		}
		return evaluations, metadata
	}
	wantNone := func(args ...string) {
		t.Helper()
		if evaluations, metadata := run(0, args...); len(evaluations) > 0 || metadata != 2 {
			t.Errorf("%q: evaluations %q, asks for the metadata of two flakes %d times", args, evaluations, metadata)
		}
	}

	one, two := newFlake(t, filepath.Join(r.dir, "one"), 20), newFlake(t, filepath.Join(r.dir, "two"), 2)
	for i, conf := range append(one.confs, two.confs...) {
		r.nodes[fmt.Sprintf("prod.app%d", i)] = map[string]any{"nixos_conf": conf, "host": fmt.Sprintf("127.0.0.%d", i+1), "ssh_opts": []string{"Port=1"}}
	}
	if evaluations, _ := run(2, "plan", "--", "-detailed-exitcode"); len(evaluations) < 2 {
		t.Errorf("the first plan of two flakes: evaluations %q", evaluations)
	}
	collect()
	wantNone("apply")
	wantNone("plan", "--", "-detailed-exitcode")
	collect()
	wantNone("plan", "--", "-detailed-exitcode")

	two.write("2")
	evaluations, _ := run(2, "plan", "--", "-detailed-exitcode")
	for _, call := range evaluations {
		if strings.Contains(call, one.dir) {
			t.Errorf("a flake that did not change is evaluated: %s", call)
		}
	}
	if len(evaluations) == 0 {
		t.Error("a changed flake is not evaluated")
	}
	wantNone("apply")

	if err := os.RemoveAll(workdir.Roots(r.workDir())); err != nil { // a real deploy releases the systems
		t.Fatal(err)
	}
	collect()
	if evaluations, _ := run(0, "plan", "--", "-detailed-exitcode"); len(evaluations) == 0 {
		t.Error("the plan uses derivations that were removed")
	}
	wantNone("apply")
}

// One system is broken, and another needs --impure. The evaluation of the last one ends only after the build of the first has
// begun. The provisioner's command does nothing.
func TestSlowOnlyTheNecessaryNixWork(t *testing.T) {
	t.Parallel()
	fleettest.Require(t)
	r := newRig(t, nil)
	r = r.with("TF_HOSTS_TOFU="+tofutest.Engine(t).Path, "TF_HOSTS_CACHE="+filepath.Join(r.dir, "cache"))
	r.more = map[string]any{"deploy_runner": []string{"true"}}
	dir := t.TempDir()
	if err := syscall.Mkfifo(filepath.Join(dir, "built"), 0o600); err != nil {
		t.Fatal(err)
	}
	r.writeFile("flake.nix", `{ outputs = _: let
		system = name: script: { config.system.build.toplevel = derivation { inherit name; system = "x86_64-linux"; builder = "/bin/sh"; PATH = "/bin";
			args = [ "-c" "${script}; mkdir -p $out/bin; : >$out/bin/switch-to-configuration # `+dir+`" ]; }; };
	in { nixosConfigurations = {
		a = system "a" "echo LOGGED; printf b >`+dir+`/built";
		b = system (builtins.readFile "`+dir+`/built") "true";
		broken = throw "unfinished";
	}; }; }`)
	flake := t.TempDir()
	if err := os.Rename(filepath.Join(r.dir, "flake.nix"), filepath.Join(flake, "flake.nix")); err != nil {
		t.Fatal(err)
	}
	for i, name := range []string{"a", "b", "broken"} {
		r.nodes[name] = map[string]any{"nixos_conf": "path:" + flake + "#nixosConfigurations." + name, "host": fmt.Sprintf("127.0.0.%d", i+1), "ssh_opts": []string{"Port=1"}}
	}
	r.want(1, "plan", "--on", "b")
	if log := r.want(0, "apply", "--on", "a,b", "--impure", "-L").stderr; !strings.Contains(log, "a> LOGGED") {
		t.Errorf("the log of the build is missing:\n%s", log)
	}
	r.want(0, "plan", "--on", "a", "-detailed-exitcode")
	r.more["runner"] = map[string]any{"nix_options": []string{"--impur"}}
	r.want(64, "plan", "--on", "a")
}

// The settings of unselected nodes of a hive are not read, unless an output would store them.
func TestSlowSelectionInAHive(t *testing.T) {
	t.Parallel()
	fleettest.Require(t)
	r := newRig(t, nil)
	r = r.with("TF_HOSTS_TOFU="+tofutest.Engine(t).Path, "TF_HOSTS_CACHE="+filepath.Join(r.dir, "cache"))
	flake, root := t.TempDir(), t.TempDir()
	r.more = map[string]any{"nodes_from": "path:" + flake + "#colmenaHive"}
	hive := func(b string) {
		t.Helper()
		text := `{ outputs = _: let node = targetHost: { config.deployment = { inherit targetHost; targetPort = 1; };
			config.system.build.toplevel = derivation { name = "system"; system = "x86_64-linux"; builder = "/bin/sh"; PATH = "/bin";
				args = [ "-c" "mkdir -p $out/bin; : >$out/bin/switch-to-configuration" ]; }; };
		in { colmenaHive.nodes = { a = node "127.0.0.1"; b = ` + b + `; }; }; }`
		if err := os.WriteFile(filepath.Join(flake, "flake.nix"), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	hive(`throw "unfinished"`)
	r.want(6, "apply", "--on", "a")
	r.want(2, "plan", "--on-failed", "-detailed-exitcode")

	hive(`node "127.0.0.2"`)
	if err := os.WriteFile(filepath.Join(root, "main.tf"), []byte(`output "all" { value = [var.nodes, length(terraform_data.nixos)] }`), 0o644); err != nil {
		t.Fatal(err)
	}
	r.more["root_module"], r.more["deploy_runner"] = root, []string{"true"}
	if out := r.want(0, "apply", "--on", "a").stdout; !strings.Contains(out, "127.0.0.2") || strings.Contains(out, ".invalid") {
		t.Errorf("the outputs have a placeholder:\n%s", out)
	}
}

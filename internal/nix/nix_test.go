package nix

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// client returns a client of the real Nix, without a daemon and a sandbox. As root, it uses the
// store of the machine.
func client(t *testing.T) *Client {
	t.Helper()
	if testing.Short() {
		t.Skip("runs Nix, which -short leaves out")
	}
	if _, err := exec.LookPath("nix-store"); err != nil || os.Getuid() != 0 {
		t.Skip("needs nix and root")
	}
	return New(Config{
		Options:  []string{"--option", "sandbox", "false", "--option", "build-users-group", "", "--option", "substitute", "false"},
		RootsDir: filepath.Join(t.TempDir(), "roots"),
	})
}

const systemNix = `{ name ? "system", broken ? false }:
let
  sh = n: script: derivation { name = n; system = builtins.currentSystem; builder = "/bin/sh"; PATH = "/bin:/usr/bin"; args = [ "-c" script ]; };
  dep = sh "${name}-dep" (if broken then "echo MARK; exit 3" else "echo NONCE > $out");
in sh name "mkdir -p $out/bin; echo ${dep} > $out/bin/switch-to-configuration; echo 1 > $out/nixos-version"
`

func writeFile(t *testing.T, dir, name, text string) {
	t.Helper()
	// The nonce gives each test its own derivations.
	text = strings.ReplaceAll(text, "NONCE", filepath.Base(filepath.Dir(dir))+t.Name())
	if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

// wantRoots asks the garbage collector for the roots.
func wantRoots(t *testing.T, c *Client, storePath string, want int) {
	t.Helper()
	out, err := exec.Command("nix-store", "--query", "--roots", storePath).Output()
	if err != nil {
		t.Fatal(err)
	}
	if got := strings.Count(string(out), c.cfg.RootsDir); got != want {
		t.Errorf("nix-store --query --roots %s = %s, want %d in our directory", storePath, out, want)
	}
}

func TestIdentityKinds(t *testing.T) {
	t.Parallel()
	c := client(t)
	ctx := context.Background()
	dir := t.TempDir()
	writeFile(t, dir, "fn.nix", systemNix)
	writeFile(t, dir, "value.nix", `import ./fn.nix {}`)
	writeFile(t, dir, "nixos.nix", `{ config.system.build.toplevel = import ./fn.nix {}; }`)
	writeFile(t, dir, "number.nix", `4`)
	writeFile(t, dir, "configuration.nix", `{ config, pkgs, ... }: { networking.hostName = "a"; }`)
	writeFile(t, dir, "module.nix", `{ ... }: { networking.hostName = "a"; }`)
	writeFile(t, dir, "syntax.nix", `{`)
	writeFile(t, dir, "flake.nix", `{ outputs = { self }: { nixosConfigurations."a-b".config.system.build.toplevel = let
		system = "x86_64-linux"; in derivation { inherit system; name = "flake"; builder = "/bin/sh"; };
		colmenaHive.nodes."a.b" = self.nixosConfigurations.a-b; }; }`)

	fn, err := c.Identity(ctx, dir, "fn.nix", "")
	if err != nil || !IsDerivation(fn) {
		t.Fatalf("Identity(fn.nix) = %q, %v, want a derivation", fn, err)
	}
	if _, err := os.Stat(fn); err != nil {
		t.Errorf("the derivation is not in the store: %v", err)
	}
	wantRoots(t, c, fn, 1)
	for _, conf := range []string{"value.nix", "./nixos.nix", filepath.Join(dir, "value.nix"), fn} {
		if got, err := c.Identity(ctx, dir, conf, ""); err != nil || got != fn {
			t.Errorf("Identity(%q) = %q, %v, want %q", conf, got, err, fn)
		}
	}
	wantRoots(t, c, fn, 1)
	if got, err := c.Identity(ctx, dir, "absent.nix", fn); err != nil || got != fn {
		t.Errorf("Identity with a given identity = %q, %v, want it back without evaluation", got, err)
	}
	if got, err := c.Identity(ctx, dir, "path:"+dir+"#nixosConfigurations.a-b", ""); err != nil || !strings.HasSuffix(got, "-flake.drv") {
		t.Errorf("Identity(flake) = %q, %v, want a derivation", got, err)
	}
	if got, err := c.Identity(ctx, dir, ".#nixosConfigurations.a-b", ""); err != nil || !strings.HasSuffix(got, "-flake.drv") {
		t.Errorf("Identity(relative flake) = %q, %v, want a derivation", got, err)
	}
	if got, err := c.Identity(ctx, dir, `.#colmenaHive.nodes."a.b"`, ""); err != nil || !strings.HasSuffix(got, "-flake.drv") {
		t.Errorf("Identity(hive) = %q, %v, want a derivation", got, err)
	}

	away := New(Config{Env: []string{"NIX_REMOTE=daemon", "NIX_DAEMON_SOCKET_PATH=" + filepath.Join(dir, "absent")}})
	if _, err := away.Identity(ctx, dir, "value.nix", ""); err == nil || HintOfMachine(err) == nil {
		t.Errorf("Identity without a daemon: %v", err)
	}

	for conf, want := range map[string]string{
		"number.nix":                             "config.system.build.toplevel",
		"configuration.nix":                      "import <nixpkgs/nixos> { configuration = ./configuration.nix; }",
		"module.nix":                             "{ configuration = ./module.nix; }",
		"syntax.nix":                             "syntax error",
		"absent.nix":                             "no such file",
		"path:" + dir + "#packages.x":            "nixosConfigurations.NAME",
		"path:" + dir + "#nixosConfigurations.c": "'nixosConfigurations.c",
		"-fn.nix":                                "dash",
		"fn":                                     "a .nix file",
	} {
		got, err := c.Identity(ctx, dir, conf, "")
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), conf) {
			t.Errorf("Identity(%q) = %q, %v, want an error that names it and says %q", conf, got, err, want)
		}
	}
}

func TestNewFileOfAFlakeIsUnknownToGit(t *testing.T) {
	t.Parallel()
	c := client(t)
	top := filepath.Join(t.TempDir(), "fleet")
	dir := filepath.Join(top, "hosts")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	writeFile(t, dir, "flake.nix", `{ outputs = _: { nixosConfigurations.a = import ./new.nix; }; }`)
	writeFile(t, dir, "new.nix", `import ./system.nix`)
	for _, args := range [][]string{{"init", "-q"}, {"add", "hosts/flake.nix"}} {
		if out, err := exec.Command("git", append([]string{"-C", top}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("git %q: %v\n%s", args, err, out)
		}
	}
	_, err := c.Identity(t.Context(), dir, ".#nixosConfigurations.a", "")
	hints := tfhosts.ExitErrors(err)
	if len(hints) != 1 || !strings.HasPrefix(hints[0].Hint.String(), "git ") {
		t.Fatalf("Identity = %v, want an error with a command of git", err)
	}
	if out, err := exec.Command("sh", "-c", hints[0].Hint.String()).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", hints[0].Hint.String(), err, out)
	}
	if _, err := c.Identity(t.Context(), dir, ".#nixosConfigurations.a", ""); err == nil || !strings.Contains(err.Error(), "system.nix") {
		t.Errorf("Identity = %v, want that only system.nix is missing", err)
	}
	if got, err := c.Attributes(t.Context(), dir, ".#nixosConfigurations"); err != nil || strings.Join(got, " ") != "a" {
		t.Errorf("Attributes in a directory of a repository = %s, %v", got, err)
	}
	if out, err := exec.Command("git", "-C", top, "rm", "-q", "--cached", "hosts/flake.nix").CombinedOutput(); err != nil {
		t.Fatalf("git rm: %v\n%s", err, out)
	}
	if _, err := c.Attributes(t.Context(), dir, ".#nixosConfigurations"); err == nil || !strings.Contains(err.Error(), "git does not track") {
		t.Errorf("Attributes = %v, want an error with a command of git", err)
	}
}

// A flake that imports a whole directory does not notice that Nix leaves out a new file.
func TestWarningAboutFilesUnknownToGit(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "fleet")
	if err := os.MkdirAll(filepath.Join(dir, "notes"), 0o755); err != nil {
		t.Fatal(err)
	}
	writeFile(t, dir, "flake.nix", `{ outputs = _: { nixosConfigurations = { a = import ./system.nix; b = import ./system.nix; }; }; }`)
	writeFile(t, dir, "system.nix", systemNix)
	for _, args := range [][]string{{"init", "-q"}, {"add", "-A"}} {
		if out, err := exec.Command("git", append([]string{"-C", dir}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("git %q: %v\n%s", args, err, out)
		}
	}
	writeFile(t, dir, "new file.nix", "{ }")
	writeFile(t, dir, "readme.md", "")
	writeFile(t, dir, "notes/old.nix", "{ }")
	var warnings []string
	var mu sync.Mutex
	c := client(t).WithEvents(func(e tfhosts.Event) {
		mu.Lock()
		defer mu.Unlock()
		if e.Kind == tfhosts.EventWarning {
			warnings = append(warnings, e.Hint.String())
		}
	})
	for range 2 {
		c.Identities(t.Context(), dir, []System{{Node: "a", Conf: ".#nixosConfigurations.a"}, {Node: "b", Conf: ".#nixosConfigurations.b"}})
	}
	if len(warnings) != 1 || !strings.HasSuffix(warnings[0], " add -N 'new file.nix'") {
		t.Errorf("warnings = %q, want one about the new file", warnings)
	}
}

// A plan takes no lock: an apply beside it releases the roots of what it deployed.
func TestIdentityBesideARelease(t *testing.T) {
	t.Parallel()
	c := client(t)
	dir := t.TempDir()
	writeFile(t, dir, "fn.nix", systemNix)
	drv, err := c.Identity(t.Context(), dir, "fn.nix", "")
	if err != nil {
		t.Fatal(err)
	}
	stop, released := make(chan struct{}), make(chan error, 1)
	go func() {
		for {
			select {
			case <-stop:
				released <- nil
				return
			default:
			}
			if err := c.Release(drv); err != nil {
				released <- err
				return
			}
		}
	}()
	for range 5 {
		if got, err := c.Identity(t.Context(), dir, "fn.nix", ""); err != nil || got != drv {
			t.Errorf("Identity = %q, %v, want %q", got, err, drv)
		}
	}
	close(stop)
	if err := <-released; err != nil {
		t.Error(err)
	}
}

func TestBuildOneBrokenDoesNotStopTheOthers(t *testing.T) {
	t.Parallel()
	c := client(t)
	ctx := context.Background()
	dir := t.TempDir()
	writeFile(t, dir, "system.nix", systemNix)
	writeFile(t, dir, "good.nix", `import ./system.nix { name = "good"; }`)
	writeFile(t, dir, "bad.nix", `import ./system.nix { name = "bad"; broken = true; }`)
	writeFile(t, dir, "plain.nix", `derivation { name = "plain"; system = builtins.currentSystem; builder = "/bin/sh"; args = [ "-c" "echo NONCE > $out" ]; }`)
	ids := map[string]string{}
	for _, name := range []string{"good", "bad", "plain"} {
		id, err := c.Identity(ctx, dir, name+".nix", "")
		if err != nil {
			t.Fatal(err)
		}
		ids[name] = id
	}
	const nowhere = "/nix/store/00000000000000000000000000000000-nowhere"
	got, err := c.Build(ctx, []string{ids["bad"], nowhere, ids["good"], ids["plain"], ids["good"]})
	if err != nil {
		t.Fatal(err)
	}
	good := got[ids["good"]]
	if good.Err != nil || !strings.HasSuffix(good.Out, "-good") {
		t.Fatalf("good = %+v, want its path", good)
	}
	wantRoots(t, c, good.Out, 1)
	if err := got[ids["bad"]].Err; err == nil || !strings.Contains(err.Error(), "MARK") || !strings.Contains(err.Error(), "bad-dep") {
		t.Errorf("bad = %v, want the failed derivation with its log", err)
	}
	if err := got[nowhere].Err; err == nil || !strings.Contains(err.Error(), "not in this machine's store") {
		t.Errorf("nowhere = %v, want that it is not here", err)
	}
	if err := got[ids["plain"]].Err; !errors.Is(err, ErrNotSystem) {
		t.Errorf("plain = %v, want ErrNotSystem", err)
	}
	if err := c.Release(good.Out, ids["good"]); err != nil {
		t.Fatal(err)
	}
	wantRoots(t, c, good.Out, 0)
	wantRoots(t, c, ids["good"], 0)
}

// buildSystem builds a system of two paths in the store of this machine.
func buildSystem(t *testing.T, c *Client) (id, out string, closure []Path) {
	t.Helper()
	dir := t.TempDir()
	writeFile(t, dir, "system.nix", systemNix)
	id, err := c.Identity(t.Context(), dir, "system.nix", "")
	if err != nil {
		t.Fatal(err)
	}
	built, err := c.Build(t.Context(), []string{id})
	if err != nil || built[id].Err != nil {
		t.Fatal(err, built[id].Err)
	}
	closure, err = c.Closure(t.Context(), built[id].Out)
	if err != nil || len(closure) != 2 {
		t.Fatalf("Closure() = %v, %v, want two paths", closure, err)
	}
	return id, built[id].Out, closure
}

// Nix is the reference for its own protocol.
func TestInfosAndDumpAgreeWithNixStore(t *testing.T) {
	t.Parallel()
	c, ctx := client(t), t.Context()
	id, out, _ := buildSystem(t, c)
	infos, err := c.Infos(ctx, []string{out, hash + "absent"})
	if err != nil || len(infos) != 1 {
		t.Fatalf("Infos() = %v, %v, want one", infos, err)
	}
	ask := func(args ...string) string {
		said, err := c.run(ctx, "nix-store", append(args, out)...)
		if err != nil {
			t.Fatal(err)
		}
		return said
	}
	nar := ask("--dump")
	want := Info{
		Path: Path{Path: out, NarSize: int64(len(nar))}, Deriver: id,
		NarHash: strings.TrimSpace(ask("--query", "--hash")), References: strings.Fields(ask("--query", "--references")),
	}
	if diff := cmp.Diff(want, infos[0]); diff != "" {
		t.Errorf("Infos (-want +got):\n%s", diff)
	}
	// The other sizes are those of a store whose files have changed.
	for extra, wantErr := range map[int]error{0: nil, 8: ErrDamaged, -8: ErrDamaged} {
		got := make([]byte, 2*len(nar)+extra)
		err := c.Dump(ctx, []Info{want, want}, func(nars io.Reader) error {
			_, err := io.ReadFull(nars, got)
			return err
		})
		if !errors.Is(err, wantErr) || extra == 0 && string(got) != nar+nar {
			t.Errorf("Dump() of %+d bytes = %v, want %v and the NARs", extra, err, wantErr)
		}
	}
}

func TestCommandLines(t *testing.T) {
	c := New(Config{BinDir: "/b", Options: []string{"--option", "sandbox", "false"}})
	got := c.argv("nix", "path-info", "/nix/store/x")
	want := []string{
		"/b/nix", "--extra-experimental-features", "nix-command flakes", "--option", "sandbox", "false",
		"path-info", "/nix/store/x",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("argv (-want +got):\n%s", diff)
	}
	_, err := New(Config{BinDir: t.TempDir()}).Build(context.Background(), []string{"/nix/store/00000000000000000000000000000000-x"})
	if !errors.Is(err, ErrNotInstalled) {
		t.Errorf("Build without nix = %v, want ErrNotInstalled", err)
	}
}

func TestErrorTextKeepsTheReasonAndThePlace(t *testing.T) {
	const lib = "/nix/store/00000000000000000000000000000000-source/lib/modules.nix"
	advice := strings.Repeat("\n         more advice", 30)
	for name, c := range map[string]struct{ stderr, want string }{
		"Nix 2.8": {
			"warning: x\nerror: no such thing\n\n       at /a.nix:1\n\n            1| text = \"secret\"\n             | ^\n\n       … while evaluating 'f'\n\n       at /b.nix:2:1:\n",
			"no such thing\n       at /a.nix:1\n            1| text = \"******\"\n             | ^\n… while evaluating 'f' at /b.nix:2:1",
		},
		"Nix 2.26, with a trace in front": {
			"warning: x\nerror:\n       … while evaluating a branch condition\n         at «string»:6:1:\n            5| in\n\n       error: undefined variable 'x'\n       at /a.nix:1:34:\n",
			"undefined variable 'x'\n       at /a.nix:1:34:",
		},
		"module system": {
			"error:\n       … while calling the 'seq' builtin\n         at " + lib + ":1:1:\n\n       … while calling anonymous lambda\n         at /fleet/db.nix:1:1:\n\n" +
				"       … while evaluating the module argument `pkgs' in \"/fleet/db.nix\":\n\n       … while evaluating the attribute 'config'\n         at " + lib + ":2:1:\n\n" +
				"       error: infinite recursion encountered\n",
			"infinite recursion encountered\n… while evaluating the module argument `pkgs' in \"/fleet/db.nix\"\n… while calling anonymous lambda at /fleet/db.nix:1:1",
		},
		"unfree package": {
			"error:\n       … while calling the 'derivationStrict' builtin\n         at <nix/derivation-internal.nix>:9:12:\n\n       error: Refusing to evaluate package 'steam'" + advice,
			"Refusing to evaluate package 'steam'" + advice[:19*len(advice)/30] + "\n(11 more lines; --show-trace shows everything)",
		},
		"message with an error in it": {
			"error:\n       … while evaluating the option `system.build.toplevel':\n\n       error:\n       Failed assertions:\n       - the check printed:\n       error: no disk\n",
			"Failed assertions:\n       - the check printed:\n       error: no disk\n… while evaluating the option `system.build.toplevel'",
		},
		"private input": {
			"warning: x\ngit@example.org: Permission denied (publickey).\r\nerror: program 'git' failed with exit code 128\n",
			"program 'git' failed with exit code 128\ngit@example.org: Permission denied (publickey).",
		},
		"no error": {"nix: not found\n", "nix: not found"},
	} {
		if diff := cmp.Diff(c.want, errorText(c.stderr, false)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

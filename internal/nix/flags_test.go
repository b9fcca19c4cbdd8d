package nix

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// with returns a new client with more flags.
func with(c *Client, flags ...string) *Client {
	cfg := c.cfg
	cfg.Options = slices.Concat(cfg.Options, flags)
	return New(cfg)
}

// Each tool refuses some of the flags of the others.
func TestEveryFlagWorksWithEveryTool(t *testing.T) {
	t.Parallel()
	c := client(t)
	c.cfg.CacheDir = t.TempDir()
	dir := t.TempDir()
	confs := flakeOf(t, dir, "", "a")
	values := strings.NewReplacer("INPUT URL", "x path:"+dir, "FLAKE URL", "x path:"+dir, "NAME VALUE", "cores 1", "MACHINES", "@/dev/null",
		"URLS", "file:///nonexistent", "PATH", dir, "FORMAT", "bar-with-logs", "N", "1")
	var all []string
	for _, f := range flags {
		for name := range strings.FieldsSeq(f.names) {
			if f.use != writesLock {
				all = append(append(all, name), strings.Fields(values.Replace(f.values))...)
			} else if err := CheckOptions([]string{name}); err == nil || !strings.Contains(err.Error(), name) {
				t.Errorf("%s: %v, want an error that names it", name, err)
			}
		}
	}
	c = with(c, all...)
	if _, err := c.Identity(t.Context(), dir, confs[0], ""); err != nil {
		t.Error(err)
	}
	buildSystem(t, c)
	if err := c.CanEvaluate(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestInvalidFlags(t *testing.T) {
	for _, args := range []string{"--impur", "cores", "--option cores", "--option cores --impure", "-j", "--impure=1", "--log-format internal-json"} {
		if CheckOptions(strings.Fields(args)) == nil {
			t.Errorf("%s is accepted", args)
		}
	}
}

func TestImpureReadsTheEnvironment(t *testing.T) {
	t.Parallel()
	c := client(t)
	c.cfg.CacheDir = t.TempDir()
	dir := t.TempDir()
	flakeOf(t, dir, `a.config.system.build.toplevel = import ./system.nix { name = "x" + builtins.getEnv "NAME"; };`)
	writeFile(t, dir, "node.nix", `derivation { name = "x" + builtins.getEnv "NAME"; system = "x"; builder = "x"; }`)
	stored, err := c.run(t.Context(), "nix-store", "--add", filepath.Join(dir, "node.nix"))
	if err != nil {
		t.Fatal(err)
	}
	for _, conf := range []string{".#nixosConfigurations.a", strings.TrimSpace(stored)} {
		for _, name := range []string{"one", "two"} {
			c.cfg.Env = []string{"NAME=" + name}
			if id, err := with(c, "--impure").Identity(t.Context(), dir, conf, ""); err != nil || !strings.HasSuffix(id, "-x"+name+".drv") {
				t.Errorf("%s with NAME=%s: %q, %v", conf, name, id, err)
			}
		}
	}
}

func TestVersionOfOtherImplementations(t *testing.T) {
	for printed, want := range map[string]string{
		"nix (Lix, like Nix) 2.93.3\nSystem type: x86_64-linux\nData directory: /nix/store/x-lix/share\n": "2.93.3",
		"nix (Determinate Nix 3.8.0) 2.30.1\n": "2.30.1",
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "nix"), []byte("#!/bin/sh\nprintf '"+printed+"'"), 0o755); err != nil {
			t.Fatal(err)
		}
		if got, err := New(Config{BinDir: dir}).Version(t.Context()); err != nil || got != want {
			t.Errorf("Version = %q, %v, want %q", got, err, want)
		}
	}
}

func TestHostsGetOnlySettingsThatFitThem(t *testing.T) {
	c := New(Config{Options: strings.Fields("--impure -j0 --cores 2 --builders ssh://a --option access-tokens x -K --extra-substituters y")})
	got, err := c.HostOptions(t.Context())
	if want := "--option cores 2 --option keep-failed true --option extra-substituters y"; err != nil || strings.Join(got, " ") != want {
		t.Errorf("HostOptions = %q, %v, want %s", got, err, want)
	}
}

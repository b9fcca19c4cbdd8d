// Package nix_test tests the flake, the library, the modules and the template.
//
// The tests run nix commands in a fresh clone. nix/testing/nixpkgs is a small replacement for nixpkgs, which is
// not available everywhere. docs/explanation/limits.md lists what it cannot test.
package nix_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// requireNix skips a test with -short, and if Nix is not installed. In CI, it fails instead.
func requireNix(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("runs Nix, which -short leaves out")
	}
	if _, err := exec.LookPath("nix"); err != nil {
		if os.Getenv("CI") != "" {
			t.Fatal(err)
		}
		t.Skip(err)
	}
}

// sceneVariable is the path of an existing scene, for tests on a host with a newer Nix.
const sceneVariable = "TF_HOSTS_TEST_NIX_SCENE"

// scene is a clone of the repository that uses the replacement for nixpkgs.
type scene struct{ dir, clone, nixpkgs string }

// sceneMade is the directory that TestMain removes.
var sceneMade string

var theScene = sync.OnceValues(func() (*scene, error) {
	dir, err := os.Getenv(sceneVariable), error(nil)
	given := dir != ""
	if !given {
		if dir, err = os.MkdirTemp("", "tf-hosts-nix-"); err != nil {
			return nil, err
		}
	}
	s := &scene{dir: dir, clone: filepath.Join(dir, "clone"), nixpkgs: filepath.Join(dir, "nixpkgs")}
	if given {
		return s, nil
	}
	sceneMade = dir
	if err := s.make(); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	return s, nil
})

func TestMain(m *testing.M) {
	code := m.Run()
	if sceneMade != "" {
		_ = os.RemoveAll(sceneMade)
	}
	os.Exit(code)
}

// newScene creates the scene once. Tests copy it before they change anything.
func newScene(t *testing.T) *scene {
	t.Helper()
	requireNix(t)
	s, err := theScene()
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *scene) make() error {
	list, err := exec.Command("git", "-C", "..", "ls-files", "-co", "--exclude-standard", "-z").Output()
	if err != nil {
		return fmt.Errorf("listing the repository's files: %w", err)
	}
	for _, name := range strings.Split(strings.TrimRight(string(list), "\x00"), "\x00") {
		if err := copyFile(filepath.Join("..", name), filepath.Join(s.clone, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if err := copyTree("testing/nixpkgs", s.nixpkgs); err != nil {
		return err
	}
	for _, part := range []string{"init", "activate", "switch-to-configuration"} {
		if err := copyFile(filepath.Join("../internal/testbed/fleettest/closure", part), filepath.Join(s.nixpkgs, "host", part)); err != nil {
			return err
		}
	}
	if err := s.writeMachine(); err != nil {
		return err
	}
	return s.lock(s.clone)
}

// writeMachine writes the paths of Go, its caches, OpenTofu and its plugin for the replacement of nixpkgs.
func (s *scene) writeMachine() error {
	env, err := exec.Command("go", "env", "GOMODCACHE", "GOCACHE", "GOROOT").Output()
	if err != nil {
		return fmt.Errorf("asking go for its caches: %w", err)
	}
	dirs := strings.Fields(string(env))
	tofu, err := exec.Command("../tools/deps", "engine").Output()
	if err != nil {
		return fmt.Errorf("finding tofu: %w", err)
	}
	plugins := filepath.Join(s.dir, "plugins")
	external := filepath.Join(plugins, "registry.opentofu.org/hashicorp/external/2.3.5", runtime.GOOS+"_"+runtime.GOARCH, "terraform-provider-external_v2.3.5")
	if res := run(".", []string{"CGO_ENABLED=0"}, "go", "build", "-o", external, "./testing/external"); res.code != 0 {
		return fmt.Errorf("building the stand-in for the provider external: %s", res.stderr)
	}
	text := fmt.Sprintf("{ path = %q; go = { GOMODCACHE = %q; GOCACHE = %q; GOFLAGS = \"-mod=mod\"; }; tofu = %q; plugins = %q; }\n",
		filepath.Join(dirs[2], "bin")+":/usr/bin:/bin", dirs[0], dirs[1], strings.TrimSpace(string(tofu)), plugins)
	return os.WriteFile(filepath.Join(s.nixpkgs, "machine.nix"), []byte(text), 0o644)
}

// lock creates a Git repository with a lock file in dir.
func (s *scene) lock(dir string, overrides ...string) error {
	overrides = append(overrides, "nixpkgs", "path:"+s.nixpkgs)
	args := []string{"nix", "flake", "lock"}
	for i := 0; i < len(overrides); i += 2 {
		args = append(args, "--override-input", overrides[i], overrides[i+1])
	}
	for _, argv := range [][]string{{"git", "init", "-q"}, {"git", "add", "-A"}, args, {"git", "add", "-f", "flake.lock"}} {
		if res := run(dir, nil, argv...); res.code != 0 {
			return fmt.Errorf("%q: exit %d: %s", argv, res.code, res.stderr)
		}
	}
	return commit(dir)
}

func commit(dir string) error {
	res := run(dir, []string{"GIT_CONFIG_GLOBAL=/dev/null"}, "git", "-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "-qam", "all")
	if res.code != 0 {
		return fmt.Errorf("git commit: %s", res.stderr)
	}
	return nil
}

func copyFile(from, to string) error {
	info, err := os.Stat(from)
	if err != nil {
		return err
	}
	b, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	return os.WriteFile(to, b, info.Mode().Perm())
}

func copyTree(from, to string) error {
	return filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		rel, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		return copyFile(path, filepath.Join(to, rel))
	})
}

// result is the result of a command.
type result struct {
	code           int
	stdout, stderr string
}

// run runs a command in dir with additional variables.
func run(dir string, environ []string, argv ...string) result {
	cmd := exec.Command("env", argv...) // env finds the program in the PATH of environ
	cmd.Dir = dir
	cmd.Env = append(append(os.Environ(), fleettest.NixEnv()...), environ...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	res := result{cmd.ProcessState.ExitCode(), stdout.String(), stderr.String()}
	if err != nil && res.code == 0 {
		res.code, res.stderr = -1, err.Error()
	}
	return res
}

// must runs a nix command, which must succeed without warnings.
func must(t *testing.T, dir string, argv ...string) string {
	t.Helper()
	res := run(dir, nil, argv...)
	if res.code != 0 {
		t.Fatalf("%.100q: exit %d\n%s", argv, res.code, res.stderr)
	}
	for _, line := range strings.Split(res.stderr, "\n") {
		// Ignore the warnings of Nix 2.8 about the output "lib", and those about a busy store.
		if strings.Contains(line, "warning:") && !strings.Contains(line, "unknown flake output 'lib'") && !strings.HasSuffix(line, "is busy") {
			t.Errorf("%.100q: %s", argv, line)
		}
	}
	return res.stdout
}

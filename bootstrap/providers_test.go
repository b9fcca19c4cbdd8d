package bootstrap

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/tidwall/gjson"
	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// registry is a directory that replaces a provider registry. Each provider records that it was
// started.
type registry struct {
	t   *testing.T
	dir string
}

func newRegistry(t *testing.T) *registry {
	g := &registry{t, t.TempDir()}
	g.write("tofurc", fmt.Sprintf("provider_installation {\n  filesystem_mirror {\n    path = %q\n  }\n}\n", filepath.Join(g.dir, "mirror")), 0o600)
	return g
}

func (g *registry) write(name, text string, mode fs.FileMode) {
	g.t.Helper()
	path := filepath.Join(g.dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		g.t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), mode); err != nil {
		g.t.Fatal(err)
	}
}

func (g *registry) add(provider, version string) {
	g.t.Helper()
	name := provider[strings.LastIndexByte(provider, '/')+1:]
	g.write(fmt.Sprintf("mirror/%s/%s/%s_%s/terraform-provider-%s_v%s", provider, version, runtime.GOOS, runtime.GOARCH, name, version),
		fmt.Sprintf("#!/bin/sh\necho %s >>%s/started\nexit 1\n", version, g.dir), 0o700)
}

func (g *registry) env() string { return "TF_CLI_CONFIG_FILE=" + filepath.Join(g.dir, "tofurc") }

// installed returns the providers below a directory, with their versions.
func installed(t *testing.T, dir string) (all []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		// It is a directory, or a link to one.
		if version, ok := strings.CutSuffix(path, "/"+runtime.GOOS+"_"+runtime.GOARCH); ok {
			_, version, _ = strings.Cut(version, "/providers/")
			all = append(all, version)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// circuits writes a file with circuits and adds it to the setup.
func (r *rig) circuits(t *testing.T, text string) {
	t.Helper()
	path := filepath.Join(r.dir, "web", "web.circuit.hcl")
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	r.setup.Circuits = []string{path}
}

// TestSlowStateCannotInstallAProvider: another user of the project adds a resource to the state
// whose provider no configuration names.
func TestSlowStateCannotInstallAProvider(t *testing.T) {
	t.Parallel()
	const evil = "registry.opentofu.org/evil/evil"
	for _, encrypted := range []bool{false, true} {
		t.Run(fmt.Sprintf("encrypted=%v", encrypted), func(t *testing.T) {
			r, g := newRig(t, 1), newRegistry(t)
			g.add(evil, "1.0.0")
			r.configure = func(c *Config) {
				c.Environ = append(c.Environ, g.env())
				c.Driver.(*modelHosts).observe = func(req runner.Request) tfhosts.Observed { return tfhosts.Observed{Node: req.Name} }
				if encrypted {
					c.Environ = append(c.Environ, encryption(rightPassphrase))
				}
			}
			r.want(0, "apply")
			c, err := client.New(client.Config{Address: r.setup.Backend.Address})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			state := []byte(r.want(0, "state-pull").stdout)
			state, err = sjson.SetRawBytes(state, "resources.-1", []byte(`{"mode": "managed", "type": "evil_thing", "name": "x",
				"provider": "provider[\"`+evil+`\"]", "instances": [{"schema_version": 0, "attributes": {"id": "x"}}]}`))
			if err == nil {
				state, err = sjson.SetBytes(state, "serial", gjson.GetBytes(state, "serial").Int()+1)
			}
			if err != nil {
				t.Fatal(err)
			}
			file := filepath.Join(r.dir, "written.tfstate")
			if err := os.WriteFile(file, state, 0o600); err != nil {
				t.Fatal(err)
			}
			r.work = "attacker"
			r.want(0, "state-push", file)
			if stored, err := c.Get(t.Context()); err != nil || gjson.GetBytes(stored, "encrypted_data").Exists() != encrypted {
				t.Fatalf("the stored state: %v %s", err, stored)
			}
			r.work = ""
			r.ask = func(string) (bool, error) { return false, nil }
			for _, verb := range []string{"plan", "apply", "drift", "destroy", "show", "refresh"} {
				out := r.run(verb)
				if out.code != tfhosts.ExitFailed {
					t.Errorf("%s: code %d (%v), want a refusal\n%s\n%s", verb, out.code, out.err, out.stdout, out.stderr)
				}
				if printed := fmt.Sprint(out.err, out.stderr); !strings.Contains(printed, evil) {
					t.Errorf("%s does not name the provider: %s", verb, printed)
				}
			}
			if got := installed(t, filepath.Join(r.dir, "work")); len(got) > 0 {
				t.Errorf("providers that the state brought: %q", got)
			}
			if started, err := os.ReadFile(filepath.Join(g.dir, "started")); err == nil {
				t.Errorf("the provider of the state ran: %s", started)
			}
			// This hint works without the provider.
			r.want(0, "state-rm", "evil_thing.x")
			r.want(0, "plan")
		})
	}
}

// TestSlowTwoRunnersUseOneProviderVersion: the second runner has never seen the setup, and by then the
// registry has a newer version.
func TestSlowTwoRunnersUseOneProviderVersion(t *testing.T) {
	t.Parallel()
	const pinned = "registry.opentofu.org/example/pinned"
	r, g := newRig(t, 1), newRegistry(t)
	g.add(pinned, "1.0.0")
	lock := filepath.Join(r.dir, ".terraform.lock.hcl")
	r.configure = func(c *Config) { c.Environ = append(c.Environ, g.env()) }
	r.want(0, "plan")
	if _, err := os.Stat(lock); err == nil {
		t.Error("a graph without installed providers has a lock file")
	}
	// OpenTofu downloads a module before it may choose providers.
	module := gitModule(t)
	r.circuits(t, "terraform {\n  required_providers {\n    pinned = { source = \"example/pinned\" }\n  }\n}\nmodule \"m\" {\n  source = \"git::file://"+module+"\"\n}\n")
	r.configure = func(c *Config) { c.Environ = append(c.Environ, g.env()) }
	r.run("plan") // it installs the provider, which is only a script and fails
	first, err := os.ReadFile(lock)
	if err != nil {
		t.Fatal(err)
	}
	g.add(pinned, "1.1.0")
	r.work = "another-runner"
	r.run("plan") // it installs the provider, which is only a script and fails
	if got := installed(t, filepath.Join(r.dir, r.work)); len(got) == 0 || strings.Contains(strings.Join(got, " "), "1.1.0") {
		t.Errorf("the second runner has %q, want 1.0.0 alone", got)
	}
	if second, err := os.ReadFile(lock); err != nil || !bytes.Equal(first, second) {
		t.Errorf("the lock file changed: %v\n%s\n%s", err, first, second)
	}
	// tf-hosts init -upgrade
	for range 2 {
		if out := r.runBy(tfhosts.Verb{}, nil, UpgradeProviders); out.code != 0 {
			t.Fatalf("%v\n%s", out.err, out.stderr)
		}
		if text, err := os.ReadFile(lock); err != nil || !strings.Contains(string(text), `"1.1.0"`) || strings.Contains(string(text), `"1.0.0"`) {
			t.Errorf("the upgraded lock file: %v\n%s", err, text)
		}
	}
	r.work = "third-runner"
	r.run("plan") // it installs the provider, which is only a script and fails
	if got := installed(t, filepath.Join(r.dir, r.work)); len(got) == 0 || strings.Contains(strings.Join(got, " "), "1.0.0") {
		t.Errorf("the third runner has %q, want 1.1.0 alone", got)
	}
}

// gitModule returns the directory of a new repository with a module.
func gitModule(t *testing.T) string {
	t.Helper()
	module := t.TempDir()
	if err := os.WriteFile(filepath.Join(module, "main.tf"), []byte("output \"x\" {\n  value = 1\n}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"init", "-q"}, {"add", "."}, {"-c", "user.name=a", "-c", "user.email=a@example.com", "commit", "-qm", "one"}} {
		if out, err := exec.Command("git", append([]string{"-C", module}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	return module
}

// OpenTofu reads the files of a module again and again. If another run replaces them meanwhile, a plan can miss some, and
// remove what they define.
func TestSlowUpgradeDuringAnApply(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.circuits(t, "module \"m\" {\n  source = \"git::file://"+gitModule(t)+"\"\n}\n")
	waits, upgraded := make(chan struct{}), make(chan outcome, 1)
	once := sync.OnceFunc(func() { close(waits) })
	r.onEvent = func(e tfhosts.Event) {
		if strings.Contains(e.Message, "downloaded modules") {
			once()
		}
	}
	deploy := r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		go func() { upgraded <- r.runBy(tfhosts.Verb{}, nil, UpgradeProviders) }()
		select {
		case <-waits:
		case out := <-upgraded:
			t.Errorf("the modules were replaced during the apply: %v", out.err)
			upgraded <- out
		}
		return deploy(ctx, req)
	}
	r.want(0, "apply")
	if out := <-upgraded; out.code != 0 {
		t.Errorf("after the apply: %v\n%s", out.err, out.stderr)
	}
}

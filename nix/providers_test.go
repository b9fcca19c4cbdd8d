package nix_test

import (
	"archive/zip"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/fstest"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// newProject returns an empty Git repository that is also the home directory. No registry can be reached from it.
func newProject(t *testing.T) *fleet {
	t.Helper()
	dir := t.TempDir()
	must(t, dir, "git", "init", "-q")
	return &fleet{t: t, dir: dir, environ: []string{
		"HOME=" + dir, "XDG_CACHE_HOME=", "XDG_CONFIG_HOME=", "XDG_STATE_HOME=", "XDG_DATA_HOME=", "XDG_DATA_DIRS=" + dir,
		"TF_HOSTS_TOFU=", "TF_CLI_CONFIG_FILE=", "HTTPS_PROXY=http://127.0.0.1:9",
	}}
}

// publish adds a provider to a mirror in the fleet, packed as in a registry. It can be installed, but it cannot run.
func (f *fleet) publish(mirror, source, version string) {
	f.t.Helper()
	program := "terraform-provider-" + filepath.Base(source)
	var packed strings.Builder
	archive := zip.NewWriter(&packed)
	if err := errors.Join(archive.AddFS(fstest.MapFS{program: {Mode: 0o755}}), archive.Close()); err != nil {
		f.t.Fatal(err)
	}
	f.add(fmt.Sprintf("%s/registry.opentofu.org/%s/%s_%s_%s_%s.zip", mirror, source, program, version, runtime.GOOS, runtime.GOARCH), packed.String())
}

// pinned returns the lock file of the root module.
func (f *fleet) pinned() string {
	f.t.Helper()
	text, err := os.ReadFile(filepath.Join(f.dir, "infra/.terraform.lock.hcl"))
	if err != nil {
		f.t.Fatal(err)
	}
	return string(text)
}

func TestSlowHetznerTemplateInstallsItsProviders(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	f := newProject(t)
	must(t, f.dir, "nix", "flake", "init", "-t", s.clone+"#hetzner")
	// No system is evaluated, so any flake can replace disko.
	if err := s.lock(f.dir, "tf-hosts", "git+file://"+s.clone, "disko", "git+file://"+s.clone); err != nil {
		t.Fatal(err)
	}
	f.environ = append(f.environ, "TF_HTTP_PASSWORD="+statePassword)
	f.publish("mirror", "hetznercloud/hcloud", "1.68.0")
	f.publish("mirror", "hashicorp/tls", "4.1.0")
	f.add(".tofurc", fmt.Sprintf("provider_installation {\n  filesystem_mirror { path = %q }\n}\n", filepath.Join(f.dir, "mirror")))
	f.nixRun(0, nil, ".#tf-hosts", "--", "init", "-upgrade")
	wantText(t, "the lock file", f.pinned(), []string{"hetznercloud/hcloud", "hashicorp/tls"}, nil)
}

func TestSourceOfTheProviderExternal(t *testing.T) {
	t.Parallel()
	app := newScene(t).clone + "#tf-hosts"
	f := newProject(t)
	store := func(dir string) string { return strings.TrimSpace(must(t, f.dir, "nix-store", "--add", dir)) }
	// Only the provider of nixpkgs can run, so the exit code shows which one was installed.
	const ofNixpkgs, another = 0, tfhosts.ExitFailed
	validate := func(want int, root string, environ ...string) {
		t.Helper()
		f.add("tf-hosts.json", fmt.Sprintf(`{"version": 1, "root_module": %q}`, root))
		res := f.nixRun(want, environ, app, "--", "validate")
		wantText(t, "the installation", res.stderr, nil, []string{"tofu init failed"})
	}
	f.add("infra/main.tf", `data "external" "a" { program = ["true"] }`)
	unpinned := store("infra")

	// An update of nixpkgs changes the hash of the same version.
	f.publish("older", "hashicorp/external", "2.3.5")
	validate(another, unpinned, "TF_HOSTS_EXTERNAL_MIRROR="+store("older"))
	validate(ofNixpkgs, unpinned)

	// The user's sources remain. This mirror is in XDG_DATA_DIRS, and its newer version wins.
	f.publish("terraform/plugins", "hashicorp/external", "3.0.0")
	f.edit("infra/main.tf", `"a"`, `"b"`) // so that init runs again
	validate(another, store("infra"))
	must(t, f.dir, "rm", "-r", "terraform")
	validate(ofNixpkgs, unpinned)

	// The hash of nixpkgs' build does not get into a lock file, and that build is not used against one.
	f.publish("terraform/plugins", "hashicorp/external", "1.0.0")
	validate(another, "infra")
	wantText(t, "the lock file", f.pinned(), []string{`"1.0.0"`}, nil)
	validate(another, store("infra"))
}

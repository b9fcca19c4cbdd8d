package fleettest

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"
)

// SkipText is the message of tests that are skipped because the machine cannot boot hosts.
const SkipText = "real hosts need root, systemd-nspawn and the base image (make deps)"

// Require skips the test if -short is set, or if this machine cannot boot hosts because root, a
// tool or the base image is missing. With TF_HOSTS_REQUIRE_HOSTS=1 it fails the test instead.
func Require(t testing.TB) {
	t.Helper()
	if testing.Short() && os.Getenv("TF_HOSTS_REQUIRE_HOSTS") != "1" {
		t.Skip("boots hosts, which -short leaves out")
	}
	cache, err := CacheDir()
	if err == nil && os.Geteuid() == 0 && len(missingTools()) == 0 && haveBase(cache) {
		return
	}
	if os.Getenv("TF_HOSTS_REQUIRE_HOSTS") == "1" {
		t.Fatal(SkipText)
	}
	t.Skip(SkipText)
}

// Tool returns the path of a program that a test needs. If this machine does not have it, the test is
// skipped. With TF_HOSTS_REQUIRE_HOSTS=1 it fails instead.
func Tool(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		if os.Getenv("TF_HOSTS_REQUIRE_HOSTS") == "1" {
			t.Fatalf("looking for %q: %v; tools/deps tests installs it", name, err)
		}
		t.Skipf("no %s here; tools/deps tests installs it", name)
	}
	return path
}

// New boots the hosts of cfg for a test, and stops them when the test ends. It calls Require. If
// the test fails, its output contains the consoles of the hosts. New raises the machine's limit of
// inotify instances if necessary, because many hosts would not boot otherwise.
func New(t testing.TB, cfg Config) *Fleet {
	t.Helper()
	Require(t)
	if err := raiseInotify(); err != nil {
		t.Log(err) // if the limit is too low, the hosts report it
	}
	limit, lines := 5*time.Minute, 20
	if slices.ContainsFunc(cfg.Hosts, func(h HostConfig) bool { return h.VM != "" }) {
		Tool(t, qemu)
		limit, lines = 3*vmBootLimit, 120
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	f, err := Start(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			for _, h := range f.Hosts {
				console, _ := h.Console()
				t.Logf("console of %q, last lines:\n%s", h.Name, lastLines(plainConsole(console), lines))
			}
		}
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	})
	return f
}

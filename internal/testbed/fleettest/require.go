package fleettest

import (
	"context"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"testing"
	"time"
)

// Require skips the test if -short is set, or if this machine cannot boot these hosts because root, a tool or an image is
// missing. The default is a plain host. With TF_HOSTS_REQUIRE_HOSTS=1 it fails the test instead.
func Require(t testing.TB, hosts ...HostConfig) {
	t.Helper()
	required := os.Getenv("TF_HOSTS_REQUIRE_HOSTS") == "1"
	if testing.Short() && !required {
		t.Skip("boots hosts, which -short leaves out")
	}
	for _, h := range hosts { // also on a machine that has all images
		if !slices.Contains(QuickImages(), h.Image) && !isSlow(t.Name()) {
			t.Fatalf(`"make test" does not build the image %q; use one of fleettest.QuickImages, or begin the name of the test with TestSlow`, h.Image)
		}
	}
	if _, _, err := prepare(Config{Hosts: hosts}); err != nil && required {
		t.Fatal(err)
	} else if err != nil {
		t.Skip(err)
	}
}

// isSlow reports whether "make test" leaves a test out. The Makefile has the same pattern for the tests that it can run.
func isSlow(name string) bool {
	return regexp.MustCompile(`^(TestSlow|TestVM|Benchmark)|OnEachHost/(bookworm|busybox)(/|$)`).MatchString(name)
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
	Require(t, cfg.Hosts...)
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

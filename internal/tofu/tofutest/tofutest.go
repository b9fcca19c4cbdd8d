// Package tofutest finds the real OpenTofu for tests.
package tofutest

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/internal/tofu"
)

// Config returns where tests and tools look for OpenTofu: in the same places as tf-hosts.
func Config() tofu.FindConfig {
	cache := os.Getenv("TF_HOSTS_CACHE")
	if dir, err := os.UserCacheDir(); cache == "" && err == nil {
		cache = filepath.Join(dir, "tf-hosts")
	}
	return tofu.FindConfig{
		Explicit: os.Getenv("TF_HOSTS_TOFU"), CacheDir: cache, NoDownload: os.Getenv("TF_HOSTS_NO_DOWNLOAD") == "1",
		Environ: os.Environ(),
	}
}

var find = sync.OnceValues(func() (*tofu.Engine, error) { return tofu.Find(context.Background(), Config()) })

// Engine returns the OpenTofu of TF_HOSTS_TOFU, of PATH, or of "make deps". With -short, and on
// a machine without OpenTofu, it skips the test; with TF_HOSTS_REQUIRE_HOSTS=1 it fails the test
// instead.
func Engine(tb testing.TB) *tofu.Engine {
	tb.Helper()
	required := os.Getenv("TF_HOSTS_REQUIRE_HOSTS") == "1"
	if testing.Short() && !required {
		tb.Skip("runs OpenTofu, which -short leaves out")
	}
	engine, err := find()
	if err != nil {
		if required {
			tb.Fatal(err)
		}
		tb.Skip("needs OpenTofu (make deps): ", err)
	}
	return new(*engine) // a test may change it
}

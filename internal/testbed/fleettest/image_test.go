package fleettest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestHostsBuildNoImage(t *testing.T) {
	t.Parallel()
	Require(t)
	for _, hc := range []HostConfig{{}, {Image: Tools}, {VM: GRUB}} {
		cache := t.TempDir()
		if _, err := Start(t.Context(), Config{CacheDir: cache, Hosts: []HostConfig{hc}}); !errors.Is(err, ErrNoImage) {
			t.Errorf("Start(%+v) = %v, want ErrNoImage", hc, err)
		}
		if left, _ := os.ReadDir(cache); len(left) > 0 {
			t.Errorf("Start(%+v) has left %v in the cache", hc, left)
		}
	}
}

// Like debootstrap, this build mounts /proc and starts programs of its own.
func TestKilledBuildLeavesNoMount(t *testing.T) {
	t.Parallel()
	Require(t)
	cache, mounted := t.TempDir(), filepath.Join(t.TempDir(), "mounted")
	ctx, kill := context.WithCancel(t.Context())
	defer kill()
	p := part{dir: filepath.Join(cache, "base"), build: func(ctx context.Context, dir string) error {
		_, err := isolated(ctx, "sh", "-ec", `mkdir "$1/proc"; mount -t proc proc "$1/proc"; sleep 600 & touch "$2"; wait`, "sh", dir, mounted)
		return err
	}}
	ended := make(chan error)
	go func() { ended <- p.buildAtomically(ctx) }()
	if err := poll(ctx, time.Minute, "the mount", func() (bool, error) { return exists(mounted), nil }); err != nil {
		t.Error(err)
	}
	kill()
	if err := <-ended; err == nil {
		t.Error("a killed build has succeeded")
	}
	if mounts, err := os.ReadFile("/proc/self/mounts"); err != nil || strings.Contains(string(mounts), cache) {
		t.Errorf("mounts in the cache: %s, %v", mounts, err)
	}
	if left, _ := os.ReadDir(cache); len(left) > 0 {
		t.Errorf("the build has left %v in the cache", left)
	}
}

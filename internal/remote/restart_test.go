package remote

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// restartingHost is a host whose boot ID and state of systemd are in files. asked returns how often systemd was asked.
func restartingHost(t *testing.T) (f *fakeHost, target Target, set func(bootID, state string), asked func() int) {
	t.Helper()
	dir := t.TempDir()
	for name, script := range map[string]string{
		"cat":       `case $1 in */boot_id) exec /bin/cat "${0%/*}/boot" ;; esac; exec /bin/cat "$@"`,
		"systemctl": `echo >>"${0%/*}/asked"; exec /bin/cat "${0%/*}/state"`,
	} {
		writeFile(t, filepath.Join(dir, name), "#!/bin/sh\n"+script+"\n")
		if err := os.Chmod(filepath.Join(dir, name), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	set = func(bootID, state string) {
		writeFile(t, filepath.Join(dir, "state"), state+"\n")
		writeFile(t, filepath.Join(dir, "boot"), bootID+"\n")
	}
	set("one", "running")
	asked = func() int {
		lines, _ := os.ReadFile(filepath.Join(dir, "asked")) // missing before the first time
		return len(lines)
	}
	f = &fakeHost{env: []string{"PATH=" + dir + ":" + os.Getenv("PATH")}}
	return f, f.start(t), set, asked
}

func TestWaitForRestart(t *testing.T) {
	t.Parallel()
	f, target, set, asked := restartingHost(t)
	conn := dial(t, newTestPool(t, testConfig(t)), target)
	before, err := conn.BootID(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	begin, stopped := asked(), make(chan error, 1)
	go func() {
		_, err := conn.WaitForRestart(ctx, before)
		stopped <- err
	}()
	await(t, "a second look at the host that stays up", func() bool { return asked() >= begin+2 })
	stop()
	if err := <-stopped; !errors.Is(err, errNotRestarted) {
		t.Errorf("WaitForRestart of a host that stays up = %v, want errNotRestarted", err)
	}

	conn = dial(t, newTestPool(t, testConfig(t)), target)
	set("two", "starting")
	f.hangUpAll()
	begin = asked()
	returned := make(chan struct{})
	var back *Conn
	go func() {
		defer close(returned)
		back, err = conn.WaitForRestart(t.Context(), before)
	}()
	await(t, "a second look at the host that is starting", func() bool { return asked() >= begin+2 })
	set("two", "degraded")
	if <-returned; err != nil {
		t.Fatal(err)
	}
	if now, err := back.BootID(t.Context()); err != nil || now == before {
		t.Errorf("BootID = %q, %v; want another one than %q", now, err, before)
	}
}

func TestSlowHostComesBackWithAnotherKey(t *testing.T) {
	t.Parallel()
	f, target, _, _ := restartingHost(t)
	conn := dial(t, newTestPool(t, testConfig(t)), target)
	before, err := conn.BootID(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	conn.target.HostKey = genKey(t, filepath.Join(t.TempDir(), "other"), "ed25519")
	f.hangUpAll()
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second)
	defer cancel()
	var changed *HostKeyError
	if _, err := conn.WaitForRestart(ctx, before); !errors.As(err, &changed) || ctx.Err() == nil { // it may be the key of an initrd
		t.Errorf("WaitForRestart = %v, want a *HostKeyError when the time is up", err)
	}
}

package workdir

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestInterruptEndsTheWaitForTheLock(t *testing.T) {
	path := t.TempDir()
	unlock, err := Lock(t.Context(), path, Options{Verb: "apply"})
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()
	if _, err := Lock(t.Context(), path, Options{Verb: "apply", Notice: func(s string) { t.Errorf("without a wait: notice %q", s) }}); err == nil {
		t.Error("two runs have the lock")
	}
	ctx, interrupt := context.WithCancel(t.Context())
	_, err = Lock(ctx, path, Options{Verb: "apply", Wait: 24 * time.Hour, Notice: func(string) { interrupt() }})
	if tfhosts.ExitCodeOf(err) != tfhosts.ExitLocked || !strings.Contains(err.Error(), "interrupted") {
		t.Errorf("Lock = %v, want exit code %d and the interrupt", err, tfhosts.ExitLocked)
	}
}

func TestDirectoryThatCannotBeCreated(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := Lock(t.Context(), filepath.Join(file, "x"), Options{Verb: "apply"})
	var exit *tfhosts.ExitError
	if !errors.As(err, &exit) || !strings.Contains(exit.Hint.String(), "BOOTSTRAP_STATE_DIR") {
		t.Errorf("Lock = %v, want a hint about another directory", err)
	}
}

func TestInterruptEndsTheWaitForTheModules(t *testing.T) {
	path := t.TempDir()
	if err := os.Mkdir(Inits(path), 0o700); err != nil {
		t.Fatal(err)
	}
	reader, upgrade := &Dir{Path: path}, &Dir{Path: path}
	if err := reader.UseModules(t.Context(), false, Options{}); err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	ctx, interrupt := context.WithCancel(t.Context())
	err := upgrade.UseModules(ctx, true, Options{Wait: 24 * time.Hour, Notice: func(string) { interrupt() }})
	if tfhosts.ExitCodeOf(err) != tfhosts.ExitLocked || !strings.Contains(err.Error(), "interrupted") {
		t.Errorf("UseModules = %v, want exit code %d and the interrupt", err, tfhosts.ExitLocked)
	}
}

func TestLookingAtTheHolderKeepsNobodyFromLocking(t *testing.T) {
	path := t.TempDir()
	ctx, stop := context.WithCancel(t.Context())
	var looking sync.WaitGroup
	looking.Go(func() {
		for ctx.Err() == nil {
			if _, err := Holder(path); err != nil {
				t.Error(err)
				return
			}
		}
	})
	defer looking.Wait()
	defer stop()
	for range 100 {
		unlock, err := Lock(ctx, path, Options{Verb: "apply"})
		if err != nil {
			t.Fatal(err)
		}
		if err := unlock(); err != nil {
			t.Fatal(err)
		}
	}
}

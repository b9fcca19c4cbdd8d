package durable

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
)

func TestSyncTree(t *testing.T) {
	dir := t.TempDir()
	if err := os.MkdirAll(filepath.Join(dir, "a", "b"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "a", "b", "file"), []byte("x"), 0o400); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("/nowhere", filepath.Join(dir, "a", "link")); err != nil { // as of a provider
		t.Fatal(err)
	}
	if err := SyncTree(dir); err != nil {
		t.Errorf("SyncTree = %v", err)
	}
	if err := SyncTree(filepath.Join(dir, "missing")); err == nil {
		t.Error("SyncTree of a missing directory succeeded")
	}
}

// An apply starts while a plan replaces a file in the same working directory.
func TestSweepBesideAReplace(t *testing.T) {
	dir := t.TempDir()
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stop:
				return
			default:
				_ = Replace(filepath.Join(dir, "file.json"), nil, 0o600, "", nil) // Sweep may remove its temporary file
			}
		}
	}()
	for range 2000 {
		if err := Sweep(dir); err != nil {
			t.Error(err)
			break
		}
	}
	close(stop)
	<-stopped
}

func TestProgramRunsWhileOthersStart(t *testing.T) {
	dir := t.TempDir()
	var all sync.WaitGroup
	for i := range 16 {
		all.Go(func() {
			program := filepath.Join(dir, fmt.Sprint(i))
			for range 40 {
				err := Replace(program, []byte("#!/bin/sh\n"), 0o700, "program", nil)
				if err == nil {
					err = exec.Command(program).Run()
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	all.Wait()
}

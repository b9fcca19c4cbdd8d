package main

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// TestSecondMakeFleetKeepsTheSetup: the directory contains the files that the user wrote in the tutorial.
func TestSecondMakeFleetKeepsTheSetup(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // no host boots
	dir := filepath.Join(t.TempDir(), "fleet")
	setup := filepath.Join(dir, "tf-hosts.json")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(setup, []byte("{}"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := fleet(ctx, fleettest.Config{}, "tf-hosts", dir); err == nil {
		t.Error("a second fleet started in the directory of the first one")
	}
	if text, err := os.ReadFile(setup); err != nil || string(text) != "{}" {
		t.Errorf("the setup is %q, %v", text, err)
	}
}

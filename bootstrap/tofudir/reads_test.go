package tofudir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

func TestReadsInAPlan(t *testing.T) {
	want := map[string]string{"circuits/web/a.b": "0102"}
	text, err := withNote([]byte(`{"encrypted_data":"x"}`), readsEntry, want)
	if err != nil || gjson.GetBytes(text, "encrypted_data").Str != "x" {
		t.Fatalf("%s, %v", text, err)
	}
	var got, none map[string]string
	if err := noteOf(text, readsEntry, &got); err != nil || got["circuits/web/a.b"] != "0102" {
		t.Errorf("%v, %v, want %v", got, err, want)
	}
	if err := noteOf([]byte(`{"encrypted_data":"x"}`), readsEntry, &none); err != nil || none != nil {
		t.Errorf("a plan of another program: %v, %v", none, err)
	}
}

// TestPlanOfRemovedCircuits applies a plan whose circuits are no longer in the setup.
func TestPlanOfRemovedCircuits(t *testing.T) {
	engine, plan := filepath.Join(t.TempDir(), "tofu"), filepath.Join(t.TempDir(), "plan")
	text, err := withNote([]byte(`{"encrypted_data":"x"}`), readsEntry, map[string]string{"circuits/web/motd": "0102"})
	if err != nil {
		t.Fatal(err)
	}
	const version = "#!/bin/sh\necho '{\"terraform_version\":\"1.12.0\"}'\n"
	if err := errors.Join(os.WriteFile(plan, text, 0o600), os.WriteFile(engine, []byte(version), 0o700)); err != nil {
		t.Fatal(err)
	}
	dir, err := workdir.Open(t.Context(), t.TempDir(), workdir.Options{})
	if err != nil {
		t.Fatal(err)
	}
	w, err := Open(t.Context(), Config{Dir: dir, Setup: &tfhosts.Setup{}, Engine: tofu.FindConfig{Explicit: engine}})
	if err != nil {
		t.Fatal(err)
	}
	if err := w.CheckReads(plan); err == nil || !strings.HasSuffix(err.Error(), "circuits/web/motd") {
		t.Errorf("CheckReads = %v, want an error that names the file", err)
	}
}

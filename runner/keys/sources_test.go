package keys_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/keys"
)

func TestSourcesAreReadOnce(t *testing.T) {
	dir, texts := t.TempDir(), 0
	t.Setenv("TOKEN", "from a variable")
	all := map[string]tfhosts.Key{
		"command": {Command: []string{"sh", "-c", `printf x >>calls; printf 'a\0b\n'`}},
		"env":     {Env: "TOKEN"},
		"file":    {File: filepath.Join(dir, "calls")},
		"text":    {Text: func(context.Context) ([]byte, error) { texts++; return []byte("from Nix"), nil }},
	}
	want := map[string]string{"command": "a\x00b\n", "env": "from a variable", "file": "x", "text": "from Nix"}
	s := keys.NewSources(dir, nil)
	for _, node := range []string{"a", "a", "b"} {
		for _, f := range s.Read(t.Context(), node, all, nil) {
			if f.Err != nil || string(f.Content) != want[f.Name] {
				t.Errorf("%s of %s = %q, %v, want %q", f.Name, node, f.Content, f.Err, want[f.Name])
			}
		}
	}
	if calls, err := os.ReadFile(filepath.Join(dir, "calls")); len(calls) != 1 || texts != 2 {
		t.Errorf("the command has run %d times (%v), and the texts of two nodes were evaluated %d times", len(calls), err, texts)
	}
}

func TestFailedSourcesShowNoSecret(t *testing.T) {
	t.Setenv("TOKEN", "")
	t.Setenv("BLANK", "\n")
	all := map[string]tfhosts.Key{
		"fails":      {Command: []string{"sh", "-xc", "echo s3cret; false"}},
		"no program": {Command: []string{"./missing", "s3cret"}},
		"no output":  {Command: []string{"sh", "-c", "cat /missing | head -n 1"}},
		"empty line": {Command: []string{"sh", "-c", `echo "$(cat /missing)"`}},
		"no file":    {File: "/missing"},
		"empty file": {File: os.DevNull},
		"empty text": {Text: func(context.Context) ([]byte, error) { return nil, nil }},
		"blank":      {Env: "BLANK"},
		"empty":      {Env: "TOKEN"},
	}
	for _, f := range keys.NewSources(t.TempDir(), nil).Read(t.Context(), "a", all, nil) {
		if f.Err == nil || f.Content != nil || strings.Contains(f.Err.Error(), "s3cret") {
			t.Errorf("%s = %q, %v, want only an error without the secret", f.Name, f.Content, f.Err)
		}
	}
}

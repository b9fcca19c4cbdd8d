package setup_test

import (
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestLoadKeys(t *testing.T) {
	o := write(t, node(`, "keys": {
		"age": {"file": "secrets/age"},
		"token": {"env": "TOKEN", "path": "/run/keys//token", "owner": "app", "group": "33", "mode": "440", "when": "after", "restart": ["app", "app.socket"]}}`))
	want := map[string]tfhosts.Key{
		"age":   {File: filepath.Join(filepath.Dir(o.Path), "secrets/age"), Path: "/var/lib/keys/age", Owner: "root", Group: "root", Mode: "0600", When: "before"},
		"token": {Env: "TOKEN", Path: "/run/keys/token", Owner: "app", Group: "33", Mode: "0440", When: "after", Restart: []string{"app.service", "app.socket"}},
	}
	if diff := cmp.Diff(want, load(t, o).Nodes["a"].Keys); diff != "" {
		t.Error(diff)
	}
}

func TestLoadRefusesInvalidKeys(t *testing.T) {
	for keys, want := range map[string]string{
		`"k": {}`:                                                         ".k",
		`"k": {"file": "f", "env": "E"}`:                                  ".k",
		`"../k": {"env": "E"}`:                                            `["../k"]`,
		`"k": {"command": [""]}`:                                          ".k.command[0]",
		`"k": {"env": "E", "text": "secret"}`:                             ".k.text",
		`"k": {"env": "E", "path": "keys/k"}`:                             ".k.path",
		`"k": {"env": "E", "path": "/run/keys/"}`:                         ".k.path",
		`"k": {"env": "E", "path": "/nix/store/k"}`:                       ".k.path",
		`"k": {"env": "E", "owner": "a:b"}`:                               ".k.owner",
		`"k": {"env": "E", "mode": "u=r"}`:                                ".k.mode",
		`"k": {"env": "E", "restart": ["a b"]}`:                           ".k.restart[0]",
		`"k": {"env": "E"}, "l": {"env": "E", "path": "/var/lib/keys/k"}`: ".l.path",
	} {
		got := problemsOf(t, write(t, node(`, "keys": {`+keys+`}`)))
		if len(got) != 1 || got[0].Path != "$.nodes.a.keys"+want {
			t.Errorf("%s: got %v, want one problem at %s", keys, got, want)
		}
	}
}

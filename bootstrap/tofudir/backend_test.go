package tofudir

import (
	"os"
	"path/filepath"
	"testing"

	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/module"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestWhoGetsTheLoginForOtherStates(t *testing.T) {
	endpoint := relay.Endpoint{Address: "https://127.0.0.1:1/state", Username: "u", Password: "p", Certificate: "relay"}
	environ := []string{"TF_HTTP_PASSWORD=own", "TF_HTTP_LOCK_ADDRESS=https://own", authoritiesVariable + "=+own"}
	for text, want := range map[string][3]string{
		`resource "terraform_data" "x" {}`:     {},
		`data "terraform_remote_state" "x" {}`: {"own", "", "relay+own"},
		`data "external" "x" {}`:               {"own", "", "relay+own"},
		`provisioner "local-exec" {}`:          {"own", "", "relay+own"},
	} {
		w := &Dir{cfg: Config{Environ: environ}, tree: &module.Tree{}}
		w.tree.Files().Files = []*language.File{{Text: []byte(text)}}
		env, err := w.otherStatesEnv(endpoint)
		got := [3]string{getenv(env, "TF_HTTP_PASSWORD"), getenv(env, "TF_HTTP_LOCK_ADDRESS"), getenv(env, authoritiesVariable)}
		if err != nil || got != want {
			t.Errorf("%s gets %q, want %q; %v", text, got, want, err)
		}
	}
}

func TestStatesOfWorkspacesAreRefused(t *testing.T) {
	for state, want := range map[string]int{
		`{"resources": [{"name": "x"}]}`: tfhosts.ExitLostState,
		`{"encrypted_data": "x"}`:        tfhosts.ExitLostState,
		`{"resources": []}`:              tfhosts.ExitOK,
	} {
		root := t.TempDir()
		dir := filepath.Join(root, "terraform.tfstate.d", "prod")
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, stateFile), []byte(state), 0o600); err != nil {
			t.Fatal(err)
		}
		w := &Dir{cfg: Config{Verb: tfhosts.Verb{NeedsNodes: true}}, tree: &module.Tree{Config: module.Config{Root: root}}}
		if err := w.checkOwnState(nil); tfhosts.ExitCodeOf(err) != want {
			t.Errorf("%s: %v, want the exit code %d", state, err, want)
		}
	}
}

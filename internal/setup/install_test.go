package setup_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestLoadInstall(t *testing.T) {
	got := load(t, write(t, node(`, "install": {"with": "nixos-anywhere", "username": "debian", "args": ["--kexec-extra-flags", "-s", "--no-disko-deps"]},
		"runner": {"build_on": "target", "limits": {"install": 9}}`))).Nodes["a"]
	want := &tfhosts.Install{With: tfhosts.NixosAnywhere, Username: "debian", Args: []string{"--kexec-extra-flags", "-s", "--no-disko-deps"}}
	if diff := cmp.Diff(want, got.Runner.Install); diff != "" || !got.Installs || got.Runner.Limits.Install != 9 {
		t.Errorf("got %+v\n%s", got, diff)
	}
}

func TestLoadRefusesInvalidInstall(t *testing.T) {
	for text, want := range map[string]string{
		`{}`: "",
		`{"with": "nixos-anywhere", "command": ["x"]}`:                                   "",
		`{"with": "other"}`:                                                              ".with",
		`{"command": [""]}`:                                                              ".command[0]",
		`{"command": ["x"], "username": "-oProxyCommand=x"}`:                             ".username",
		`{"with": "nixos-anywhere", "args": ["-L", "--target-host", "b"]}`:               ".args[1]",
		`{"with": "nixos-anywhere", "args": ["--force-kexec"]}`:                          ".args[0]",
		`{"with": "nixos-anywhere", "args": ["--disko-mode", "mount"]}`:                  ".args[0]",
		`{"with": "nixos-anywhere", "args": ["--env-password"]}`:                         ".args[0]",
		`{"with": "nixos-anywhere", "args": ["--help"]}`:                                 ".args[0]",
		`{"with": "nixos-anywhere", "args": ["--disk-encryption-keys", "/tmp/key key"]}`: ".args[0]",
	} {
		got := problemsOf(t, write(t, node(`, "install": `+text)))
		if len(got) != 1 || got[0].Path != "$.nodes.a.install"+want {
			t.Errorf("%s: got %v, want one problem at %q", text, got, want)
		}
	}
}

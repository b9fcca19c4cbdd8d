package remote

import (
	"path/filepath"
	"testing"
)

func TestOnlyItsOwnAddressLeadsToThisMachine(t *testing.T) {
	t.Parallel()
	foreignKey := genKey(t, filepath.Join(t.TempDir(), "key"), "ed25519")
	for _, c := range []struct {
		target Target
		want   bool
	}{
		{Target{Host: "localhost"}, true},
		{Target{Host: "127.0.0.2"}, true}, // NixOS has this address for its own name
		{Target{Host: "203.0.113.9"}, false},
		{Target{Host: "localhost", HostKey: foreignKey}, false},
		{Target{Host: "localhost", Options: []string{"HostName=203.0.113.9"}}, false},
		{Target{Host: "localhost", Options: []string{"Port=2222"}}, false},
		{Target{Host: "localhost", Options: []string{"ProxyJump=bastion"}}, false},
		{Target{Host: "localhost", Options: []string{"ProxyCommand=false"}}, false},
	} {
		if got := IsThisMachine(t.Context(), c.target, testConfig(t)); got != c.want {
			t.Errorf("IsThisMachine(%+v) = %t", c.target, got)
		}
	}
}

func TestHostKeysOfThisMachine(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	usual := genKey(t, filepath.Join(dir, "ssh_host_ed25519_key"), "ed25519")
	moved := genKey(t, filepath.Join(dir, "persistent"), "ed25519")
	if !hasHostKey(dir, usual) || hasHostKey(dir, moved) {
		t.Error("without a configuration, only the default key must count")
	}
	writeFile(t, filepath.Join(dir, "sshd_config"), "Port 22\nHostKey "+dir+"/persistent\n")
	if hasHostKey(dir, usual) || !hasHostKey(dir, moved) {
		t.Error("only the configured key must count")
	}
}

package nix_test

import (
	"os"
	"path/filepath"
	"testing"
)

// On a new machine, nobody can copy the users of the state server to the host before the bootstrap.
func TestSlowUsersOfTheStateServerAreAKey(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	users := filepath.Join(t.TempDir(), "users.json")
	if err := os.WriteFile(users, []byte(`[{"name": "fleet", "password": "`+statePassword+`"}]`), 0o600); err != nil {
		t.Fatal(err)
	}
	f.edit("hosts/state.nix", "/etc/tf-hosts-users.json", "/var/lib/keys/state-users")
	f.edit("hosts/default.nix", "system = nixos ./state.nix;",
		`system = nixos ./state.nix; keys.state-users = { file = "`+users+`"; restart = [ "tf-hosts-backend.service" ]; };`)
	f.commit()
	f.nixRun(0, []string{"BOOTSTRAP=1"}, ".#tf-hosts", "--", "apply")
	f.nixRun(0, nil, ".#plan", "--", "-detailed-exitcode")
}

package nix_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Without credentials, a state server on loopback accepts states from every local user and from web pages.
func TestSlowStateServerOfTheModuleNeedsUsers(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	ref := "git+file://" + s.clone
	if _, err := os.Stat(filepath.Join(s.clone, ".git")); err != nil {
		ref = "path:" + s.clone
	}
	start := func(options string) result {
		return run(s.clone, nil, "nix", "eval", "--impure", "--raw", "--expr", fmt.Sprintf(`
			let flake = builtins.getFlake %q; in
			builtins.toJSON (flake.inputs.nixpkgs.lib.nixosSystem { system = "x86_64-linux"; modules = [
			  flake.nixosModules.backend
			  { services.tf-hosts-backend = { enable = true; %s }; }
			]; }).config.systemd.services.tf-hosts-backend.serviceConfig`, ref, options))
	}
	if res := start(""); res.code == 0 {
		t.Errorf("without usersFile the server starts with: %s", res.stdout)
	}
	res := start(`usersFile = "/etc/users";`)
	if res.code != 0 || !strings.Contains(res.stdout, "--users") || strings.Contains(res.stdout, "--insecure") {
		t.Errorf("with usersFile the server starts with: %s%s", res.stdout, res.stderr)
	}
}

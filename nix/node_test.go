package nix_test

import (
	"strings"
	"testing"
)

// TestNodeModuleBesideCommonSettings evaluates a host with settings that many hosts have.
func TestNodeModuleBesideCommonSettings(t *testing.T) {
	t.Parallel()
	requireNix(t)
	for _, row := range []struct{ name, settings, holds string }{
		{"sudo-rs", `security.sudo-rs.enable = true;`, `mayUse security.sudo-rs && !security.sudo.enable`},
		{"doas", `security.sudo.enable = false; security.doas.enable = true;`, `!security.sudo.enable`},
		{"no passwords", `users.mutableUsers = false;`, `true`},
		{"sudo for wheel only", `security.sudo.execWheelOnly = true;`, `mayUse security.sudo && builtins.elem "wheel" user.extraGroups`},
		{"a normal user", `users.users.deploy = { isNormalUser = true; extraGroups = [ "audio" ]; };`, `user.group == "users" && user.home == "/home/deploy" && user.openssh.authorizedKeys.keys != [ ]`},
		{"a rule with a password", `security.sudo.extraRules = [ { groups = [ "wheel" ]; commands = [ { command = "ALL"; } ]; } ];`, `mayUse security.sudo`},
	} {
		for name, path := range allNixpkgs() {
			t.Run(row.name+"/"+name, func(t *testing.T) {
				// sudo uses the last matching rule.
				got := must(t, ".", "nix-instantiate", "--eval", "--strict", "-E", `
					with (import (`+path+` + "/nixos/lib/eval-config.nix") {
					  system = "x86_64-linux";
					  modules = [
					    ./modules/node.nix
					    {
					      boot.isContainer = true;
					      system.stateVersion = "26.05";
					      services.tf-hosts-node = { enable = true; keys = [ "ssh-ed25519 AAAA" ]; };
					    }
					    { `+row.settings+` }
					  ];
					}).config;
					let
					  user = users.users.deploy;
					  last = list: builtins.elemAt list (builtins.length list - 1);
					  mayUse = sudo: sudo.enable && (last sudo.extraRules).users == [ "deploy" ];
					in
					builtins.seq system.build.toplevel.drvPath (`+row.holds+`)`)
				if strings.TrimSpace(got) != "true" {
					t.Errorf("%s is %s", row.holds, got)
				}
			})
		}
	}
}

# A stand-in for lib.activate in flake.nix of deploy-rs. A profile is a derivation that is named after what it activates.
# Only the buildEnv of newer versions of nixpkgs has the attribute "paths".
rec {
  custom = base: text: old base // { paths = [ base { inherit text; } ]; };
  nixos = base: custom base.config.system.build.toplevel "# https://github.com/NixOS/nixpkgs/issues/73404";
  old = base: derivation {
    name = "activatable-${base.name}";
    inherit (base) system;
    builder = "/bin/sh";
    pkgs = builtins.toJSON [ base (derivation { name = "${base.name}-activate-path"; system = "x"; builder = "x"; }) ];
  };
}

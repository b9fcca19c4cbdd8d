# The systems of the scenarios for the hosts of the Go tests. Their names are the variables in the scripts.
# FIRST is a system for a host that was never deployed.
{
  nixpkgs,
  # Modules for all systems.
  modules ? [ ],
}:
let
  systems = import ./systems.nix { interface = "eth0"; };
  build =
    name: system:
    (import (nixpkgs + "/nixos/lib/eval-config.nix") {
      system = "x86_64-linux";
      modules = modules ++ [
        system
        { networking.hostName = name; }
      ];
    }).config.system.build.toplevel;
in
{
  FIRST = build "nixos" { };
  STATE_1 = build "state" systems.state1;
  APP1_1 = build "app1" systems.app1;
  APP1_2 = build "app1" systems.app2;
  APP1_SLOW = build "app1" systems.slow;
  APP1_CUT = build "app1" systems.cut;
  APP1_IMMUTABLE = build "app1" systems.immutable;
  APP1_AUDIT = build "app1" systems.audit;
  APP1_OFFLINE = build "app1" systems.offline;
  APP1_SECRET_1 = build "app1" systems.secret1;
  APP1_SECRET_2 = build "app1" systems.secret2;
  APP1_FAILING = build "app1" systems.failing;
  APP1_UNDECRYPTABLE = build "app1" systems.undecryptable;
  APP1_TLS = build "app1" systems.tls;
  APP2_1 = build "app2" systems.app1;
  APP2_TLS = build "app2" systems.tls;
}

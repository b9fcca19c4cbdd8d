# The hosts of this fleet.
{ nixpkgs, tfHosts }:
let
  system = "x86_64-linux";
  # All hosts share these packages, which makes the evaluation faster. Set options such as
  # config.allowUnfree = true here and not in the nixpkgs.config of a host.
  pkgs = import nixpkgs { inherit system; };
  nixos =
    module:
    import (nixpkgs + "/nixos/lib/eval-config.nix") {
      inherit system pkgs;
      modules = [
        (tfHosts + "/nix/modules/backend.nix")
        (tfHosts + "/nix/modules/node.nix")
        ./common.nix
        module
      ];
    };
in
rec {
  nodes = {
    # Stores the state of this fleet.
    "prod.state" = {
      system = nixos ./state.nix;
      host = "192.0.2.10";
      # host_key = "ssh-ed25519 AAAA…"; # tf-hosts init prints it
      group = "prod";
    };
    "prod.app1" = {
      system = nixos ./app1.nix;
      host = "192.0.2.11";
      group = "prod";
      tags = [ "app" ];
      runner.health = nodes."prod.app1".system.config.services.tf-hosts-node.health;
    };
  };

  # How to log in. Write the path of the key as a string, or Nix copies the key into the store.
  ssh = {
    username = "root"; # "deploy", once the hosts have that user
    key_file = "~/.ssh/id_ed25519";
  };

  # The state server listens on the loopback of this node. tf-hosts reaches it through SSH.
  self_backend = {
    node = "prod.state";
    port = 8080;
    path = "/state/prod/fleet";
    scheme = "http";
  };
  http_backend = {
    address = "http://192.0.2.10:8080/state/prod/fleet";
    username = "fleet";
    password_file = "~/.config/tf-hosts/password";
  };
}

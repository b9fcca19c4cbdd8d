{
  description = "A state server and an app at Hetzner Cloud, created and installed by one apply";

  inputs = {
    nixpkgs.url = "github:NixOS/nixpkgs/nixos-unstable";
    disko.url = "github:nix-community/disko";
    disko.inputs.nixpkgs.follows = "nixpkgs";
    # Replace this with the path of your checkout of tf-hosts, or with the address that you have cloned.
    tf-hosts.url = "git+file:///path/to/tf-hosts";
    tf-hosts.inputs.nixpkgs.follows = "nixpkgs";
  };

  outputs =
    {
      nixpkgs,
      disko,
      tf-hosts,
      ...
    }:
    {
      # nix run .#tf-hosts, .#plan, .#destroy, … They bring OpenTofu and nixos-anywhere.
      inherit (tf-hosts) apps;

      nixosConfigurations = nixpkgs.lib.genAttrs [ "state1" "app1" ] (
        name:
        nixpkgs.lib.nixosSystem {
          modules = [
            disko.nixosModules.disko
            tf-hosts.nixosModules.backend
            tf-hosts.nixosModules.node
            ./hosts/common.nix
            ./hosts/hardware.nix
            ./hosts/${name}.nix
            { networking.hostName = name; }
          ];
        }
      );
    };
}

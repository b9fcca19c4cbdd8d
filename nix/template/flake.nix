{
  description = "A fleet of a state server and an app";

  inputs = {
    nixpkgs.url = "github:NixOS/nixpkgs/nixos-unstable";
    # Replace this with the path of your checkout of tf-hosts, or with the address that you have cloned.
    tf-hosts.url = "git+file:///path/to/tf-hosts";
    tf-hosts.inputs.nixpkgs.follows = "nixpkgs";
  };

  outputs =
    {
      self,
      nixpkgs,
      tf-hosts,
    }:
    let
      # The systems of the machines that you deploy from.
      systems = [
        "x86_64-linux"
        "aarch64-linux"
        "aarch64-darwin"
      ];
      fleetOn =
        system:
        tf-hosts.lib.mkSetup {
          pkgs = nixpkgs.legacyPackages.${system};
          # Nodes are deployed again if a file in this directory changes.
          root = ./hosts;
          caller = "default.nix";
          # Deploy only nodes whose system has changed. For a large fleet, remove this line, because it
          # evaluates all systems at once.
          evaluate = true;
          args = {
            nixpkgs = nixpkgs.outPath;
            tfHosts = tf-hosts.outPath;
          };
        };
    in
    {
      # nix run .#tf-hosts, .#plan, .#destroy, .#all-plan, …
      apps = nixpkgs.lib.genAttrs systems (system: (fleetOn system).apps);
      # To see tf-hosts.json: nix build .#setup
      packages = nixpkgs.lib.genAttrs systems (system: {
        setup = (fleetOn system).setupFile;
        default = (fleetOn system).program;
      });
    };
}

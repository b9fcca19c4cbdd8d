{
  description = "Deploy NixOS systems and configure Linux hosts with OpenTofu";

  inputs.nixpkgs.url = "github:NixOS/nixpkgs/nixos-unstable";

  outputs =
    { self, nixpkgs }:
    let
      inherit (nixpkgs) lib;
      # nixpkgs no longer supports x86_64-darwin.
      eachSystem =
        f:
        lib.genAttrs [ "x86_64-linux" "aarch64-linux" "aarch64-darwin" ] (
          system: f nixpkgs.legacyPackages.${system}
        );
      library = import ./nix/lib {
        # The library adds the wrapper itself.
        packageFor = system: self.packages.${system}.tf-hosts-unwrapped;
      };
    in
    {
      # See nix/lib.
      lib = library;

      packages = eachSystem (pkgs: rec {
        tf-hosts-unwrapped = pkgs.callPackage ./nix/package.nix { };
        tf-hosts =
          let
            package = tf-hosts-unwrapped;
            wrapper = import ./nix/wrapper.nix { inherit pkgs package; };
          in
          pkgs.runCommand package.name { inherit (package) pname version meta; } ''
            mkdir -p "$out/bin"
            cp ${wrapper}/bin/tf-hosts "$out/bin"
            ln -s ${package}/share "$out/share"
          '';
        default = tf-hosts;
      });

      # These apps read ./tf-hosts.json or TF_HOSTS_SETUP. lib.mkSetup creates apps for the setup of a fleet.
      apps = eachSystem (
        pkgs:
        library.mkApps {
          inherit pkgs;
          program = library.programFor pkgs;
        }
      );

      nixosModules = {
        backend.imports = [ ./nix/modules/backend.nix ];
        node.imports = [ ./nix/modules/node.nix ];
      };

      checks = eachSystem (
        pkgs:
        { package = self.packages.${pkgs.stdenv.hostPlatform.system}.tf-hosts; }
        // lib.optionalAttrs pkgs.stdenv.hostPlatform.isLinux (
          import ./nixos-tests { inherit self pkgs lib; }
        )
      );

      devShells = eachSystem (pkgs: {
        default = pkgs.mkShell {
          packages = with pkgs; [
            go
            opentofu
            golangci-lint
            shellcheck
          ];
        };
      });

      templates.default = {
        path = ./nix/template;
        description = "A fleet of a state server and an app";
      };
      templates.hetzner = {
        path = ./nix/template-hetzner;
        description = "A state server and an app at Hetzner Cloud, created and installed by one apply";
      };
    };
}

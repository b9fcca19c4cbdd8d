# The packages. Each is built by the machine's own bash, without a sandbox.
{
  system ? builtins.currentSystem,
  ...
}:
let
  lib = import ./lib;
  machine = import ./machine.nix;

  run =
    name: attrs: script:
    derivation (
      {
        inherit name system;
        builder = "/bin/bash";
        args = [
          "-o"
          "pipefail"
          "-euc"
          # Otherwise bash execs the last command, and Nix kills a builder that closes its output, as ln does.
          "${script}\nexit"
        ];
        PATH = machine.path;
      }
      // attrs
    );

  # As in nixpkgs, what a package is called with says what it is besides.
  package =
    drv: meta: extra:
    drv // { meta = meta; } // extra;

  pkgs = {
    inherit lib;
    path = ./.;
    stdenv = {
      hostPlatform = {
        inherit system;
        isLinux = system != "aarch64-darwin";
      };
    };

    runNamed = run;

    runCommand =
      name: attrs: script:
      package (run name (removeAttrs attrs [ "meta" ]) script) (attrs.meta or { }) { };

    callPackage =
      file: args:
      let
        f = import file;
      in
      f (builtins.intersectAttrs (builtins.functionArgs f) pkgs // args);

    writeText =
      name: text:
      assert builtins.isString text;
      run name {
        inherit text;
        passAsFile = [ "text" ];
      } ''cp "$textPath" "$out"'';

    writeShellScriptBin =
      name: text:
      package
        (run name
          {
            text = ''
              #!${pkgs.bash}/bin/bash
              ${text}
            '';
            passAsFile = [ "text" ];
          }
          ''
            mkdir -p "$out/bin"
            cp "$textPath" "$out/bin/${name}"
            chmod 555 "$out/bin/${name}"
            /bin/bash -n "$out/bin/${name}"
          ''
        )
        { mainProgram = name; }
        { };

    # Only a link: the hosts of the tests have a bash of their own.
    bash = linkTo "bash" "/bin/bash" "bash";
    nginx = linkTo "nginx" "/usr/sbin/nginx" "nginx";
    curl = linkTo "curl" "/usr/bin/curl" "curl";
    go = linkTo "go" "/usr/local/go/bin/go" "go";
    golangci-lint = linkTo "golangci-lint" "/bin/false" "golangci-lint";
    shellcheck = linkTo "shellcheck" "/usr/bin/shellcheck" "shellcheck";
    openssh = linkTo "openssh" "/usr/bin/ssh" "ssh";
    nixos-anywhere = linkTo "nixos-anywhere" "/bin/false" "nixos-anywhere";
    iproute2 = linkTo "iproute2" "/usr/bin/ip" "ip";
    openssl = linkTo "openssl" "/usr/bin/openssl" "openssl";
    nix = linkTo "nix" "/usr/bin/nix" "nix";
    zstd = linkTo "zstd" "/usr/bin/zstd" "zstd";

    # As in pkgs/by-name/op/opentofu of nixpkgs, whose patch adds -plugin-dir to every init: an OpenTofu with plugins
    # has no other source of providers.
    opentofu = linkTo "opentofu" machine.tofu "tofu" // {
      withPlugins =
        choose:
        let
          plugins = choose {
            hashicorp_external = run "terraform-provider-external" { } ''cp -r ${machine.plugins} "$out"'';
          };
        in
        run "opentofu-with-plugins" { inherit plugins; } ''
          providers=$out/libexec/terraform-providers
          mkdir -p "$out/bin" "$providers"
          for plugin in $plugins; do cp -r "$plugin"/* "$providers"; done
          cat >"$out/bin/tofu" <<END
          #!/bin/sh
          TF_CLI_ARGS_init="\$TF_CLI_ARGS_init -plugin-dir=$providers" exec ${machine.tofu} "\$@"
          END
          chmod 555 "$out/bin/tofu"
        '';
    };

    # Its functions exist only in builds that have it in nativeBuildInputs.
    installShellFiles = pkgs.writeText "install-shell-files" ''
      installManPage() { mkdir -p "$out/share/man/man1"; cp "$@" "$out/share/man/man1"; }
      installShellCompletion() {
        [ "$1" = --cmd ] && cmd=$2 && shift 2
        while [ $# -gt 0 ]; do
          case $1 in
          --bash) to=$out/share/bash-completion/completions/$cmd.bash ;;
          --fish) to=$out/share/fish/vendor_completions.d/$cmd.fish ;;
          --zsh) to=$out/share/zsh/site-functions/_$cmd ;;
          *) return 1 ;;
          esac
          test -s "$2"
          mkdir -p "''${to%/*}"
          cp "$2" "$to"
          shift 2
        done
      }
    '';

    buildGoModule =
      arg:
      let
        final = if builtins.isFunction arg then arg (args // package drv { } { }) else arg;
        args = final;
        drv = run "${args.pname}-${args.version}"
          (
            {
              inherit (args) src;
              vendorHash = args.vendorHash;
              ldflags = toString args.ldflags;
              subPackages = toString args.subPackages;
            }
            // machine.go
            // args.env or { }
          )
          ''
            for hook in ${toString args.nativeBuildInputs or [ ]}; do . "$hook"; done
            export HOME="''${TMPDIR:-/tmp}" # a home that Nix invents must not exist after the build
            cd "$src"
            for package in $subPackages; do
              GOPROXY=off go build -trimpath -buildvcs=false -ldflags "$ldflags" -o "$out/bin/" "./$package"
            done
            cd "$HOME"
            ${args.postInstall or ""}
          '';
      in
      assert !(args ? CGO_ENABLED); # it belongs into env
      assert builtins.isList args.ldflags;
      package drv (args.meta or { }) {
        inherit (args) pname version;
        overrideAttrs = f: pkgs.buildGoModule (args // f args);
      };

    mkShell =
      args:
      run "shell" {
        packages = map (p: "${p}") (args.packages or [ ]);
      } ''echo "$packages" >"$out"'';

    testers = {
      # Evaluates the machines; the machine here runs none.
      runNixOSTest =
        module:
        let
          test = import ./nixos/lib/test.nix { inherit pkgs lib; } module;
        in
        test;
    };
  };

  linkTo =
    name: target: program:
    package (run name { } ''
      mkdir -p "$out/bin"
      ln -s ${target} "$out/bin/${program}"
    '') { mainProgram = program; } { };
in
pkgs

{
  packageFor,
  verbs,
  setup,
  sources,
}:
let
  systemOf = pkgs: pkgs.stdenv.hostPlatform.system;

  # The wrapper with a setup file. TF_HOSTS_SETUP takes precedence, and so does a nixos-anywhere on PATH.
  program =
    {
      pkgs,
      package,
      opentofu,
      setupFile,
      installs,
    }:
    import ../wrapper.nix {
      inherit pkgs package opentofu;
      prelude = ''
        ${if setupFile == null then "" else ''export TF_HOSTS_SETUP="''${TF_HOSTS_SETUP:-${setupFile}}"''}
        ${if installs then ''export PATH="$PATH:${pkgs.nixos-anywhere}/bin:${pkgs.openssh}/bin"'' else ""}
        # Without arguments and TF_VERB, apply.
        if [ $# = 0 ] && [ -z "''${TF_VERB:-}" ]; then
          set -- apply
        fi
      '';
    };

  app = description: path: {
    type = "app";
    program = path;
    meta = { inherit description; };
  };

  # A script for a verb (FR-010). It clears BOOTSTRAP, which works only with apply.
  verbScript =
    pkgs: program: name: words: verb:
    "${
      pkgs.writeShellScriptBin name ''
        ${if verb == "apply" then "unset TF_VERB" else "export TF_VERB=${verb} BOOTSTRAP="}
        exec ${program}/bin/tf-hosts ${words} "$@"
      ''
    }/bin/${name}";
in
rec {
  /*
    Returns the apps for the flake of a fleet: `tf-hosts`, which is also the default, `all` for all groups,
    and two apps for each OpenTofu command, such as `plan` and `all-plan`. Without arguments, `tf-hosts` and
    `all` run the command in TF_VERB, or `apply`.

    Type: mkApps :: { pkgs, program } -> attrs of apps

    Example:
      apps.x86_64-linux = mkApps { inherit pkgs; program = fleet.program; };
  */
  mkApps =
    { pkgs, program }:
    let
      one = verb: {
        name = verb.name;
        value = app verb.short (verbScript pkgs program "tf-hosts-${verb.name}" verb.name verb.name);
      };
      all = verb: {
        name = "all-${verb.name}";
        value = app "in all groups: ${verb.short}" (
          verbScript pkgs program "tf-hosts-all-${verb.name}" "all ${verb.name}" verb.name
        );
      };
      main = app "deploy hosts with OpenTofu" "${program}/bin/tf-hosts";
    in
    builtins.listToAttrs (map one verbs ++ map all verbs)
    // {
      tf-hosts = main;
      default = main;
      all = app "run a verb in all groups" "${
        pkgs.writeShellScriptBin "tf-hosts-all" ''
          if [ $# = 0 ] && [ -z "''${TF_VERB:-}" ]; then
            set -- apply
          fi
          exec ${program}/bin/tf-hosts all "$@"
        ''
      }/bin/tf-hosts-all";
    };

  /*
    Returns a package with a `tf-hosts` for one fleet. It contains the setup file, OpenTofu and the provider
    hashicorp/external. OpenTofu installs other providers as usual.

    Most arguments are those of setupOf. `setup` replaces the setup, and `opentofu` and `package` replace
    the programs.

    Type: tfRun :: { pkgs, caller, root ? null, args ? { }, effect, multiNode, evaluate, settings,
      getEnv, setup, package, opentofu } -> derivation, with the attributes setup and setupFile

    Example:
      tfRun { inherit pkgs; root = ./hosts; caller = "default.nix"; args.nixpkgs = nixpkgs.outPath; }
  */
  tfRun =
    {
      pkgs,
      package ? packageFor (systemOf pkgs),
      opentofu ? pkgs.opentofu,
      setup ? null,
      ...
    }@args:
    let
      given =
        if args ? groups then
          throw "tf-hosts.lib: tfRun has no argument groups; use mkSetup"
        else if setup != null then
          setup
        else
          setupFrom (
            removeAttrs args [
              "pkgs"
              "package"
              "opentofu"
              "setup"
            ]
          );
      # The provisioner uses a shell from the store (FR-003).
      complete = {
        bash = "${pkgs.bash}/bin/bash";
      }
      // given;
      setupFile = pkgs.writeText "tf-hosts.json" (sources.stored (builtins.toJSON complete));
    in
    program {
      inherit
        pkgs
        package
        opentofu
        setupFile
        ;
      installs = builtins.any (node: node ? install."with") (builtins.attrValues complete.nodes or { });
    }
    // {
      inherit setupFile;
      setup = complete;
    };

  /*
    Returns everything that the flake of a fleet needs: the setup, the program and the apps.

    The arguments are those of setupOf, and also `pkgs`, `package` and `opentofu` as for tfRun.

    Type: mkSetup :: { pkgs, caller, … } -> { setup :: attrs; setupFile :: path; program :: derivation; apps :: attrs; }

    Example:
      fleet = mkSetup { inherit pkgs; root = ./hosts; caller = "default.nix"; };
      apps.x86_64-linux = fleet.apps;
  */
  mkSetup =
    {
      pkgs,
      package ? packageFor (systemOf pkgs),
      opentofu ? pkgs.opentofu,
      ...
    }@args:
    let
      run = tfRun {
        inherit pkgs package opentofu;
        setup = setupFrom (
          removeAttrs args [
            "pkgs"
            "package"
            "opentofu"
          ]
        );
      };
    in
    {
      inherit (run) setup setupFile;
      program = run;
      apps = mkApps {
        inherit pkgs;
        program = run;
      };
    };

  /*
    Returns `tf-hosts` without a setup. It reads ./tf-hosts.json or the file in TF_HOSTS_SETUP.

    Type: programFor :: pkgs -> derivation
  */
  programFor =
    pkgs:
    program {
      inherit pkgs;
      package = packageFor (systemOf pkgs);
      inherit (pkgs) opentofu;
      setupFile = null;
      installs = true; # any setup may need it
    };
  setupFrom = setup.setupOf;
}

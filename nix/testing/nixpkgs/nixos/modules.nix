# The options of NixOS that the modules, tests and template of this flake set, and
# the toplevel of what they say.
{
  config,
  lib,
  pkgs,
  standIn ? {
    modules = [ ];
    specialArgs = { };
  },
  ...
}:
let
  inherit (lib) mkOption types;
  option =
    type: default:
    mkOption { inherit type default; };
  list = option (types.listOf types.str) [ ];
  text = option types.lines "";
  open = option types.anything { };

  service =
    { name, ... }:
    {
      options = {
        enable = option types.bool true;
        description = option types.str "";
        wantedBy = list;
        requiredBy = list;
        wants = list;
        requires = list;
        after = list;
        before = list;
        bindsTo = list;
        onFailure = list;
        conflicts = list;
        documentation = list;
        restartTriggers = option (types.listOf types.anything) [ ];
        restartIfChanged = option types.bool true;
        startAt = option (types.either types.str (types.listOf types.str)) [ ];
        path = option (types.listOf types.anything) [ ];
        environment = option (types.attrsOf types.str) { };
        serviceConfig = option (types.attrsOf types.anything) { };
        unitConfig = option (types.attrsOf types.anything) { };
        script = text;
        preStart = text;
      };
    };

  words =
    key: value:
    if value == null then
      [ ]
    else if builtins.isList value then
      map (v: "${key}=${toString v}") value
    else if builtins.isBool value then
      [ "${key}=${if value then "true" else "false"}" ]
    else
      [ "${key}=${toString value}" ];
  section = name: attrs: [ "[${name}]" ] ++ builtins.concatLists (lib.mapAttrsToList words attrs);
  shell = name: body: pkgs.writeShellScriptBin name "set -e\n${body}";
  unit =
    name: s:
    lib.concatLines (
      section "Unit" (
        {
          Description = s.description;
          Wants = s.wants;
          Requires = s.requires;
          After = s.after;
          Before = s.before;
          X-Restart-Triggers = s.restartTriggers;
        }
        // s.unitConfig
      )
      ++ section "Service" (
        {
          Environment = lib.mapAttrsToList (n: v: "\"${n}=${v}\"") s.environment;
        }
        // lib.optionalAttrs (s.preStart != "") {
          ExecStartPre = "${shell "${name}-pre-start" s.preStart}/bin/${name}-pre-start";
        }
        // lib.optionalAttrs (s.script != "") {
          ExecStart = "${shell "${name}-start" s.script}/bin/${name}-start";
        }
        // s.serviceConfig
      )
    );
  enabled = lib.filterAttrs (_: s: s.enable) config.systemd.services;
  # The replacement for switch-to-configuration starts every unit in this set.
  units = lib.filterAttrs (_: s: s.wantedBy != [ ]) enabled;
  idle = lib.filterAttrs (_: s: s.wantedBy == [ ]) enabled;

  # As on NixOS, the keys of a user are part of the system.
  user = name: u: ''
    id ${name} >/dev/null 2>&1 || useradd --system --user-group --create-home --home ${u.home} --shell /bin/bash ${name}
    cat >/etc/ssh/authorized_keys.d/${name} <<'END'
    ${lib.concatLines u.openssh.authorizedKeys.keys}END
  '';
  sudoRule =
    rule:
    lib.concatMapStringsSep "\n" (
      u:
      lib.concatMapStringsSep "\n" (
        c: "${u} ALL=(ALL:ALL) ${lib.concatMapStringsSep "" (o: o + ":") (c.options or [ ])} ${c.command}"
      ) rule.commands
    ) (rule.users or [ ] ++ map (g: "%${g}") (rule.groups or [ ]));

  # Runs on the host, by its switch-to-configuration, before the units start.
  activation = ''
    before() {
      case $action in test | switch) ;; *) return ;; esac
      mkdir -p /run/systemd/system
      for idle in "$toplevel"/etc/systemd/idle/*; do
        [ ! -e "$idle" ] || ln -sfn "$idle" /run/systemd/system/
      done
      rm -rf /etc/ssh/authorized_keys.d
      mkdir -p /etc/ssh/authorized_keys.d
      ${lib.concatLines (lib.mapAttrsToList user config.users.users)}
      # update-users-groups.pl: immutable users lose the passwords that were set by hand.
      ${lib.optionalString (!config.users.mutableUsers) "sed -i 's/:[^:]*/:!/' /etc/shadow"}
      ${lib.optionalString (config.security.sudo.extraRules != [ ]) ''
        cat >/etc/sudoers.d/10-nixos <<'END'
        ${lib.concatMapStringsSep "\n" sudoRule config.security.sudo.extraRules}
        END
      ''}
    }
    after() { :; }
  '';

  hostFiles = ../host;
  toplevel =
    pkgs.runNamed "nixos-system-${config.networking.hostName}-${config.system.nixos.label}"
      {
        units = builtins.toJSON (builtins.mapAttrs unit units);
        idle = builtins.toJSON (builtins.mapAttrs unit idle);
        inherit activation;
        snippets = builtins.toJSON config.system.activationScripts;
        etc = builtins.toJSON (
          builtins.mapAttrs (_: f: if f.text != null then f.text else builtins.readFile f.source) config.environment.etc
        );
        packages = map (p: "${p}") config.environment.systemPackages;
        dependencies = map (p: "${p}") config.system.extraDependencies;
        passAsFile = [
          "units"
          "idle"
          "activation"
          "snippets"
          "etc"
        ];
        hostFiles = "${if builtins.pathExists hostFiles then hostFiles else ../nixos}";
      }
      ''
        mkdir -p "$out/bin" "$out/etc/systemd/system" "$out/etc/systemd/idle" "$out/sw/bin"
        # Here and not on the hosts: perl is everywhere where Debian's Nix is.
        unpack() {
          perl -MJSON::PP -e '
            my ($dir, $suffix, $file) = @ARGV;
            local $/; open my $in, "<", $file; my $all = decode_json(<$in>);
            for my $name (keys %$all) {
              my $path = "$dir/$name$suffix";
              my $parent = $path =~ s{/[^/]*$}{}r;
              system "mkdir", "-p", $parent;
              open my $out, ">:utf8", $path; print $out $all->{$name};
            }' "$@"
        }
        unpack "$out/etc/systemd/system" .service "$unitsPath"
        unpack "$out/etc/systemd/idle" .service "$idlePath"
        unpack "$out/activation" "" "$snippetsPath"
        unpack "$out/etc" "" "$etcPath"
        for p in $packages; do
          [ ! -d "$p/bin" ] || ln -sf "$p"/bin/* "$out/sw/bin/"
        done
        cp "$activationPath" "$out/behaviour"
        echo "26.05.stand-in" >"$out/nixos-version"
        for part in kernel initrd kernel-params; do
          echo "stand-in for $part" >"$out/$part"
        done
        echo "$packages $dependencies" >"$out/references"
        if [ -e "$hostFiles/switch-to-configuration" ]; then
          for part in init activate bin/switch-to-configuration; do
            sed "s|@toplevel@|$out|g" "$hostFiles/''${part##*/}" >"$out/$part"
            chmod 555 "$out/$part"
          done
        fi
      '';
in
{
  options = {
    assertions = option (types.listOf types.anything) [ ];
    warnings = list;
    system = {
      stateVersion = option types.str "26.05";
      build = open;
      nixos.label = option types.str "26.05";
      extraDependencies = option (types.listOf types.anything) [ ];
      switch.enable = option types.bool true;
      activationScripts = option (types.attrsOf types.str) { };
    };
    specialisation = option (types.attrsOf (
      types.submodule {
        options.configuration = mkOption {
          type = types.raw;
          apply =
            module:
            (import ./lib/eval-config.nix {
              inherit pkgs;
              inherit (standIn) specialArgs;
              modules = standIn.modules ++ [ module ];
            }).config;
        };
      }
    )) { };
    nixpkgs.hostPlatform = option types.raw null;
    networking = {
      hostName = option types.str "nixos";
      primaryIPAddress = option types.str "192.0.2.1";
      nftables.enable = option types.bool false;
      firewall = {
        enable = option types.bool true;
        allowedTCPPorts = option (types.listOf types.port) [ ];
        extraInputRules = text;
        extraCommands = text;
        extraStopCommands = text;
      };
      useDHCP = option types.bool true;
    };
    systemd.services = option (types.attrsOf (types.submodule service)) { };
    systemd.timers = open;
    systemd.tmpfiles.rules = list;
    users.users = mkOption {
      default = { };
      type = types.attrsOf (
        types.submodule ({ config, name, ... }: {
          config = lib.mkIf config.isNormalUser {
            group = lib.mkDefault "users";
            home = lib.mkDefault "/home/${name}";
            createHome = lib.mkDefault true;
            useDefaultShell = lib.mkDefault true;
            isSystemUser = lib.mkDefault false;
          };
          options = {
            isNormalUser = option types.bool false;
            isSystemUser = option types.bool false;
            description = option types.str "";
            group = option types.str "";
            extraGroups = list;
            home = option types.str "/var/empty";
            createHome = option types.bool false;
            hashedPassword = option (types.nullOr types.str) null;
            shell = option types.anything null;
            useDefaultShell = option types.bool false;
            openssh.authorizedKeys.keys = list;
            openssh.authorizedKeys.keyFiles = option (types.listOf types.path) [ ];
          };
        })
      );
    };
    users.groups = open;
    users.mutableUsers = option types.bool true;
    security.sudo = {
      enable = option types.bool true;
      execWheelOnly = option types.bool false;
      extraRules = option (types.listOf types.anything) [ ];
    };
    security.sudo-rs = {
      enable = option types.bool false;
      extraRules = option (types.listOf types.anything) [ ];
    };
    security.doas.enable = option types.bool false;
    security.acme = {
      acceptTerms = option types.bool false;
      defaults.email = option types.str "";
    };
    security.pki.certificateFiles = option (types.listOf types.path) [ ];
    services.openssh = {
      enable = option types.bool false;
      ports = option (types.listOf types.port) [ 22 ];
      settings = open;
      hostKeys = option (types.listOf types.anything) [ ];
    };
    services.nginx = {
      enable = option types.bool false;
      recommendedProxySettings = option types.bool false;
      recommendedTlsSettings = option types.bool false;
      clientMaxBodySize = option types.str "10m";
      virtualHosts = option (types.attrsOf (
        types.submodule {
          options = {
            forceSSL = option types.bool false;
            onlySSL = option types.bool false;
            enableACME = option types.bool false;
            useACMEHost = option (types.nullOr types.str) null;
            sslCertificate = option (types.nullOr types.path) null;
            sslCertificateKey = option (types.nullOr types.path) null;
            extraConfig = text;
            locations = option (types.attrsOf (
              types.submodule {
                options = {
                  proxyPass = option (types.nullOr types.str) null;
                  extraConfig = text;
                };
              }
            )) { };
          };
        }
      )) { };
    };
    environment.systemPackages = option (types.listOf types.anything) [ ];
    environment.etc = option (types.attrsOf (
      types.submodule {
        options = {
          text = option (types.nullOr types.str) null;
          source = option (types.nullOr types.path) null;
          mode = option types.str "symlink";
          user = option types.str "root";
          group = option types.str "root";
        };
      }
    )) { };
    nix.settings = open;
    boot = open;
    fileSystems = open;
    virtualisation = open;
    documentation.enable = option types.bool true;
  };
  config = {
    system.build = { inherit toplevel; };
    # The assertions of nixpkgs 26.11 (config/users-groups.nix, security/sudo-rs.nix) that
    # concern who may log in and become root.
    security.sudo = lib.mkIf config.security.sudo-rs.enable { enable = lib.mkDefault false; };
    assertions = [
      {
        assertion = !(config.security.sudo.enable && config.security.sudo-rs.enable);
        message = "`security.sudo` and `security.sudo-rs` cannot both be enabled";
      }
      {
        assertion =
          config.users.mutableUsers
          || builtins.any (
            name:
            let
              u = config.users.users.${name};
            in
            (name == "root" || u.group == "wheel" || builtins.elem "wheel" u.extraGroups)
            && (u.hashedPassword != null || u.openssh.authorizedKeys.keys != [ ] || u.openssh.authorizedKeys.keyFiles != [ ])
          ) (builtins.attrNames config.users.users);
        message = "Neither the root account nor any wheel user has a password or SSH authorized key.";
      }
    ]
    ++ lib.concatMap (
      name:
      let
        u = config.users.users.${name};
      in
      lib.optionals (name != "root") [
        {
          assertion = u.isSystemUser != u.isNormalUser;
          message = "Exactly one of users.users.${name}.isSystemUser and users.users.${name}.isNormalUser must be set.";
        }
        {
          assertion = u.group != "";
          message = "users.users.${name}.group is unset.";
        }
      ]
    ) (builtins.attrNames config.users.users);
  };
}

# Runs a scenario on VMs: a deployer and its hosts. The systems to deploy are specialisations of the system
# that the host boots, so that they keep the settings of the test driver.
{ self, pkgs }:
{
  # The name of the script in scenarios/.
  name,
  # For each host, its systems in systems.nix by the variable in the script.
  hosts,
  # Whether the hosts start through systemd-boot, and can reboot.
  boots ? false,
}:
let
  inherit (pkgs) lib;
  systems = import ./systems.nix { interface = "eth1"; };
  keys = import (pkgs.path + "/nixos/tests/ssh-keys.nix") pkgs;

  host = variants: {
    imports = [ ../nix/modules/node.nix ];
    services.tf-hosts-node = {
      enable = true;
      user = "root";
      keys = [ keys.snakeOilPublicKey ];
    };
    virtualisation = {
      writableStore = true;
      useBootLoader = boots;
      useEFIBoot = boots;
    };
    system.switch.enable = true;
    boot.loader = {
      grub.enable = false;
      systemd-boot.enable = boots;
    };
    nix.settings.substituters = lib.mkForce [ ];
    specialisation = builtins.mapAttrs (_: system: { configuration = systems.${system}; }) variants;
  };
  toplevels =
    nodes:
    lib.concatMapAttrs (
      name: variants:
      builtins.mapAttrs (
        variable: _: nodes.${name}.specialisation.${variable}.configuration.system.build.toplevel
      ) variants
    ) hosts;
in
pkgs.testers.runNixOSTest {
  inherit name;
  nodes = builtins.mapAttrs (_: host) hosts // {
    deployer =
      { nodes, ... }:
      {
        environment.systemPackages = [
          (self.lib.programFor pkgs)
          pkgs.openssl
        ];
        nix.settings = {
          experimental-features = [
            "nix-command"
            "flakes"
          ];
          substituters = lib.mkForce [ ];
        };
        virtualisation = {
          additionalPaths = builtins.attrValues (toplevels nodes);
          writableStore = true;
          memorySize = 2048;
        };
      };
  };
  testScript =
    { nodes, ... }:
    let
      addresses = lib.concatMapAttrs (name: _: {
        "${lib.toUpper name}_HOST" = nodes.${name}.networking.primaryIPAddress;
      }) hosts;
      none = {
        STATE_HOST = "192.0.2.1";
        APP1_HOST = "192.0.2.1";
        APP2_HOST = "192.0.2.1";
        STATE_KEY = "";
        APP1_KEY = "";
        APP2_KEY = "";
        STATE_1 = "/nix/store/00000000000000000000000000000000-none";
      };
      environment =
        none
        // addresses
        // builtins.mapAttrs (_: path: "${path}") (toplevels nodes)
        // {
          TF_HOSTS = "${self.lib.programFor pkgs}/bin/tf-hosts";
          WORK = "/root/work";
          KEY = "/root/key";
          PORT = "8090";
        };
      assignments = lib.concatStringsSep " " (
        lib.mapAttrsToList (variable: value: "${variable}=${lib.escapeShellArg value}") environment
      );
    in
    ''
      for vm in machines:
          vm.start(allow_reboot=True)
      deployer.wait_for_unit("multi-user.target")
      ${lib.concatMapStringsSep "\n" (host: ''${host}.wait_for_unit("sshd.service")'') (
        builtins.attrNames hosts
      )}
      deployer.succeed("install -m 600 ${keys.snakeOilPrivateKey} /root/key", "mkdir /root/work")
      print(deployer.succeed("${assignments} sh -c '. ${./scenarios}/lib.sh; . ${./scenarios}/${name}.sh' 2>&1"))
    '';
}

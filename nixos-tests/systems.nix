# The systems of the scenarios as modules. `interface` is the network interface that the deployer uses.
{ interface }:
let
  # A service that shows which system is running.
  demo = version: {
    systemd.services.demo = {
      description = "Shows the version of the system";
      wantedBy = [ "multi-user.target" ];
      script = ''
        echo ${version} >/run/demo/version
        exec sleep infinity
      '';
      serviceConfig.RuntimeDirectory = "demo";
    };
  };
  # Like agenix and sops-nix, the activation script makes a secret from an identity. A service needs the secret.
  secrets = identity: {
    system.activationScripts.secrets = ''
      rm -f /run/secret
      if grep -qx ${identity} /run/keys/identity; then
        echo "decrypted with ${identity}" >/run/secret
      else
        echo "no identity matches" >&2
        false
      fi
    '';
    systemd.services.reader = {
      description = "Needs the secret";
      wantedBy = [ "multi-user.target" ];
      script = "cp /run/secret /run/reader/secret";
      restartTriggers = [ identity ];
      serviceConfig = {
        Type = "oneshot";
        RemainAfterExit = true;
        RuntimeDirectory = "reader";
      };
    };
  };
  backup.systemd.services.backup = {
    description = "Always fails";
    wantedBy = [ "multi-user.target" ];
    script = "echo the backup server is down; exit 1";
    serviceConfig.Type = "oneshot";
  };
  backend = {
    imports = [ ../nix/modules/backend.nix ];
    services.tf-hosts-backend = {
      enable = true;
      usersFile = "/etc/tf-hosts-users.json";
    };
  };
in
{
  # The state server.
  state1.imports = [
    (demo "1")
    backend
  ];
  # An app with TLS. It is a state server too.
  tls = {
    imports = [
      (demo "1")
      backend
    ];
    services.tf-hosts-backend = {
      address = "0.0.0.0";
      port = 8443;
      openFirewall = true;
      tls = {
        certificateFile = "/var/lib/tls/cert.pem";
        keyFile = "/var/lib/tls/key.pem";
      };
    };
  };
  app1 = demo "1";
  app2 = demo "2";
  # Systems with a secret, for two identities.
  secret1.imports = [
    (demo "1")
    (secrets "one")
  ];
  secret2.imports = [
    (demo "2")
    (secrets "two")
  ];
  # A system with a unit that fails, and the same with an activation script that fails too.
  failing.imports = [
    (demo "1")
    backup
  ];
  undecryptable.imports = [
    (demo "2")
    backup
    (secrets "nobody")
  ];
  # A system that removes all passwords and users that it does not declare.
  immutable = {
    imports = [ (demo "immutable") ];
    users.mutableUsers = false;
    users.users.admin = {
      isNormalUser = true;
      extraGroups = [ "wheel" ];
      hashedPassword = "$6$salt$declared";
    };
  };
  # A system that needs a reboot.
  audit = {
    imports = [ (demo "audit") ];
    boot.kernelParams = [ "audit=0" ];
  };
  # A system that has no network after a reboot.
  offline = {
    imports = [ (demo "offline") ];
    boot.kernelParams = [ "module_blacklist=virtio_net" ];
  };
  # A system with a slow activation.
  slow = {
    imports = [ (demo "slow") ];
    systemd.services.slow = {
      description = "Takes its time";
      wantedBy = [ "multi-user.target" ];
      script = "sleep 5";
      serviceConfig = {
        Type = "oneshot";
        RemainAfterExit = true;
      };
    };
  };
  # A system that breaks the network until it is stopped.
  cut =
    { pkgs, ... }:
    {
      imports = [ (demo "cut") ];
      systemd.services.cut = {
        description = "Cuts the host off";
        wantedBy = [ "multi-user.target" ];
        path = [ pkgs.iproute2 ];
        serviceConfig = {
          Type = "oneshot";
          RemainAfterExit = true;
          ExecStart = "${pkgs.iproute2}/bin/ip link set ${interface} down";
          ExecStop = "${pkgs.iproute2}/bin/ip link set ${interface} up";
        };
      };
    };
}

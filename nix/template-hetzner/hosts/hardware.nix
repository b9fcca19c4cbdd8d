# The disk, the boot loader and the network of an x86 server at Hetzner Cloud.
{
  config,
  lib,
  modulesPath,
  ...
}:
let
  # There is no entry before the server exists. With this default, the system builds anyway, so you
  # see its errors before you pay for a server.
  machine = (lib.importJSON ../machines.json).${config.networking.hostName} or null;
in
{
  imports = [ (modulesPath + "/profiles/qemu-guest.nix") ];
  nixpkgs.hostPlatform = "x86_64-linux";

  # The installation erases this disk. A later change here does not partition it again.
  disko.devices.disk.main = {
    device = "/dev/sda";
    content.type = "gpt";
    content.partitions = {
      bios = {
        size = "1M";
        type = "EF02";
      };
      boot = {
        size = "1G";
        type = "EF00";
        content = {
          type = "filesystem";
          format = "vfat";
          mountpoint = "/boot";
          mountOptions = [ "umask=0077" ];
        };
      };
      root = {
        size = "100%";
        content = {
          type = "filesystem";
          format = "ext4";
          mountpoint = "/";
        };
      };
    };
  };

  # This boots with a BIOS and with UEFI.
  boot.loader.grub = {
    efiSupport = true;
    efiInstallAsRemovable = true;
    configurationLimit = 10;
  };

  networking.useDHCP = false;
  networking.useNetworkd = true;
  systemd.network.networks."10-wan" = {
    matchConfig.Name = "enp1s0 eth0";
    networkConfig.DHCP = "ipv4";
    address = lib.optional (machine != null) "${machine.values.ipv6}/64";
    routes = [
      { Gateway = "fe80::1"; }
      # Every user could otherwise read the private host key from the metadata service.
      {
        Destination = "169.254.169.254/32";
        Type = "prohibit";
      }
    ];
  };
}

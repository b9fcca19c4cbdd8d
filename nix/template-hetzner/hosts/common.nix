# Settings for all hosts.
{ lib, ... }:
{
  services.tf-hosts-node = {
    enable = true;
    user = "deploy";
    keys = [ (lib.fileContents ../deployer.pub) ];
  };
  services.openssh.settings = {
    PasswordAuthentication = false;
    KbdInteractiveAuthentication = false;
  };
  system.stateVersion = "26.05";
}

# Tests with NixOS VMs. They run the scripts in scenarios/, which the Go tests also run on other hosts.
{
  self,
  pkgs,
  lib,
}:
let
  stage = import ./stage.nix { inherit self pkgs; };
in
lib.genAttrs [
  "apps-tf"
  "boot-guard"
  "circuit"
  "deployment-tf-hosts"
  "deployment-tf-hosts-bootstrap"
  "failed-activation"
  "guard-rollback"
  "integrations-destroy-detaches-state"
  "integrations-plan-does-not-apply"
  "integrations-reclaim-own-lock"
  "integrations-steady-refuses-lost-state"
  "keys-after-reboot"
  "keys-rollback"
  "local-machine"
] (name: import (./. + "/${name}.nix") { inherit stage; })

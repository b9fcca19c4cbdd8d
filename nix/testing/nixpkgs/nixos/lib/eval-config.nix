# A NixOS system: the modules of the caller over the options that the stand-in
# knows, and a toplevel that the hosts of the tests can boot.
{
  modules,
  system ? null,
  specialArgs ? { },
  pkgs ? import ../../. (if system == null then { } else { inherit system; }),
}:
let
  lib = import ../../lib;
  evaluated = lib.evalModules {
    modules = [ ../modules.nix ] ++ modules;
    specialArgs = {
      inherit pkgs;
      # For specialisations.
      standIn = { inherit modules specialArgs; };
    } // specialArgs;
  };
  failed = builtins.filter (a: !a.assertion) evaluated.config.assertions;
  config =
    if failed != [ ] then
      throw "Failed assertions:\n${lib.concatMapStringsSep "\n" (a: "- ${a.message}") failed}"
    else
      evaluated.config;
in
evaluated // { inherit config pkgs; }

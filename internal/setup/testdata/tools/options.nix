# The options of colmena 0.5 and their defaults, as in src/nix/hive/options.nix. Of meta, these are the ones that do not
# change the systems.
rec {
  meta = { name = "hive"; description = "A Colmena Hive"; machinesFile = null; allowApplyAll = true; };
  key = name: given: let k = {
    inherit name;
    text = null; keyFile = null; keyCommand = null; destDir = "/run/keys"; path = "${k.destDir}/${k.name}";
    user = "root"; group = "root"; permissions = "0600"; uploadAt = "pre-activation";
  } // given; in k // { keyFile = if k.keyFile == null then null else toString k.keyFile; };
  deployment = name: given: {
    targetHost = name; targetPort = null; targetUser = "root"; sshOptions = [ ]; tags = [ ];
    allowLocalDeployment = false; buildOnTarget = false; replaceUnknownProfiles = true;
    privilegeEscalationCommand = [ "sudo" "-H" "--" ];
  } // given // { keys = builtins.mapAttrs key given.keys or { }; };
}

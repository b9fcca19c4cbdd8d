# A stand-in for src/nix/hive/eval.nix of colmena, with its arguments and attributes. A node is a plain set here.
{ rawHive, hermetic ? true, colmenaOptions ? import ./options.nix, colmenaModules ? import ./modules.nix }:
let
  hive = if builtins.isFunction rawHive then rawHive { } else rawHive;
  nodes = builtins.mapAttrs (name: node: {
    config = colmenaModules hermetic node // { deployment = colmenaOptions.deployment name node.deployment or { }; };
  }) (removeAttrs hive [ "meta" ]);
in
{
  inherit nodes;
  metaConfig = colmenaOptions.meta // hive.meta or { };
  introspect = f: f { nodes = nodes; };
}

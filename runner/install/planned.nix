# A flake whose configuration "node" has only what nixos-anywhere reads, with the derivations of node.json.
{
  outputs = _:
    let
      node = builtins.fromJSON (builtins.readFile ./node.json);
      planned = drvPath: { type = "derivation"; name = "planned"; outputName = "out"; outputs = [ "out" ]; inherit drvPath; };
    in
    {
      nixosConfigurations.node.config = {
        system.build = { toplevel = planned node.system; diskoScript = planned node.disko; diskoScriptNoDeps = planned node.disko; };
        nix.settings = { inherit (node) substituters; trusted-public-keys = node.trustedKeys; };
      };
    };
}

# What a flake knows about the hosts that it deploys, for Draft. The argument is the flake's outputs.
#
# These attributes are read as their tools read them:
# - colmena: colmenaHive.nodes, in src/nix/hive/eval.nix and options.nix
# - deploy-rs: deploy, in interface.json, src/data.rs and make_deploy_data of src/lib.rs
#
# The result has no derivation, so that Nix evaluates no whole system.
outputs:
let
  inherit (builtins) attrNames filter isString mapAttrs removeAttrs split;
  systems = outputs.nixosConfigurations or { };
  deploy = outputs.deploy or { };

  hiveNode =
    name: node:
    let
      d = node.config.deployment;
    in
    {
      attribute = if systems ? ${name} then [ "nixosConfigurations" name ] else [ "colmenaHive" "nodes" name ];
      host = d.targetHost;
      user = d.targetUser or null;
      port = d.targetPort or null;
      arguments = d.sshOptions or [ ];
      tags = d.tags or [ ];
      build_on_target = d.buildOnTarget or false;
      become = d.privilegeEscalationCommand or [ ];
      keys = attrNames (d.keys or { });
    };

  # The system of a node is usually the one with the same name. Otherwise the profile shows it:
  # activate.nixos calls it "activatable-" and the name of the system.
  deployedSystems =
    name: profile:
    if systems ? ${name} then
      [ name ]
    else
      filter (
        s:
        let
          c = systems.${s}.config.system;
        in
        profile.path.name or "" == "activatable-nixos-system-${c.name}-${c.nixos.label}"
      ) (attrNames systems);

  deployNode =
    name: node:
    let
      profiles = node.profiles or { };
      profile = profiles.system or { };
      setting = key: default: profile.${key} or (node.${key} or (deploy.${key} or default));
      found = deployedSystems name profile;
      sudo = setting "sudo" null;
    in
    {
      attribute = if found == [ ] then null else [ "nixosConfigurations" (builtins.head found) ];
      host = node.hostname;
      user = setting "sshUser" null;
      arguments = profile.sshOpts or [ ] ++ node.sshOpts or [ ] ++ deploy.sshOpts or [ ];
      build_on_target = setting "remoteBuild" false;
      become = if sudo == null then [ ] else filter (w: isString w && w != "") (split " " sudo) ++ [ (setting "user" "root") ];
      asks_for_password = setting "interactiveSudo" false;
      no_guard = !(setting "magicRollback" true);
      unsupported =
        (if setting "autoRollback" true then [ ] else [ "autoRollback" ])
        ++ filter (key: setting key null != null) [ "activationTimeout" "confirmTimeout" "tempPath" ];
      profiles = attrNames (removeAttrs profiles [ "system" ]);
    };
in
{
  systems = attrNames systems;
  nodes =
    mapAttrs hiveNode (outputs.colmenaHive.nodes or { }) // mapAttrs deployNode (deploy.nodes or { });
  # colmena used to read this output, which is not evaluated.
  raw_hive = outputs ? colmena && !(outputs ? colmenaHive);
}

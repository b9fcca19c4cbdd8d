# How to read each set of systems. Each function takes the output that has the set, and returns:
#
# - nodes:    the members by name
# - identity: the derivation of a member's system, or "!" and the reason why it has none
# - whole:    the settings of the set, and
# - describe: the settings of a member. They force no system and no key; package setup translates them.
let
  inherit (builtins) attrNames elemAt filter head intersectAttrs mapAttrs match removeAttrs;

  toplevel = node: node.config.system.build.toplevel.drvPath or "!it has no config.system.build.toplevel";

  # The settings that have a default here are the ones that tf-hosts knows.
  known = defaults: set: defaults // intersectAttrs defaults set;
  unknown = prefix: defaults: set: map (name: prefix + name) (attrNames (removeAttrs set (attrNames defaults)));
in
{
  nixos = systems: {
    nodes = systems;
    identity = toplevel;
  };

  # See src/nix/hive/eval.nix and options.nix in colmena.
  colmena =
    hive:
    let
      meta = { name = ""; description = ""; machinesFile = null; allowApplyAll = true; };
      deployment = {
        targetHost = null; targetPort = null; targetUser = "root"; sshOptions = [ ]; tags = [ ]; keys = { };
        buildOnTarget = false; allowLocalDeployment = false; replaceUnknownProfiles = true;
        privilegeEscalationCommand = [ "sudo" "-H" "--" ];
      };
      key = { keyFile = null; keyCommand = null; path = null; user = "root"; group = "root"; permissions = "0600"; uploadAt = "pre-activation"; };
      describeKey = name: k: known key k // { path = toString (k.path or "${k.destDir or "/run/keys"}/${k.name or name}"); };
    in
    {
      inherit (hive) nodes;
      identity = toplevel;
      whole = known meta hive.metaConfig or { } // {
        names = attrNames hive.nodes;
        unknown = unknown "meta." meta hive.metaConfig or { };
      };
      describe =
        node:
        let
          d = node.config.deployment;
        in
        {
          colmena = known deployment d // { keys = mapAttrs describeKey d.keys or { }; };
          unknown = unknown "deployment." deployment d ++ builtins.concatMap (
            unknown "deployment.keys.*." (key // { name = ""; destDir = ""; text = ""; _module = { }; })
          ) (builtins.attrValues d.keys or { });
        };
    };

  # See src/data.rs, and activate.custom in flake.nix, in deploy-rs.
  deploy-rs =
    deploy:
    let
      settings = {
        sshUser = null; user = null; sudo = null; sshOpts = [ ]; tempPath = null; interactiveSudo = false; fastConnection = false;
        autoRollback = true; magicRollback = true; remoteBuild = false; confirmTimeout = null; activationTimeout = null;
      };
      given = set: removeAttrs set (filter (name: settings ? ${name} && set.${name} == null) (attrNames set));

      # A profile is a tree of links to what it activates, and is named after that.
      isDarwin = path: match ".*-darwin" path.system or "" != null;
      wrapped = path: if isDarwin path then null else match "activatable-(nixos-system-.*)" path.name or "";
      # The name of a system takes most of its evaluation, so until then, trust a profile that looks like a system.
      looksLikeSystem =
        node:
        let
          s = given deploy // given node // given node.profiles.system;
        in
        node ? profiles.system && s.user or s.sshUser or "root" == "root" && !isDarwin s.path or { };
      profileOf =
        node:
        let
          profiles = node.profiles or { };
          found = filter (name: wrapped profiles.${name}.path or { } != null) (attrNames profiles);
        in
        if looksLikeSystem node then "system" else if found != [ ] then head found else null;

      # Older versions of nixpkgs do not export "paths", but the system is always one of the inputs.
      inputNamed =
        name: path:
        head (
          filter (drv: builtins.substring 33 (-1) (baseNameOf drv) == name + ".drv") (attrNames (builtins.getContext (builtins.toJSON path.drvAttrs)))
          ++ [ "!its profile does not contain ${name}" ]
        );
      # Only activate.nixos links to this issue of nixpkgs in its script.
      hasOwnScript = path: builtins.length path.paths or [ ] > 1 && match ".*73404.*" (elemAt path.paths 1).text or "73404" == null;
    in
    {
      inherit (deploy) nodes;
      identity =
        node:
        let
          inherit (node.profiles.${profileOf node}) path;
          system = if path ? paths then (head path.paths).drvPath else inputNamed (head (wrapped path)) path;
        in
        if profileOf node == null || wrapped path == null then "!none of its profiles activates one; to leave the node out, set its \"enable\" to false in the setup file"
        else if hasOwnScript path then builtins.trace "warning: the activation script of the profile does not run; tf-hosts activates the system with its own goal" system
        else system;
      whole = {
        names = attrNames deploy.nodes;
        unknown = unknown "deploy." (settings // { nodes = { }; }) deploy;
      };
      describe =
        node:
        let
          name = profileOf node;
          profile = if name == null then { } else node.profiles.${name};
          merged = known settings (given deploy // given node // given profile);
        in
        {
          deploy = merged // {
            inherit (node) hostname;
            profile = name;
            profilePath = profile.profilePath or null;
            otherProfiles = filter (other: other != name) (attrNames node.profiles or { });
            sshOpts = profile.sshOpts or [ ] ++ node.sshOpts or [ ] ++ deploy.sshOpts or [ ];
            tempPath = toString merged.tempPath;
          };
          unknown = unknown "deploy.nodes.*." (settings // { hostname = ""; profiles = { }; profilesOrder = [ ]; }) node
            ++ unknown "deploy.nodes.*.profiles.*." (settings // { path = ""; profilePath = ""; }) profile;
        };
    };
}

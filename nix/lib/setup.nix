{
  util,
  env,
  backend,
  config,
}:
let
  # Attributes of a fleet that are not keys of the setup file.
  ours = [
    "publishedNames"
    "nodes"
  ];
  schema = builtins.fromJSON (builtins.readFile ../../internal/setup/schema.json);
  keys = builtins.attrNames (
    removeAttrs schema.properties [
      "$schema"
      "version"
      "nodes"
    ]
  );
  # Look only at the names, so that the values stay lazy.
  checkKeys =
    where: known: attrs:
    let
      wrong = builtins.filter (key: !builtins.elem key known) (builtins.attrNames attrs);
    in
    if wrong == [ ] then
      attrs
    else
      throw "tf-hosts.lib: ${where}: unknown key ${builtins.head wrong}; known keys: ${builtins.concatStringsSep ", " known}";

  nodeKeys = [ "system" ] ++ builtins.attrNames schema."$defs".node.properties;

  # Returns a key of a node. The setup file is in the store, so it must not contain a secret or refer to one there.
  keyOf =
    node: name: key:
    let
      where = "nodes.${node}.keys.${name}";
    in
    checkKeys where (builtins.attrNames schema."$defs".key.properties) key
    // (if key ? file then { file = util.secretFile "${where}.file" key.file; } else { });

  # Turns { GROUP = [ NAME… ]; } into { NAME = GROUP; }.
  groupOf =
    groups: names:
    let
      entries = builtins.concatLists (
        builtins.attrValues (
          builtins.mapAttrs (
            group: members:
            map (
              name:
              if builtins.elem name names then
                {
                  inherit name;
                  value = group;
                }
              else
                throw "tf-hosts.lib: groups.${group}: there is no node ${name}"
            ) members
          ) groups
        )
      );
    in
    builtins.listToAttrs entries;
in
{
  /*
    Returns the content of tf-hosts.json for a fleet.

    - `caller`: the file that describes the fleet. It is a function that returns `nodes`, and optionally other
      keys of the setup file. Each node has a `system` or a `nixos_conf`.
    - `root`, `args`, `effect`, `multiNode`: see writeConfig.
    - `settings`: keys of the setup file, which override those of the fleet.
    - `groups`: the groups of the nodes, as `{ GROUP = [ NAME… ]; }`.
    - `evaluate`: evaluate all systems now. Use this only for small fleets, because it needs the memory for
      all systems at once. Without it, any change of a file in `root` deploys all nodes again; those that already
      run their system are reported as `unchanged`.

    Type: setupOf :: { caller, root ? null, args ? { }, effect ? "tf-hosts", multiNode ? true,
      evaluate ? false, settings ? { }, groups ? null, getEnv ? builtins.getEnv } -> attrs

    Example:
      (setupOf { caller = ./hosts; }).nodes."prod.app1".nixos_conf
      => "/nix/store/…-prod.app1.nix"
  */
  setupOf =
    {
      caller,
      root ? null,
      args ? { },
      effect ? "tf-hosts",
      multiNode ? true,
      evaluate ? false,
      settings ? { },
      groups ? null,
      getEnv ? builtins.getEnv,
    }:
    let
      call = config.callOf {
        inherit
          caller
          root
          args
          effect
          ;
      };
      plan = config.planOf call;
      entries = if multiNode then plan.nodes else { ${plan.name or "host"} = removeAttrs plan (ours ++ keys ++ [ "name" ]); };
      own = checkKeys "the fleet" (ours ++ keys ++ (if multiNode then [ ] else nodeKeys ++ [ "name" ])) plan;
      top = util.merge (builtins.intersectAttrs (builtins.listToAttrs (
        map (name: {
          inherit name;
          value = null;
        }) keys
      )) own) (checkKeys "settings" keys settings);
      variables = env.envConfig { inherit getEnv; };
      unknown = builtins.filter (name: !entries ? ${name}) (builtins.attrNames variables.nodes);
      grouped = groupOf groups (builtins.attrNames entries);
      node =
        name: entry:
        let
          checked = checkKeys "nodes.${name}" nodeKeys entry;
          laid =
            removeAttrs checked (
              [ "system" ] ++ (if groups == null then [ ] else [ "group" ])
            )
            // (if checked.username or "" == null then variables.ssh else { })
            // variables.nodes.${name} or { };
        in
        {
          nixos_conf =
            if checked ? system && evaluate then
              # Keep the derivation from the garbage collector without building the system.
              builtins.unsafeDiscardOutputDependency checked.system.config.system.build.toplevel.drvPath
            else if checked ? system then
              config.nodeFile call { inherit multiNode; node = name; machines = top ? machines; }
            else
              throw "tf-hosts.lib: nodes.${name} has neither system nor nixos_conf";
        }
        // laid
        // (if laid ? key_file then { key_file = util.secretFile "nodes.${name}.key_file" laid.key_file; } else { })
        // (if laid ? keys then { keys = builtins.mapAttrs (keyOf name) laid.keys; } else { })
        // (if groups != null && grouped ? ${name} then { group = grouped.${name}; } else { });
    in
    if unknown != [ ] then
      throw "tf-hosts.lib: SSH_NODES: there is no node ${builtins.head unknown}"
    else if evaluate && top ? machines then
      throw "tf-hosts.lib: evaluate does not work with machines, because the systems change when apply creates a machine"
    else
      {
        bootstrap = !(top ? state);
        published_names_expr = config.namesFile call;
      }
      // top
      // {
        version = 1;
        nodes = builtins.mapAttrs node entries;
      }
      // (
        if !(top ? state) then
          { http_backend = backend.httpBackend ((top.http_backend or { }) // { inherit getEnv; }); }
        else if builtins.match "[^/]*//[^/@]*:[^/]*@.*|.*[?&](ssl)?password=.*" top.state != null then
          throw "tf-hosts.lib: state must not contain a password, which everybody could read in the Nix store; use PGPASSWORD or ~/.pgpass"
        else
          { }
      )
      // (
        let
          ssh = (top.ssh or { }) // variables.ssh;
        in
        if ssh == { } then
          { }
        else
          {
            ssh =
              ssh
              // (if ssh ? key_file then { key_file = util.secretFile "ssh.key_file" ssh.key_file; } else { });
          }
      );
}

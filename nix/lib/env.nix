let
  schema = builtins.fromJSON (builtins.readFile ../../internal/setup/schema.json);
in
{
  /*
    Reads SSH_USER and SSH_NODES during the evaluation, and returns their SSH settings in the form of the
    setup file.

    tf-hosts reads both variables again when it runs, so you rarely need this function. A flake cannot
    read variables.

    Type: envConfig :: { getEnv :: string -> string ? builtins.getEnv } -> { ssh :: attrs; nodes :: attrs; }

    Example:
      envConfig { getEnv = name: if name == "SSH_USER" then "deploy" else ""; }
      => { nodes = { }; ssh = { username = "deploy"; }; }
  */
  envConfig =
    {
      getEnv ? builtins.getEnv,
    }:
    let
      user = getEnv "SSH_USER";
      text = getEnv "SSH_NODES";
      nodes = if text == "" then { } else builtins.fromJSON text;
      fields = builtins.attrNames schema."$defs".ssh_nodes.additionalProperties.properties;
      check =
        name: entry:
        let
          unknown = builtins.filter (field: !builtins.elem field fields) (builtins.attrNames entry);
        in
        if !builtins.isAttrs entry then
          throw "tf-hosts.lib: SSH_NODES: ${name}: must be a JSON object"
        else if unknown != [ ] then
          throw "tf-hosts.lib: SSH_NODES: ${name}: unknown field ${builtins.head unknown}"
        else
          # Empty values do not override others, as when tf-hosts runs.
          removeAttrs entry (builtins.filter (field: entry.${field} == "") (builtins.attrNames entry));
    in
    {
      ssh = if user == "" then { } else { username = user; };
      nodes =
        if builtins.isAttrs nodes then
          builtins.mapAttrs check nodes
        else
          throw "tf-hosts.lib: SSH_NODES: must be a JSON object";
    };
}

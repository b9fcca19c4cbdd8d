{ util, sources }:
let
  # Whether a string contains a path that must be built first.
  needsBuild =
    text:
    builtins.any (path: path ? outputs || path ? allOutputs) (
      builtins.attrValues (builtins.getContext text)
    );

  # Returns the path of the caller in the store. Nix copies root into the store.
  placeOf =
    root: caller:
    if root != null then
      "${root}/${caller}"
    else
      # In a flake, the file is part of a source.
      toString caller;

  # Returns the beginning of a Nix file that calls the caller again. The result is in the variable `plan`.
  again =
    what:
    { place, json, effect, ... }:
    { machines }:
    let
      more = if machines then " // builtins.intersectAttrs (builtins.functionArgs caller) { inherit machines; }" else "";
    in
    if needsBuild json then
      throw "tf-hosts.lib: ${what}: args must not contain anything that has to be built; use paths of sources, such as nixpkgs.outPath"
    else if builtins.substring 0 1 place != "/" then
      throw "tf-hosts.lib: ${what}: the caller must be an absolute path, not ${place}"
    else
      ''
        ${if machines then "{ machines }: " else ""}let
          caller = import (/. + ${util.literal place});
          answer = caller (builtins.fromJSON ${util.literal json}${more});
          effect = ${util.literal effect};
          plan = if answer ? ''${effect} then answer.''${effect} else answer;
        in
      '';

  # Removes characters that are not allowed in the name of a store file.
  fileName =
    name:
    builtins.concatStringsSep "" (
      builtins.filter builtins.isString (builtins.split "[^A-Za-z0-9._+-]" name)
    );
in
rec {
  /*
    Writes a Nix file with the system of one node, for its `nixos_conf`, and returns its path in the store.

    tf-hosts evaluates this file like a flake, without environment variables and without files outside the
    store, and caches the result. If that fails, tf-hosts allows both, and evaluates the file in every run.

    - `caller`: the file that describes the fleet. With `root`, its name in that directory.
    - `root`: a directory with the caller and everything that it imports. It is copied into the store. If
      any file in it changes, all nodes are deployed again, so use a small directory such as `./hosts`.
    - `args`: the arguments of the caller. They can contain JSON values and paths of sources, such as
      `nixpkgs.outPath`.
    - `node`: the name of the node.
    - `effect`: the attribute with the fleet, if the caller returns several. If there is no such attribute,
      the result itself is the fleet.
    - `multiNode`: whether the fleet has `nodes`. Otherwise it has a single `system`.
    - `machines`: whether the setup has the setting `machines`. tf-hosts then passes the current content of that file
      to the caller, if the caller has the argument `machines ? { }`.

    Type: writeConfig :: { caller, root ? null, args ? { }, node, effect ? "tf-hosts", multiNode ? true,
      machines ? false } -> path as string

    Example:
      writeConfig { root = ./hosts; caller = "default.nix"; node = "prod.app1"; }
      => "/nix/store/…-prod.app1.nix"
  */
  writeConfig =
    {
      caller,
      root ? null,
      args ? { },
      node,
      effect ? "tf-hosts",
      multiNode ? true,
      machines ? false,
    }:
    nodeFile (callOf { inherit root caller args effect; }) { inherit node multiNode machines; };

  # writeConfig for a result of callOf.
  nodeFile =
    call:
    { node, multiNode, machines }:
    builtins.toFile (fileName node + ".nix") ''
      # The system of the node ${node}. Written by writeConfig of tf-hosts.
      ${again "writeConfig" call { inherit machines; }}
      plan${if multiNode then ".nodes.${util.literal node}" else ""}.system
    '';

  /*
    Writes a Nix file with a function for `published_names_expr`, and returns its path in the store. The
    function gets the JSON object in DEPLOYMENT and returns the names of the nodes to keep.

    If the fleet has a function `publishedNames`, it is used. Otherwise the JSON object can have `enabled`,
    a list of the nodes to keep, or `disabled`, a list of the nodes to turn off.

    Type: publishedNames :: { caller, root ? null, args ? { }, effect ? "tf-hosts" } -> path as string

    Example:
      import (publishedNames { caller = ./hosts; }) { disabled = [ "prod.app2" ]; }
      => [ "prod.app1" "prod.state" ]
  */
  publishedNames =
    {
      caller,
      root ? null,
      args ? { },
      effect ? "tf-hosts",
    }:
    namesFile (callOf { inherit root caller args effect; });

  # publishedNames for a result of callOf.
  namesFile =
    call:
    builtins.toFile "published-names.nix" ''
      # The nodes that a submission keeps. Written by publishedNames of tf-hosts.
      ${again "publishedNames" call { machines = false; }}
      submission:
      if plan ? publishedNames then
        plan.publishedNames submission
      else if submission ? enabled then
        submission.enabled
      else
        builtins.filter (name: !builtins.elem name (submission.disabled or [ ])) (builtins.attrNames plan.nodes)
    '';

  # Returns how to call the caller, with its sources in the store. All nodes share the result, because a copy can read
  # all of nixpkgs.
  callOf =
    {
      root,
      caller,
      args,
      effect,
    }:
    {
      inherit effect;
      file = if root != null then root + "/${caller}" else caller;
      place = sources.storedForFile (placeOf root caller);
      json = sources.storedForFile (builtins.toJSON args);
    };

  # Evaluates the fleet now.
  planOf =
    call:
    let
      # Read the arguments from JSON, as the files do, to find problems now.
      answer = import call.file (builtins.fromJSON (builtins.unsafeDiscardStringContext call.json));
    in
    answer.${call.effect} or answer;
}

# As much of nixpkgs' lib as this flake uses, by our own hand.
let
  chars = text: builtins.genList (i: builtins.substring i 1 text) (builtins.stringLength text);
  lib = rec {
    inherit (builtins)
      attrNames
      attrValues
      concatMap
      concatStringsSep
      elem
      filter
      head
      isAttrs
      isFunction
      isList
      isString
      length
      listToAttrs
      mapAttrs
      replaceStrings
      tail
      toJSON
      ;
    genAttrs =
      names: f:
      listToAttrs (
        map (name: {
          inherit name;
          value = f name;
        }) names
      );
    nameValuePair = name: value: { inherit name value; };
    mapAttrsToList = f: attrs: map (name: f name attrs.${name}) (attrNames attrs);
    concatMapAttrs = f: attrs: builtins.foldl' (a: b: a // b) { } (mapAttrsToList f attrs);
    toUpper =
      replaceStrings (chars "abcdefghijklmnopqrstuvwxyz") (chars "ABCDEFGHIJKLMNOPQRSTUVWXYZ");
    mapAttrs' = f: attrs: listToAttrs (mapAttrsToList f attrs);
    filterAttrs = keep: attrs: removeAttrs attrs (filter (name: !keep name attrs.${name}) (attrNames attrs));
    optional = yes: value: if yes then [ value ] else [ ];
    optionals = yes: list: if yes then list else [ ];
    optionalAttrs = yes: attrs: if yes then attrs else { };
    optionalString = yes: text: if yes then text else "";
    concatMapStringsSep = sep: f: list: concatStringsSep sep (map f list);
    concatLines = concatMapStringsSep "" (line: line + "\n");
    # It removes only one newline.
    fileContents =
      file:
      let
        text = builtins.readFile file;
        line = builtins.match "(.*)\n" text;
      in
      if line == null then text else head line;
    hasPrefix = prefix: text: builtins.substring 0 (builtins.stringLength prefix) text == prefix;
    hasInfix = infix: text: replaceStrings [ infix ] [ "" ] text != text || infix == "";
    escapeShellArg =
      value:
      if builtins.match "[[:alnum:],._+:@%/-]+" (toString value) != null then
        toString value
      else
        "'" + replaceStrings [ "'" ] [ "'\\''" ] (toString value) + "'";
    escapeShellArgs = concatMapStringsSep " " escapeShellArg;
    getExe = package: getExe' package package.meta.mainProgram;
    getExe' = package: name: "${package}/bin/${name}";
    licenses.asl20.spdxId = "Apache-2.0";
    platforms.linux = [
      "x86_64-linux"
      "aarch64-linux"
    ];
    platforms.darwin = [ "aarch64-darwin" ];
  } // import ./modules.nix;
in
lib

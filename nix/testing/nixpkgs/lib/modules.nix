# A small module system: options, definitions with mkIf, mkMerge and priorities,
# submodules. What no option declares is an error, as in the real one.
let
  inherit (builtins)
    attrNames
    concatMap
    elem
    filter
    isAttrs
    isFunction
    isPath
    listToAttrs
    mapAttrs
    ;
  isType = type: value: isAttrs value && (value._type or null) == type;
  show = builtins.concatStringsSep ".";

  # The definitions that a value stands for, each { priority, order, value }.
  expand =
    value:
    if isType "if" value then
      if value.condition then expand value.content else [ ]
    else if isType "merge" value then
      concatMap expand value.contents
    else if isType "override" value then
      map (d: d // { inherit (value) priority; }) (expand value.content)
    else if isType "order" value then
      map (d: d // { inherit (value) order; }) (expand value.content)
    else
      [
        {
          priority = 100;
          order = 1000;
          inherit value;
        }
      ];

  # The attribute sets that a value stands for, with mkIf and priorities pushed down
  # to their members, so that no condition is needed to know which there are.
  pushDown =
    value:
    if isType "if" value then
      map (mapAttrs (_: content: value // { inherit content; })) (pushDown value.content)
    else if isType "merge" value then
      concatMap pushDown value.contents
    else if isType "override" value then
      map (mapAttrs (_: content: value // { inherit content; })) (pushDown value.content)
    else
      [ value ];

  # The definitions of one member of all definitions.
  member =
    name: defs:
    concatMap (
      d:
      if d.value ? ${name} then
        map (m: m // { priority = if m.priority == 100 then d.priority else m.priority; }) (
          expand d.value.${name}
        )
      else
        [ ]
    ) defs;

  mergeOption =
    path: option: defs:
    let
      given = defs ++ (
        if option ? default then
          map (d: d // { priority = 1500; }) (expand option.default)
        else
          [ ]
      );
      best = builtins.foldl' (p: d: if d.priority < p then d.priority else p) 10000 given;
      values = map (d: d.value) (
        builtins.sort (a: b: a.order < b.order) (filter (d: d.priority == best) given)
      );
      merged = option.type.merge path values;
    in
    if given == [ ] then
      throw "The option `${show path}' was accessed but has no value defined"
    else
      (option.apply or (v: v)) merged;

  # defs are attribute sets without properties of their own.
  evalTree =
    path: options: defs:
    mapAttrs (
      name: option:
      let
        at = path ++ [ name ];
        own = concatMap (d: if d ? ${name} then [ d.${name} ] else [ ]) defs;
      in
      if isType "option" option then
        mergeOption at option (concatMap expand own)
      else
        evalTree at option (concatMap pushDown own)
    ) options;

  # Everything that is defined and not declared.
  undeclared =
    path: options: defs:
    concatMap (
      d:
      concatMap (
        name:
        let
          at = path ++ [ name ];
        in
        if !(options ? ${name}) then
          [ (show at) ]
        else if isType "option" options.${name} then
          [ ]
        else
          undeclared at options.${name} (pushDown d.${name})
      ) (attrNames d)
    ) defs;

  mergeOptions =
    a: b:
    a
    // mapAttrs (
      name: value:
      if a ? ${name} then
        if isType "option" a.${name} || isType "option" value then
          throw "The option `${name}' is declared twice"
        else
          mergeOptions a.${name} value
      else
        value
    ) b;

  evalModules =
    {
      modules,
      specialArgs ? { },
      prefix ? [ ],
    }:
    let
      args = specialArgs // {
        inherit config options;
        lib = import ./.;
      };
      # As in nixpkgs, imports are loaded breadth first, and the definitions of the last module come first.
      load =
        seen: queue:
        let
          module = builtins.head queue;
          rest = builtins.tail queue;
          file = if isPath module || builtins.isString module then toString module else null;
          value = if file != null then import module else module;
          body = if isFunction value then value args else value;
          own = removeAttrs body [
            "imports"
            "_file"
            "key"
          ];
          stray = attrNames (removeAttrs own [ "options" "config" ]);
          normal =
            if !(own ? options || own ? config) then
              { config = own; }
            else if stray == [ ] then
              own
            else
              throw "A module has an unsupported attribute `${builtins.head stray}'";
        in
        if queue == [ ] then
          [ ]
        else if file != null && elem file seen then
          load seen rest
        else
          load (seen ++ [ file ]) (rest ++ body.imports or [ ]) ++ [ normal ];
      all = load [ ] modules;
      options = builtins.foldl' mergeOptions { } (map (m: m.options or { }) all);
      defs = concatMap (m: pushDown (m.config or { })) all;
      wrong = undeclared prefix options defs;
      values = evalTree prefix options defs;
      config =
        if wrong != [ ] then throw "The option `${builtins.head wrong}' does not exist" else values;
    in
    {
      inherit config options;
    };

  simple = name: check: {
    inherit name;
    merge =
      path: values:
      let
        first = builtins.head values;
      in
      if !(builtins.all check values) then
        throw "The option `${show path}' is not of type ${name}"
      else if !(builtins.all (v: v == first) values) then
        throw "The option `${show path}' has conflicting definition values"
      else
        first;
  };
  last = values: builtins.elemAt values (builtins.length values - 1);

  types = rec {
    bool = simple "boolean" builtins.isBool;
    str = simple "string" builtins.isString;
    int = simple "integer" builtins.isInt;
    port = simple "port" (v: builtins.isInt v && v >= 0 && v < 65536);
    ints.positive = simple "positive integer" (v: builtins.isInt v && v > 0);
    ints.unsigned = simple "unsigned integer" (v: builtins.isInt v && v >= 0);
    path = simple "path" (v: isPath v || builtins.substring 0 1 "${v}" == "/");
    package = simple "package" (v: isAttrs v && v ? outPath);
    raw = {
      name = "raw";
      merge =
        path: values:
        if builtins.length values == 1 then last values else throw "The option `${show path}' is defined multiple times";
    };
    anything = {
      name = "anything";
      merge =
        path: values:
        if builtins.all isAttrs values && !(builtins.any (v: v ? outPath) values) then
          mapAttrs (
            name: _: anything.merge (path ++ [ name ]) (concatMap (v: if v ? ${name} then [ v.${name} ] else [ ]) values)
          ) (builtins.foldl' (a: b: a // b) { } values)
        else if builtins.all builtins.isList values then
          builtins.concatLists values
        else if builtins.length values == 1 then
          last values
        else
          (simple "anything" (_: true)).merge path values;
    };
    lines = {
      name = "lines";
      merge = path: values: builtins.concatStringsSep "\n" (map (v: str.merge path [ v ]) values);
    };
    enum = values: simple "one of ${builtins.toJSON values}" (v: elem v values);
    nullOr = type: {
      name = "null or ${type.name}";
      merge = path: values: if builtins.all (v: v == null) values then null else type.merge path values;
    };
    either = a: b: {
      name = "${a.name} or ${b.name}";
      merge =
        path: values:
        let
          tried = builtins.tryEval (a.merge path values);
        in
        if tried.success then tried.value else b.merge path values;
    };
    oneOf = list: builtins.foldl' either (builtins.head list) (builtins.tail list);
    listOf = type: {
      name = "list of ${type.name}";
      merge =
        path: values:
        if builtins.all builtins.isList values then
          map (v: type.merge path [ v ]) (concatMap (l: concatMap (v: map (d: d.value) (expand v)) l) values)
        else
          throw "The option `${show path}' is not a list";
    };
    attrsOf = type: {
      name = "attribute set of ${type.name}";
      merge =
        path: values:
        if !(builtins.all isAttrs values) then
          throw "The option `${show path}' is not an attribute set"
        else
          let
            defs = map (value: {
              priority = 100;
              order = 1000;
              inherit value;
            }) values;
            names = attrNames (builtins.foldl' (a: b: a // b) { } values);
            entry = name: {
              inherit name;
              value = mergeOption (path ++ [ name ]) { inherit type; } (member name defs);
            };
          in
          listToAttrs (map entry (filter (name: member name defs != [ ]) names));
    };
    attrs = attrsOf anything;
    submodule = module: {
      name = "submodule";
      merge =
        path: values:
        (evalModules {
          modules = [ module ] ++ map (config: { inherit config; }) values;
          specialArgs.name = last path;
          prefix = path;
        }).config;
    };
    submoduleWith = { modules, ... }: submodule { imports = modules; };
  };
in
{
  inherit evalModules types;
  mkOption =
    {
      type ? types.raw,
      default ? null,
      defaultText ? null,
      example ? null,
      description ? null,
      apply ? null,
      internal ? null,
    }@attrs:
    attrs
    // {
      _type = "option";
      inherit type;
    };
  mkEnableOption = what: {
    _type = "option";
    type = types.bool;
    default = false;
    description = "Whether to enable ${what}.";
  };
  mkPackageOption = pkgs: name: _: {
    _type = "option";
    type = types.package;
    default = pkgs.${name};
  };
  mkIf = condition: content: {
    _type = "if";
    inherit condition content;
  };
  mkMerge = contents: {
    _type = "merge";
    inherit contents;
  };
  mkOverride = priority: content: {
    _type = "override";
    inherit priority content;
  };
  mkDefault = content: {
    _type = "override";
    priority = 1000;
    inherit content;
  };
  mkForce = content: {
    _type = "override";
    priority = 50;
    inherit content;
  };
  mkAfter = content: {
    _type = "order";
    order = 1500;
    inherit content;
  };
  literalExpression = text: assert builtins.isString text; { inherit text; };
}

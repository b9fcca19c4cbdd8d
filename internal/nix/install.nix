# Returns the fields of Installation in install.go for a node.
noDeps: node:
let
  inherit (builtins) attrValues concatMap filter isAttrs match;
  inherit (node) config;
  inherit (config.system) build;
  devices = config.disko.devices or { };

  # The devices of disko also refer to their parents, so only these attributes are followed.
  members = names: set: concatMap (name: if isAttrs (set.${name} or [ ]) then attrValues set.${name} else set.${name} or [ ]) names;
  withParts = device: [ device ] ++ concatMap withParts (
    members [ "partitions" "lvs" "datasets" ] device ++ (if device.content or null == null then [ ] else [ device.content ])
  );
  all = concatMap withParts (members [ "disk" "mdadm" "lvm_vg" "zpool" "bcachefs_filesystems" ] devices);

  paths = list: map toString (filter (path: path != null) list);
  encrypted = device:
    let
      type = device.type or "";
      location = device.options.keylocation or "prompt";
      file = match "file://(.*)" location;
    in
    if type == "luks" then [{
      inherit (device) name;
      asks = device.askPassword or false;
      files = paths ([ (device.settings.keyFile or (if device.passwordFile or null != null then device.passwordFile else device.keyFile or null)) ]
        ++ device.additionalKeyFiles or [ ]);
    }]
    else if (type == "zfs_fs" || type == "zfs_volume") && device ? options.keyformat then [{
      name = device._name or device.name;
      asks = location == "prompt";
      files = if file == null then [ ] else file;
    }]
    else if type == "bcachefs_filesystem" && device.passwordFile or null != null then [{
      inherit (device) name;
      files = paths [ device.passwordFile ];
    }]
    else [ ];
in
if node ? config.system.build.toplevel then {
  derivation = build.toplevel.drvPath;
  output = build.toplevel.outPath;
  disko = build.${if noDeps then "diskoScriptNoDeps" else "diskoScript"}.drvPath or "";
  disks = map (disk: { device = toString disk.device; destroy = disk.destroy or true; }) (members [ "disk" ] devices);
  hostKeys = map (key: { path = toString key.path; inherit (key) type; }) config.services.openssh.hostKeys or [ ];
  encrypted = concatMap encrypted all;
  hooks = filter (hook: hook != "") (concatMap (device: map (name: device.${name} or "") [ "preCreateHook" "postCreateHook" ]) all);
  substituters = config.nix.settings.substituters or [ ];
  trustedKeys = config.nix.settings.trusted-public-keys or [ ];
} else { }

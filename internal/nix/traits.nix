# Returns the fields of Traits in traits.go for a system. It forces the modules, but no package.
node:
let
  config = node.config or { };
  build = config.system.build or { };
  # The options isoImage, netboot and formatAttr exist only in systems that import the module of such an image.
  isInstaller = config ? isoImage || config ? netboot || config.system.nixos.variant_id or null == "installer";
  # A real host often keeps the module of the image that it was installed from, but it has a name of its own.
  isGeneric = config.networking.hostName or "" == "nixos";
  buildsImage = config ? formatAttr || builtins.any (name: build ? ${name}) [ "image" "sdImage" "tarball" ];
in
{
  isImage = isInstaller || isGeneric && buildsImage;
  upgradesItself = config.system.autoUpgrade.enable or false || config.services.comin.enable or false;
}

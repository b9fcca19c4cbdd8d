# The script that the package and the apps run. It adds OpenTofu, the provider external, and zstd for deltas. The user's
# variables and PATH take precedence. When the program starts itself, for example as a provider, it skips this script.
{
  pkgs,
  package,
  opentofu ? pkgs.opentofu,
  # Shell commands that run before the program.
  prelude ? "",
}:
let
  # Use only its directory of providers. Its `tofu` can install nothing from a registry or a mirror.
  withExternal = pkgs.opentofu.withPlugins (plugins: [
    (plugins.hashicorp_external or plugins.external)
  ]);
  # If it is too old, as in NixOS 26.05, the program looks in PATH and in its cache, and then downloads OpenTofu.
  isNewEnough = builtins.compareVersions (opentofu.version or "1.12") "1.12" >= 0;
  tofu = if isNewEnough then "${opentofu}/bin/tofu" else "";
in
pkgs.writeShellScriptBin "tf-hosts" ''
  export TF_HOSTS_TOFU="''${TF_HOSTS_TOFU:-${tofu}}"
  export TF_HOSTS_EXTERNAL_MIRROR="''${TF_HOSTS_EXTERNAL_MIRROR-${withExternal}/libexec/terraform-providers}"
  export PATH="$PATH:${pkgs.zstd}/bin"
  ${prelude}
  exec ${package}/bin/tf-hosts "$@"
''

# The program with OpenTofu from the store, and zstd for deltas. TF_HOSTS_TOFU and PATH take precedence.
{
  runCommand,
  writeShellScriptBin,
  opentofu,
  zstd,
  tf-hosts-unwrapped,
}:
let
  # When the program starts itself, for example as a provider, it runs the binary and not this script.
  script = writeShellScriptBin "tf-hosts" ''
    export TF_HOSTS_TOFU="''${TF_HOSTS_TOFU:-${opentofu}/bin/tofu}"
    export PATH="$PATH:${zstd}/bin"
    exec ${tf-hosts-unwrapped}/bin/tf-hosts "$@"
  '';
in
runCommand tf-hosts-unwrapped.name { inherit (tf-hosts-unwrapped) pname version meta; } ''
  mkdir -p "$out/bin"
  cp ${script}/bin/tf-hosts "$out/bin"
  ln -s ${tf-hosts-unwrapped}/share "$out/share"
''

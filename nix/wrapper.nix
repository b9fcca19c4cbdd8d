# The program with OpenTofu from the store. TF_HOSTS_TOFU takes precedence.
{
  runCommand,
  writeShellScriptBin,
  opentofu,
  tf-hosts-unwrapped,
}:
let
  # When the program starts itself, for example as a provider, it runs the binary and not this script.
  script = writeShellScriptBin "tf-hosts" ''
    export TF_HOSTS_TOFU="''${TF_HOSTS_TOFU:-${opentofu}/bin/tofu}"
    exec ${tf-hosts-unwrapped}/bin/tf-hosts "$@"
  '';
in
runCommand tf-hosts-unwrapped.name { inherit (tf-hosts-unwrapped) pname version meta; } ''
  mkdir -p "$out/bin"
  cp ${script}/bin/tf-hosts "$out/bin"
  ln -s ${tf-hosts-unwrapped}/share "$out/share"
''

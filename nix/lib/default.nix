# The library of the flake. Only functions with the argument `pkgs` need nixpkgs.
#
# Users describe a fleet in a Nix file, the "caller". It is a function that returns:
#
#     {
#       nodes."prod.app1" = {
#         system = <a NixOS system>;      # other keys as in the setup file:
#         host = "app1.example.org";
#         host_key = "ssh-ed25519 AAAA…";
#         group = "prod";
#       };
#       http_backend = { … };             # other keys of the setup file
#       publishedNames = submission: [ "prod.app1" ];  # optional
#     }
#
# writeConfig writes a file for each node, which calls this function again with the same arguments.
{
  # Returns the package of the flake for a system.
  packageFor ? (system: throw "tf-hosts.lib: set the argument `package`"),
}:
let
  /*
    The commands of tf-hosts that run OpenTofu.

    Type: verbs :: [ { name, tofu, writes, needsNodes, addresses, selects, short } ]

    Example:
      (builtins.head verbs).name
      => "apply"
  */
  verbs = builtins.fromJSON (builtins.readFile ./verbs.json);
  util = import ./util.nix;
  sources = import ../../internal/nix/sources.nix;
  env = import ./env.nix;
  backend = import ./backend.nix { inherit util; };
  config = import ./config.nix { inherit util sources; };
  setup = import ./setup.nix {
    inherit
      util
      env
      backend
      config
      ;
  };
  programs = import ./programs.nix { inherit packageFor verbs setup sources; };
in
{
  inherit verbs;
  inherit (env) envConfig;
  inherit (backend) httpBackend httpEnvironment groupBackend;
  inherit (config) writeConfig publishedNames;
  inherit (setup) setupOf;
  inherit (programs) tfRun mkApps mkSetup programFor;
}

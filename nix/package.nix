# The program with its man pages and completions. State servers run it as it is; wrapper.nix adds OpenTofu.
{
  lib,
  buildGoModule,
  installShellFiles,
}:
let
  # Do not use the commit here. Otherwise every commit would rebuild the program and deploy all state
  # servers again.
  version = builtins.head (builtins.match ".*\nvar version = \"([^\"]+)\".*" (builtins.readFile ../cmd/tf-hosts/version.go));
in
buildGoModule {
  pname = "tf-hosts";
  inherit version;

  # Only the files that the build needs, so that other changes do not rebuild the program.
  src = builtins.path {
    name = "tf-hosts-source";
    path = ../.;
    filter =
      path: type:
      let
        name = baseNameOf path;
        folder = baseNameOf (dirOf path);
      in
      if type == "directory" then
        !(builtins.elem name [
          ".ci"
          ".git"
          ".github"
          "docs"
          "nix"
          "nixos-tests"
          "testdata"
        ])
        || folder == "internal" # internal/nix
      else
        builtins.match ".*[.](go|mod|sum|sh|json|tmpl)" name != null
        || folder == "closure" # internal/testbed/fleettest embeds it
        || builtins.elem name [ "sets.nix" "sources.nix" "install.nix" "traits.nix" "planned.nix" ]; # internal/nix and runner/install embed them
  };

  # `make update` writes it.
  vendorHash = lib.fileContents ./vendor-hash;

  subPackages = [ "cmd/tf-hosts" ];
  env.CGO_ENABLED = "0"; # a static binary, which also runs on the nodes
  ldflags = [
    "-s"
    "-w"
  ];

  # CI runs the tests, because they need OpenTofu, Nix and hosts.
  doCheck = false;

  nativeBuildInputs = [ installShellFiles ];
  postInstall = ''
    installManPage ${../docs/man}/*.1
    for shell in bash fish zsh; do
      "$out/bin/tf-hosts" completion "$shell" >"tf-hosts.$shell"
    done
    installShellCompletion --cmd tf-hosts --bash tf-hosts.bash --fish tf-hosts.fish --zsh tf-hosts.zsh
  '';

  meta = {
    description = "Deploy NixOS systems and configure Linux hosts with OpenTofu";
    license = lib.licenses.asl20;
    mainProgram = "tf-hosts";
    platforms = lib.platforms.linux ++ lib.platforms.darwin;
  };
}

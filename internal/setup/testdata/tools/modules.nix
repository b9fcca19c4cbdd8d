# Like colmena's modules, this makes the system differ from one that was evaluated without them.
hermetic: node: {
  system.build.toplevel = node.toplevel or (derivation {
    name = "nixos-system-${node.name}-${if hermetic then "pure" else "impure"}";
    system = "x86_64-linux";
    builder = "/bin/sh";
  });
}

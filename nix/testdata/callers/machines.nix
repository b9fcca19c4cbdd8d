# A fleet whose system is named after a value of its machine.
{
  machines ? { },
}:
{
  machines = "machines.json";
  nodes.web.system.config.system.build.toplevel = derivation {
    name = machines.web.values.name;
    builder = "/bin/sh";
    system = "x86_64-linux";
  };
}

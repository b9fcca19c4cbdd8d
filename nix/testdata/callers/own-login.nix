_: {
  nodes.app = {
    nixos_conf = "./app.nix";
    host = "192.0.2.1";
    username = null;
  };
}

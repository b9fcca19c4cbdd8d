{ stage }:
stage {
  name = "local-machine";
  hosts = {
    app1.APP1_1 = "app1";
    app1.APP1_2 = "app2";
  };
}

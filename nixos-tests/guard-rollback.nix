{ stage }:
stage {
  name = "guard-rollback";
  hosts = {
    app1.APP1_1 = "app1";
    app1.APP1_2 = "app2";
    app1.APP1_CUT = "cut";
    app1.APP1_IMMUTABLE = "immutable";
  };
}

{ stage }:
stage {
  name = "keys-rollback";
  hosts = {
    app1.APP1_SECRET_1 = "secret1";
    app1.APP1_SECRET_2 = "secret2";
  };
}

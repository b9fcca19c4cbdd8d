{ stage }:
stage {
  name = "keys-after-reboot";
  boots = true;
  hosts = {
    app1.APP1_SECRET_1 = "secret1";
  };
}

{ stage }:
stage {
  name = "boot-guard";
  boots = true;
  hosts = {
    app1.APP1_1 = "app1";
    app1.APP1_AUDIT = "audit";
    app1.APP1_OFFLINE = "offline";
  };
}

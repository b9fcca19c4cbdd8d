{ stage }:
stage {
  name = "failed-activation";
  hosts = {
    app1.APP1_FAILING = "failing";
    app1.APP1_UNDECRYPTABLE = "undecryptable";
  };
}

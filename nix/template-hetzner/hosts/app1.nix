# The app. Replace this service with yours.
{
  systemd.services.hello = {
    description = "The app";
    wantedBy = [ "multi-user.target" ];
    script = ''
      test -s "$CREDENTIALS_DIRECTORY/token"
      exec sleep infinity
    '';
    serviceConfig = {
      DynamicUser = true;
      LoadCredential = "token:/var/lib/keys/token"; # a key in tf-hosts.json
    };
  };
}

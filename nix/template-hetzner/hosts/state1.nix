# The state server. It listens on loopback, and tf-hosts reaches it through SSH.
{
  services.tf-hosts-backend = {
    enable = true;
    usersFile = "/var/lib/keys/tf-hosts-users.json"; # a key in tf-hosts.json
  };
}

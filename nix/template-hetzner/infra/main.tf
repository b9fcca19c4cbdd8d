terraform {
  required_providers {
    # It reads the token from HCLOUD_TOKEN.
    hcloud = { source = "hetznercloud/hcloud", version = "~> 1.68" }
    tls    = { source = "hashicorp/tls", version = "~> 4.0" }
  }
}

locals {
  # The type of each server, by the name of its node in tf-hosts.json.
  servers = {
    state1 = "cx23"
    app1   = "cx23"
  }
}

resource "hcloud_ssh_key" "deployer" {
  name       = "tf-hosts"
  public_key = trimspace(file("../deployer.pub"))
}

# With these host keys, even the first login is checked. They are in the state and in Hetzner's
# metadata, so do not encrypt secrets for them.
resource "tls_private_key" "host" {
  for_each  = local.servers
  algorithm = "ED25519"
}

resource "hcloud_server" "node" {
  for_each    = local.servers
  name        = each.key
  server_type = each.value
  location    = "nbg1"
  image       = "debian-12" # runs only until NixOS is installed
  ssh_keys    = [hcloud_ssh_key.deployer.id]
  user_data = "#cloud-config\n${yamlencode({
    ssh_keys = {
      ed25519_private = tls_private_key.host[each.key].private_key_openssh
      ed25519_public  = tls_private_key.host[each.key].public_key_openssh
    }
  })}"

  # These matter only for the first boot, but a change would replace the server.
  lifecycle {
    ignore_changes = [image, ssh_keys]
  }
}

# Apply copies this output to machines.json.
output "machines" {
  value = {
    for name, server in hcloud_server.node : name => {
      id       = server.id
      host     = server.ipv4_address
      host_key = tls_private_key.host[name].public_key_openssh
      values   = { ipv6 = server.ipv6_address }
    }
  }
}

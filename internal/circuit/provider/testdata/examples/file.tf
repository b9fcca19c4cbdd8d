resource "conn3x_file" "motd" {
  path    = "/etc/motd"
  content = "Managed by tf-hosts\n"
  owner   = "root"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

variable "token" {
  type      = string
  ephemeral = true
}

# A secret, which is neither in the state nor in the plan.
resource "conn3x_file" "token" {
  path       = "/etc/app/token"
  content_wo = var.token
  on_remove  = "delete"

  ssh {
    host = "203.0.113.10"
    user = "deploy"
  }
}

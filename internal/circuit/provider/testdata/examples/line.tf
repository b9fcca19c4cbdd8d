resource "conn3x_line" "root_login" {
  path     = "/etc/ssh/sshd_config"
  regexp   = "^#?PermitRootLogin "
  line     = "PermitRootLogin no"
  validate = "sshd -t -f %s"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

resource "conn3x_ufw_rule" "web" {
  action  = "allow"
  port    = "80,443/tcp"
  comment = "the web server"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

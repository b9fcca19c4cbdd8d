resource "conn3x_selinux_port" "web" {
  port   = "8081"
  setype = "http_port_t"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

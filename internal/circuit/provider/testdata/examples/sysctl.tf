resource "conn3x_sysctl" "forward" {
  name  = "net.ipv4.ip_forward"
  value = "1"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

resource "conn3x_service" "nginx" {
  name    = "nginx"
  state   = "started"
  enabled = true

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

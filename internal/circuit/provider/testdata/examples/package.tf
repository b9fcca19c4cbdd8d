resource "conn3x_package" "nginx" {
  name = "nginx"
  hold = true

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

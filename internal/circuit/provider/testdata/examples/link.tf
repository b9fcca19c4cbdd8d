resource "conn3x_link" "current" {
  path   = "/srv/app/current"
  target = "releases/42"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

resource "conn3x_timezone" "utc" {
  name = "UTC"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

resource "conn3x_group" "developers" {
  name = "developers"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

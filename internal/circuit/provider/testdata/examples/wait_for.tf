resource "conn3x_wait_for" "app" {
  port    = 8080
  timeout = "2m"

  ssh {
    host = "203.0.113.10"
    user = "deploy"
  }
}

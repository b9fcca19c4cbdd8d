resource "conn3x_hostname" "web1" {
  name = "web1.example.org"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

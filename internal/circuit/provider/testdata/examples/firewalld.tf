resource "conn3x_firewalld" "web" {
  service = "https"
  zone    = "public"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

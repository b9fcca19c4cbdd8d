resource "conn3x_authorized_key" "ada" {
  user = "ada"
  key  = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPTO4bMvCmHxIWUeAqpRtBKzCbbSpbCmmZhqK4BO7nP1 ada"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

resource "conn3x_user" "ada" {
  name   = "ada"
  groups = ["sudo"]
  append = true
  shell  = "/bin/bash"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

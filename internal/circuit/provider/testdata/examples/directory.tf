resource "conn3x_directory" "data" {
  path  = "/var/lib/app/data"
  owner = "app"
  mode  = "0750"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

resource "conn3x_git" "app" {
  repo     = "git@git.example.org:team/app.git"
  dest     = "/srv/app"
  ref      = "main"
  key_file = "/root/.ssh/app"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

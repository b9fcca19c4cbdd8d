resource "conn3x_timer" "backup" {
  name        = "backup"
  on_calendar = "*-*-* 03:00"
  command     = "/usr/local/bin/backup --all"
  persistent  = true

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

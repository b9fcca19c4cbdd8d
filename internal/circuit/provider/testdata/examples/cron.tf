resource "conn3x_cron" "backup" {
  name     = "backup"
  schedule = "30 2 * * *"
  command  = "/usr/local/bin/backup >/var/log/backup-$(date +%F).log"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

# Unpacks what conn3x_download.app has downloaded.
resource "conn3x_archive" "app" {
  src     = conn3x_download.app.dest
  dest    = "/opt"
  creates = "/opt/app-1.2/bin/app"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

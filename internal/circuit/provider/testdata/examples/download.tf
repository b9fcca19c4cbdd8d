resource "conn3x_download" "app" {
  url    = "https://example.org/app-1.2.tar.gz"
  sha256 = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08"
  dest   = "/opt/downloads/app-1.2.tar.gz"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

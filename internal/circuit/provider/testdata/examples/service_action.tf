# If an apply changes the file, it also reloads nginx.
resource "conn3x_service_action" "reload" {
  name     = "nginx"
  action   = "reload"
  triggers = [conn3x_file.nginx.revision]

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

resource "conn3x_file" "nginx" {
  path     = "/etc/nginx/conf.d/site.conf"
  source   = "${path.module}/site.conf"
  validate = "nginx -t -c %s"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

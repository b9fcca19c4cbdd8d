data "conn3x_host" "web" {
  ssh {
    host = "203.0.113.10"
    user = "deploy"
  }
}

output "system" {
  value = "${data.conn3x_host.web.os_id} ${data.conn3x_host.web.os_version}"
}

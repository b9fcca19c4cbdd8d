data "conn3x_file" "machine" {
  path = "/etc/machine-id"
  ssh {
    host = "203.0.113.10"
    user = "deploy"
  }
}

output "machine" {
  value     = trimspace(data.conn3x_file.machine.content)
  sensitive = true
}

data "conn3x_command" "kernel" {
  command = "uname -r"
  ssh {
    host = "203.0.113.10"
    user = "deploy"
  }
}

output "kernel" {
  value     = trimspace(data.conn3x_command.kernel.stdout)
  sensitive = true
}

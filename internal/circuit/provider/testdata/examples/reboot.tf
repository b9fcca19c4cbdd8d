# Reboots the host on the first apply, and again when the line changes.
resource "conn3x_reboot" "kernel" {
  triggers = { arguments = conn3x_line.arguments.revision }
  timeout  = "10m"

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

resource "conn3x_line" "arguments" {
  path   = "/etc/default/grub"
  regexp = "^GRUB_CMDLINE_LINUX="
  line   = "GRUB_CMDLINE_LINUX=\"mitigations=auto\""

  ssh {
    host   = "203.0.113.10"
    user   = "deploy"
    become = true
  }
}

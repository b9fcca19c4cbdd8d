circuit "web" {
  hosts = { web1 = "203.0.113.10" }

  step "early" {
    only_if = data.conn3x_command.web__up[each.key].exit_code == 0
    command {
      command = "x"
    }
  }
  step "text" {
    only_if = "yes"
    command {
      command = "x"
    }
  }
  step "item" {
    only_if = item.value
    command {
      command = "x"
    }
  }
  step "short" {
    only_if = probe.up.exit_code == 0
    command {
      command = "x"
    }
  }
  probe "up" {
    command = "up ${item.key}"
  }
  probe "up" {
    command = "up"
  }
  probe "empty" {
  }
  probe "a__b" {
    comand = "x"
  }
}

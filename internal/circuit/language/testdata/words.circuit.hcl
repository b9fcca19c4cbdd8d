circuit "words" {
  hosts = { web1 = "192.0.2.1", web2 = address }
  ssh {
    user = root
  }
  step "one" {
    only_if = enabled["x"]
    file {
      path    = "/${inventory_hostname}"
      content = join(",", [for name in [ansible_host, nme] : name], keys(host), [conn3x_file.x])
    }
  }
  step "two" {
    for_each = packages
    command {
      command = "echo ${item}"
    }
  }
}
variable "greeting" {}
locals { port = 80 }
circuit "ansible" {
  hosts = { web1 = "192.0.2.1", web2 = "192.0.2.2" }
  step "compared" {
    only_if = host == "web1" || contains(["web1"], host)
    become  = true
    whenn   = true
    file {
      path    = "/${host}/${port}"
      content = greeting
    }
  }
  step "looped" {
    with_items = ["a"]
    for_each   = ["a"]
    notify     = "restart nginx"
    file {
      path    = "/${item.key}"
      src     = "a"
      mode    = item
      content = "${item}"
    }
  }
  step "allowed" {
    for_each = ["a"]
    command {
      command  = jsonencode(item)
      triggers = [for item in ["a"] : "${item}"]
    }
  }
  handler "restart nginx" {
    service {
      name   = "nginx"
      action = "restart"
    }
  }
}
circuit "blocks" {
  hosts {
    web1 = "192.0.2.1"
  }
  ssh = { user = "deploy" }
  step "no_block" {
    command = "ls"
  }
  step "no_text" {
    only_if = yes
    file {
      path = off
    }
  }
}
circuit "shell" {
  hosts = { web1 = "192.0.2.1" }
  step "variable" {
    command {
      command = "ls ${HOME}"
    }
  }
}
circuit "host" {
  hosts = { web1 = { address = "192.0.2.1", rack = 3 } }
  step "settings" {
    file {
      path    = "/etc/motd"
      content = "${host.key} ${host.name} ${host.adress} ${host.rack} ${each.value.rack}"
    }
  }
}

circuit "web" {
  hosts = { web1 = "192.0.2.1", web2 = "192.0.2.2" }

  step "both" {
    when     = "yes"
    run_once = true
    on       = "web3"
    command {
      command = "true"
    }
  }

  step "expression" {
    run_once = var.once
    on       = each.key
    when     = item.key == "a"
    command {
      command = "true"
    }
  }

  step "list" {
    run_once = true
    on       = ["web1"]
    command {
      command = "true"
    }
  }

  # These steps can exclude each other.
  step "first" {
    for_each = ["a", "b"]
    when     = item.key == each.value
    notify   = [handler.restart]
    file {
      path = "/a"
    }
  }

  step "second" {
    when = each.key == "web2"
    file {
      path = "/a"
    }
  }

  handler "restart" {
    when = item.value
    service {
      name   = "app"
      action = "restart"
    }
  }
}

top = 1

circuit "a__b" {
  hosts = {
    "web/1" = "192.0.2.1"
    web2    = { adress = "192.0.2.2", port = 22, become = true }
    web3    = 3
    web3    = ""
  }
  ssh {
    usr  = "x"
    host = "y"
    user = item.key
  }
  ssh {}
  steps "x" {}

  step "one" {
    fille {
      path = "/x"
    }
  }
  step "one" {
    file {
      pth = "/x"
    }
  }
  step "two" {
    notify     = ["reloud", handler.gone, "reloud"]
    depends_on = [step.four, step.on, "three", other]
    path       = "/y"
    file {
      path    = "/same"
      content = "${item.key} and ${host.key}"
      mode    = "rw"
    }
    command {}
  }
  step "three" {
    for_each = ["a", "b"]
    file {
      path = "/same"
    }
  }
  step "four" {
    command {
      triggers = { a = conn3x_file.a__b__five[each.key].revision }
    }
  }
  step "five" {
    file {
      path = local.p
    }
  }
  step "six" {
    line {
      path = "/same"
    }
  }
  step "numbers" {
    for_each = ["a", 1]
    command {}
  }
  step "seven" {
    file {
      path = local.p # the same
    }
  }
  step "empty" {}
  handler "reload" {
    service {
      name = "nginx"
    }
  }
  handler "reload" {
    restart {}
  }
}

circuit "none" {
}

moved {
  from = circuit.a
  to   = circuit.b.step.c
}

moved {
  from = circuit.a.stp.x
  to   = circuit.b.step.c
}

moved {
  to = circuit.a.host["x"]
}

moved {
  from = circuit.a.host["x"]
  to   = circuit.b.host["y"]
}

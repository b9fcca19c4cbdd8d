circuit "strategy" {
  hosts = { a = "192.0.2.1" }
  ssh {
    user = "root"
  }
  strategy = "free"
}

circuit "variable" {
  hosts = { a = "192.0.2.1" }
  ssh {
    user = "root"
  }
  batch_size = var.size
}

circuit "lockstep" {
  hosts = { a = "192.0.2.1" }
  ssh {
    user = "root"
  }
  batch_size = 2
}

circuit "amounts" {
  hosts = { a = "192.0.2.1" }
  ssh {
    user = "root"
  }
  strategy     = "per_host"
  batch_size   = "0%"
  max_failures = -1
}

circuit "limit" {
  hosts = { a = "192.0.2.1" }
  ssh {
    user = "root"
  }
  max_failures = 1
}

circuit "once" {
  hosts = { a = "192.0.2.1" }
  ssh {
    user = "root"
  }
  strategy   = "per_host"
  batch_size = 1
  step "migrate" {
    run_once = true
    command {
      command = "true"
    }
  }
}

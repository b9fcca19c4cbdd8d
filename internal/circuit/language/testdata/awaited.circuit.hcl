circuit "app" {
  hosts = { a = "192.0.2.1" }
  ssh {
    user = "root"
  }
  step "s" {
    depends_on = [circuit.db, circuit.bd]
    command {
      command = "true"
    }
  }
}
circuit "db" {
  hosts = { a = "192.0.2.1" }
  ssh {
    user = "root"
  }
  step "s" {
    depends_on = [circuit.app, circuit.app.handler.h]
    command {
      command = "true"
    }
  }
}

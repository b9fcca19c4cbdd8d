circuit "a" {
	hosts = { "wéb" = 1 }
	step "self" {
		command {
			triggers = { a = conn3x_command.a__self["x"].revision }
		}
	}
}
circuit "a_" {
  hosts = {}
  step "x" {
    command {}
  }
}
circuit "a_" {}
circuit "a" {}
circuit "b" {
  hosts = {}
  step "y" {
    command {}
  }
}

package main

import "testing"

// The file does not exist before the first apply.
func TestSlowStepsGetWhatTheGraphHasWritten(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1")
	r.circuit("main.circuit.hcl", `variable "text" {}
resource "terraform_data" "writer" {
  triggers_replace = var.text
  provisioner "local-exec" { command = "printf ${var.text} >written" }
}
circuit "main" {
  hosts = { web = "{web1}" }
  ssh {
    user             = "root"
    private_key_file = "{key}"
  }
  step "source" {
    file {
      path   = "/srv/written-1"
      source = "written"
    }
  }
  step "function" {
    file {
      path    = "/srv/written-2"
      content = file("written")
    }
  }
  step "template" {
    template {
      destination = "/srv/written-3"
      source      = "written"
    }
  }
}`)
	for _, text := range []string{"a", "b"} {
		res := r.want(0, "apply", "-auto-approve", "-var=text="+text)
		if got := r.on("web1", "cat /srv/written-*"); got != text+text+text {
			t.Errorf("the files have %q, want %q in each\n%s", got, text, res.stderr)
		}
	}
}

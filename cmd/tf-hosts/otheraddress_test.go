package main

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/statekey"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// createdOnce has a resource that adds a line to ~/ran when it is created.
const createdOnce = `-- main.tf --
variable "stage" { default = "prod" }
resource "terraform_data" "once" {
  provisioner "local-exec" { command = "echo ${var.stage} >>$HOME/ran" }
}
-- tf-hosts.json --
{"version": 1, "circuits": ["."]}
`

var encrypted = `-- encryption.tf --
terraform {
  encryption {
    ` + statekey.Provider("key", "correct-horse-battery-staple") + `
    method "aes_gcm" "aes" { keys = key_provider.external.key }
    state { method = method.aes_gcm.aes }
  }
}
`

func (p *project) wantCreated(want string) {
	p.t.Helper()
	if got := strings.Join(strings.Fields(p.sh("cat ~/ran")), " "); got != want {
		p.t.Errorf("created %q, want %q", got, want)
	}
}

func TestSlowMistypedAddressCreatesNoResourceAgain(t *testing.T) {
	t.Parallel()
	p := newProject(t, createdOnce)
	p.want(0, "apply")
	usual := p.address
	p.address += "t"
	p.names(tfhosts.ExitLostState, "TF_HTTP_ADDRESS="+usual+" ", "apply")
	p.wantCreated("prod")
}

func TestSlowOwnResourcesAtAnotherAddress(t *testing.T) {
	t.Parallel()
	for name, files := range map[string]string{"plain": createdOnce, "encrypted": createdOnce + encrypted} {
		t.Run(name+" on a server", func(t *testing.T) {
			p := newProject(t, files)
			p.want(0, "apply")
			p.want(0, "plan", "-replace=terraform_data.once", "-out=usual")
			p.writeFile("pulled", p.want(0, "state", "pull").stdout)
			p.address += "t"
			p.want(tfhosts.ExitLostState, "plan", "-detailed-exitcode")
			p.want(0, "plan", "-out=mistyped")
			p.want(tfhosts.ExitLostState, "apply", "mistyped")
			p.want(tfhosts.ExitLostState, "apply", "usual")
			p.more["http_backend"] = nil
			p.want(tfhosts.ExitLostState, "apply", "-var=stage=edited")
			p.wantCreated("prod")

			delete(p.more, "http_backend")
			p.want(0, "state", "push", "pulled")
			p.want(0, "destroy", "-auto-approve")
			p.want(0, "apply")
			p.address += "-second"
			p.environ = append(p.environ, "BOOTSTRAP_ALLOW_LOST_STATE=1")
			p.want(0, "apply", "-var=stage=second")
			p.add("-- more.tf --\nresource \"terraform_data\" \"more\" {}")
			p.want(0, "apply", "-var=stage=second")
			p.address, p.environ = strings.TrimSuffix(p.address, "-second"), p.environ[:len(p.environ)-1]
			p.want(0, "apply", "-target=terraform_data.more")
			p.wantCreated("prod prod second")
		})
		t.Run(name+" on this machine", func(t *testing.T) {
			p := newProject(t, files)
			in := func(dir string, code int, args ...string) {
				t.Helper()
				p.want(code, append([]string{"--setup", p.repo + "/" + dir + "/tf-hosts.json"}, args...)...)
			}
			p.sh("cp -r . ../old; cp -r . ../copy")
			in("old", 0, "apply")
			in("copy", tfhosts.ExitLostState, "apply")
			in("copy", 0, "apply", "-var=stage=staging")
			p.sh("mv ../old ../new; echo '# edited' >>../new/main.tf")
			in("new", tfhosts.ExitLostState, "apply")
			in("new", 0, "state", "migrate")
			in("new", 0, "plan", "-detailed-exitcode")
			p.sh("mv ../new ../newer")
			in("newer", tfhosts.ExitLostState, "plan")
			in("newer", 0, "state", "migrate")
			in("newer", 0, "destroy", "-auto-approve")
			p.sh("mv ../newer ../newest")
			in("newest", 0, "apply")
			p.sh("mv ../newest ../prod; mv ../copy ../staging")
			p.names(tfhosts.ExitLostState, "/copy/", "plan", "--setup", p.repo+"/staging/tf-hosts.json", "-var=stage=staging")
			p.wantCreated("prod staging prod")
		})
	}
}

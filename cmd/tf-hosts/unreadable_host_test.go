package main

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/statekey"
)

// No command calls a step fine that cannot be read, also if only OpenTofu can read the state.
func TestSlowUnreadableStepInAnEncryptedState(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1")
	r.circuit("web.circuit.hcl", strings.Replace(webCircuit, "    web2 = \"{web2}\"\n", "", 1)+`
terraform {
  encryption {
    `+statekey.Provider("k", "a passphrase for this test")+`
    method "aes_gcm" "m" {
      keys = key_provider.external.k
    }
    state {
      method = method.aes_gcm.m
    }
  }
}
`)
	r.want(0, "apply")
	r.want(0, "drift")
	r.on("web1", "rm -r /etc/nginx; touch /etc/nginx")
	r.want(2, "plan", "--", "-detailed-exitcode")
	r.want(6, "drift")
	r.want(6, "status")
	r.want(1, "apply")
}

// A host whose sudo refuses the login is skipped like one whose sshd does.
func TestSlowSkipsAHostThatRefusesBecome(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1")
	r.stepsOnWeb1(`a | file | path = "/srv/a" | content = "a"`)
	r.want(0, "apply")
	r.on("web1", "rm /srv/a; echo 'deploy ALL=!ALL' >>/etc/sudoers")
	r.want(6, "apply", "--skip-unreachable")
}

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// The commands that have no run of their own find the changed step, with the key from a variable.
func TestSlowStatusDecryptsTheSteps(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1")
	r.stepsOnWeb1(`a | file | path = "/srv/a" | content = "a"`)
	r.circuit("encryption.tf", `
variable "passphrase" { default = "not the right passphrase" }
terraform {
  encryption {
    key_provider "pbkdf2" "k" {
      passphrase    = var.passphrase
      iterations    = 200000
      hash_function = "sha256"
    }
    method "aes_gcm" "m" { keys = key_provider.pbkdf2.k }
    state { method = method.aes_gcm.m }
  }
}`)
	r.writeFile("secret.tfvars", `passphrase = "a passphrase for this test"`)
	const key = "-var-file=secret.tfvars"
	r.want(0, "apply", key)
	r.want(0, "status", key)
	r.on("web1", "echo b >/srv/a")
	for _, verb := range []string{"status", "drift"} {
		if res := r.want(tfhosts.ExitChanges, verb, key); !strings.Contains(res.stdout, "/srv/a") {
			t.Errorf("%s does not name the file:\n%s", verb, res.stdout)
		}
		r.want(tfhosts.ExitFailed, verb)
	}
	r.want(0, "doctor", key)
	r.want(tfhosts.ExitFailed, "doctor")
}

// This test follows docs/how-to/encrypt-state.md, and looks at the stored state after each block of commands.
func TestSlowEncryptStatePage(t *testing.T) {
	t.Parallel()
	p := newProject(t, "-- main.tf --\nresource \"terraform_data\" \"x\" {}\n")
	p.want(0, "apply")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(self, filepath.Join(p.dir, "tf-hosts")); err != nil {
		t.Fatal(err)
	}
	exports := fmt.Sprintf("export PATH=%q:$PATH TF_HOSTS_SETUP=%q\n", p.dir, filepath.Join(p.dir, "tf-hosts.json"))
	keyProvider := regexp.MustCompile(`key_provider "pbkdf2" .*\{`) // with its defaults, each key takes half a second
	var keys []string
	page := readFile(t, filepath.Join(repository, "docs", "how-to", "encrypt-state.md"))
	for _, block := range regexp.MustCompile("(?s)```(sh|hcl title=\"encryption.tf\")\n(.*?)```").FindAllStringSubmatch(page, -1) {
		if block[1] != "sh" {
			p.add("-- encryption.tf --\n" + keyProvider.ReplaceAllString(block[2], "$0\niterations = 200000\nhash_function = \"sha256\""))
			continue
		}
		p.sh(exports + block[2])
		exports += regexp.MustCompile(`export .*\n`).FindString(block[2])
		keys = append(keys, p.backendState().Get("meta.@keys.0").Str)
	}
	p.sh("rm encryption.tf")
	p.want(0, "plan", "-detailed-exitcode")
	if want := []string{"key_provider.pbkdf2.first", "key_provider.pbkdf2.first", "key_provider.pbkdf2.second", ""}; !slices.Equal(keys, want) {
		t.Errorf("the state had the keys %q, want %q", keys, want)
	}
}

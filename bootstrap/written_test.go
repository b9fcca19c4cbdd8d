package bootstrap

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A resource writes the file from which a system is made. Another one changes in every plan, and a third follows the node.
func TestNodesGetWhatTheGraphHasWritten(t *testing.T) {
	t.Parallel()
	e := newEvaluator(newRig(t, 1))
	e.inProject("main.tf", `variable "v" {}
resource "terraform_data" "vars" {
  triggers_replace = var.v
  provisioner "local-exec" { command = "printf ${var.v} >../version" }
}
resource "terraform_data" "always" {
  triggers_replace = timestamp()
  provisioner "local-exec" { command = "printf a >>../log" }
}
resource "terraform_data" "after" {
  input = terraform_data.nixos["prod.app0"].id
}
output "both" { value = [terraform_data.always.id, terraform_data.nixos["prod.app0"].triggers_replace[2]] }`)
	e.more = func(hosts *modelHosts) {
		hosts.identities = func(set nodes.Set, found func(node, identity string)) (map[string]string, map[string]error) {
			version, err := os.ReadFile(filepath.Join(e.dir, "version"))
			if err != nil {
				return nil, map[string]error{"prod.app0": err}
			}
			e.versions["prod.app0"] = string(version)
			return e.identities(set, found)
		}
	}
	for _, version := range []string{"1", "2"} { // at first, the file is missing
		out := e.want(0, "apply", "-auto-approve", "-var=v="+version)
		if got := e.onBackend().Get("outputs.both.value.1").Str; len(out.deployed) != 1 || !strings.HasSuffix(got, version+".drv") {
			t.Errorf("version %s: deployed %q, with the system %q", version, out.deployed, got)
		}
	}
	if log, _ := os.ReadFile(filepath.Join(e.dir, "log")); string(log) != "aa" {
		t.Errorf("two applies have run the provisioner %d times", len(log))
	}
	if !e.want(0, "plan", "-out=saved", "-var=v=3").says("may follow") {
		t.Error("the plan does not say that more may follow")
	}
	if out := e.want(tfhosts.ExitFailed, "apply", "saved"); len(out.deployed) > 0 || !strings.Contains(hintOf(out.err), "new plan") {
		t.Errorf("the saved plan has deployed %q: %v", out.deployed, out.err)
	}
}

func TestSlowVerbsEvaluateOnlyWhatTheyCanDeploy(t *testing.T) {
	t.Parallel()
	e := newEvaluator(newRig(t, 2))
	const own = `output "all" { value = var.nodes }` + "\n" + `resource "terraform_data" "firewall" { input = 1 }`
	e.inProject("main.tf", own)
	e.expect("prod.app0 prod.app1", "apply") // once, because nothing has written a file
	e.versions["prod.app1"] = ""
	e.inProject("main.tf", strings.Replace(own, "1", "2", 1)+"\n"+`resource "terraform_data" "found" {}`)
	e.expect("", "apply", "-target=terraform_data.firewall")
	e.expect("", "import", "terraform_data.found", "id")
	e.expect("prod.app0", "apply", "-exclude=prod.app1")
	e.expect("", "refresh")
	e.expect("", "destroy", "-auto-approve")
}

func TestMissingPaths(t *testing.T) {
	for _, message := range []string{
		"getting status of '/nix/store/0-source/keys/deploy.pub': No such file or directory",
		"path '/nix/store/0-source/keys/deploy.pub' does not exist",
		`Path 'keys/deploy.pub' in the repository "/p" is not tracked by Git`,
	} {
		if got := missingPaths(errors.New("while evaluating 'deploy'\nerror: " + message)); len(got) != 1 || got[0] != "keys/deploy.pub" {
			t.Errorf("%s: %q", message, got)
		}
	}
}

func TestOutdatedWriter(t *testing.T) {
	dir := t.TempDir()
	state := fmt.Appendf(nil, `{"resources":[{"mode":"managed","type":"local_file","name":"k","instances":[{"attributes":{"filename":"../token","content_sha256":"%x"}}]}]}`,
		sha256.Sum256([]byte("new")))
	for content, want := range map[string]string{"new": "", "old": "local_file.k"} {
		if err := os.WriteFile(dir+"/token", []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := outdatedWriter(state, dir+"/infra", dir+"/token"); got != want {
			t.Errorf("the %s content: %q, want %q", content, got, want)
		}
	}
}

package main

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rogpeppe/go-internal/txtar"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// project is a Git repository whose directory infra is the root module of a setup without nodes.
type project struct {
	*rig
	repo, root string
}

func newProject(t *testing.T, files string) *project {
	t.Helper()
	engine := tofutest.Engine(t).Path
	r := newRig(t, nil)
	r.more = map[string]any{"nodes": nil, "circuits": []string{"repo/infra"}}
	r.environ = append(r.environ, "TF_HOSTS_TOFU="+engine, "TF_CLI_CONFIG_FILE=", "XDG_CONFIG_HOME=",
		"PLUGIN_UNIX_SOCKET_DIR=") // other tests serve the provider in this process, which sets it
	p := &project{r, filepath.Join(r.dir, "repo"), filepath.Join(r.dir, "repo", "infra")}
	p.add(files)
	p.sh("git init -q ..")
	p.commit()
	return p
}

func (p *project) expand(text string) string {
	return strings.NewReplacer("$ROOT", p.root, "$REPO", p.repo, "$HOME", p.dir).Replace(text)
}

// add writes the files of a txtar archive, whose names start in the root module.
func (p *project) add(files string) {
	p.t.Helper()
	for _, f := range txtar.Parse([]byte(p.expand(files))).Files {
		name := filepath.Join(p.root, f.Name)
		syscall.ForkLock.RLock() // a child of another test must not have a script open for writing
		err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, f.Data, 0o700))
		if syscall.ForkLock.RUnlock(); err != nil {
			p.t.Fatal(err)
		}
	}
}

// sh runs a script in the root module. There, tofu is plain OpenTofu.
func (p *project) sh(script string, args ...string) string {
	p.t.Helper()
	cmd := exec.Command("sh", append([]string{"-ec", `tofu() { "$TF_HOSTS_TOFU" "$@"; }; ` + script, "sh"}, args...)...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Env, cmd.Stderr = p.root, append(os.Environ(), p.environ...), &stderr
	out, err := cmd.Output()
	if err != nil {
		p.t.Fatalf("%s: %v\n%s%s", script, err, out, &stderr)
	}
	return string(out)
}

// commit commits everything except the data of plain tofu. Git ignores no file, so that each leftover shows.
func (p *project) commit() {
	p.sh("git add -A .. ':!.terraform' ':!*.tfstate*'; git -c user.name=a -c user.email=a@example.com commit -q --allow-empty -m files")
}

func (p *project) status() string { return p.sh("git status --porcelain") }

func (p *project) wantClean() {
	p.t.Helper()
	if status := p.status(); status != "" {
		p.t.Errorf("git status:\n%s", status)
	}
}

// names requires that a command fails, and names something.
func (p *project) names(code int, what string, args ...string) {
	p.t.Helper()
	if res := p.want(code, args...); !strings.Contains(res.stderr, what) {
		p.t.Errorf("tf-hosts %q does not name %s:\n%s", args, what, res.stderr)
	}
}

// newMirror returns a ~/.tofurc with a mirror that has hashicorp/external 1.0.0, and a version 2.0.0 that fails.
func newMirror(t *testing.T) (tofurc string) {
	t.Helper()
	dir := t.TempDir()
	file := func(version string) string {
		return filepath.Join(dir, "registry.opentofu.org/hashicorp/external", version, runtime.GOOS+"_"+runtime.GOARCH, "terraform-provider-external")
	}
	out, err := exec.Command("go", "build", "-ldflags=-s", "-o", file("1.0.0"), "../../nix/testing/external").CombinedOutput()
	if err = errors.Join(err, os.MkdirAll(filepath.Dir(file("2.0.0")), 0o700), os.WriteFile(file("2.0.0"), nil, 0o700)); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return fmt.Sprintf("provider_installation {\n  filesystem_mirror {\n    path = %q\n  }\n}\n", dir)
}

// TestSlowProjectMeansTheSameAsUnderTofu applies each project with plain tofu and moves it in. Then it applies the project
// from nothing with tf-hosts. The lines "env" and "flag" of a project are for both programs.
func TestSlowProjectMeansTheSameAsUnderTofu(t *testing.T) {
	tofutest.Engine(t)
	t.Parallel()
	files, _ := filepath.Glob("testdata/projects/*.txtar")
	if len(files) < 15 {
		t.Fatalf("only %d projects", len(files))
	}
	tofurc := newMirror(t)
	for _, file := range rotation.Due(files) {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txtar"), func(t *testing.T) {
			t.Parallel()
			text := readFile(t, file)
			p := newProject(t, text)
			p.writeFile(".tofurc", tofurc)
			var flags []string
			for line := range strings.Lines(p.expand(string(txtar.Parse([]byte(text)).Comment))) {
				switch kind, value, _ := strings.Cut(strings.TrimSpace(line), " "); kind {
				case "env":
					p.environ = append(p.environ, value)
				case "flag":
					flags = append(flags, value)
				}
			}
			ours := func(args ...string) string { return p.want(0, append(args, flags...)...).stdout }
			outputs := p.sh(`tofu init "$@" >&2; tofu apply -auto-approve "$@" >&2; tofu state pull "$@" >~/pulled; tofu output -json "$@"`, flags...)
			wantOutputs := func(got string) {
				t.Helper()
				if diff := cmp.Diff(gjson.Parse(outputs).Value(), gjson.Parse(got).Value()); diff != "" {
					t.Errorf("outputs (-tofu +tf-hosts):\n%s", diff)
				}
			}
			p.commit()
			status := p.status()

			ours("state", "push", "pulled")
			ours("plan", "-detailed-exitcode")
			wantOutputs(ours("output", "-json"))
			if got := p.status(); got != status {
				t.Errorf("git status is\n%swant\n%s", got, status)
			}
			p.sh(`tofu plan -detailed-exitcode "$@"`, flags...) // plain tofu still works

			p.sh("git clean -qffdx ..; rm -rf ~/data ~/work; git restore --source=HEAD~ ..")
			p.address += "-from-nothing"
			wantOutputs(ours("apply"))
			p.wantClean() // so it has written the same files
		})
	}
}

func TestSlowEveryVerbGetsTheEncryptionBlock(t *testing.T) {
	t.Parallel()
	p := newProject(t, readFile(t, "testdata/projects/encryption.txtar"))
	for _, command := range []string{
		"init -upgrade", "plan -out=saved", "show saved", "apply saved", "output x", "show", "show -json", "show -state", "show -config -json", "validate", "validate -json", "graph", "refresh",
		"state list", "state show terraform_data.x", "state pull", "taint terraform_data.x", "untaint terraform_data.x",
		"state mv terraform_data.x terraform_data.y", "state rm terraform_data.y", "import terraform_data.x id", "destroy -auto-approve",
	} {
		p.want(0, append(strings.Fields(command), "-var-file=repo/infra/secret.tfvars")...)
	}
	if plain := p.sh("grep -rl '\"instances\"' ~/states ~/work ~/saved || find ~/work -name plan"); plain != "" {
		t.Errorf("states without encryption, or plans:\n%s", plain)
	}
	p.wantClean()
}

const oneResource = `-- main.tf --
variable "v" { default = "default" }
resource "terraform_data" "x" { triggers_replace = var.v }
output "v" { value = var.v }
`

func TestSlowInputsAreNeverIgnored(t *testing.T) {
	t.Parallel()
	const state = `{"version": 4, "lineage": "l", "serial": 1, "resources": [{}]}`
	for _, row := range []struct {
		file, text string
		code       int
	}{
		{"v.tf", `variable "nodes" {}`, tfhosts.ExitUsage},
		{"o.tf.json", `{"output": {"nodes": {"value": 1}}}`, tfhosts.ExitUsage},
		{"r.tf", `resource "terraform_data" "nixos" {}`, tfhosts.ExitUsage},
		{"n.auto.tfvars", `nodes = {}`, tfhosts.ExitUsage},
		{"b.tf.json", `{"terraform": {"backend": {"s3": {}}}}`, tfhosts.ExitUsage},
		{".terraform/environment", "staging", tfhosts.ExitUsage},
		{"circuits_override.tf", "", tfhosts.ExitUsage},
		{"../web/prod.auto.tfvars", `v = 1`, tfhosts.ExitUsage},
		{"../web/.terraform.lock.hcl", "", tfhosts.ExitUsage},
		{"terraform.tfstate", state, tfhosts.ExitLostState},
		{".terraform/terraform.tfstate", `{"backend": {"type": "s3"}}`, tfhosts.ExitLostState},
		{"errored.tfstate", state, tfhosts.ExitSalvage},
		{"../../beside.tf", "", tfhosts.ExitOK},
	} {
		t.Run(filepath.Base(row.file), func(t *testing.T) {
			p := newProject(t, oneResource+"-- ../web/w.tf --\n-- "+row.file+" --\n"+row.text)
			p.more["circuits"] = []string{"repo/infra", "repo/web/w.tf"}
			status := p.status()
			if p.names(row.code, filepath.Base(row.file), "apply"); p.status() != status {
				t.Errorf("git status:\n%s", p.status())
			}
		})
	}
}

func TestSlowVariablesFromAPipe(t *testing.T) {
	t.Parallel()
	p := newProject(t, readFile(t, "testdata/projects/ephemeral.txtar"))
	cmd, stdout, stderr := p.command("apply", "-var-file=/dev/stdin")
	cmd.Stdin = strings.NewReader(`t = "only-once"`)
	if res := p.finish(cmd, stdout, stderr); res.code != 0 || p.sh("grep -rl only-once ~") != filepath.Join(p.root, "token")+"\n" {
		t.Errorf("exit %d, and the value is in:\n%s%s", res.code, p.sh("grep -rl only-once ~ || true"), res.stderr)
	}
}

// This setting is in no plan, but the state needs it for the day on which the block is gone.
func TestSlowApplyWithoutChangesStoresTheLifecycle(t *testing.T) {
	t.Parallel()
	p := newProject(t, oneResource)
	for _, text := range []string{`resource "terraform_data" "db" {}`, "resource \"terraform_data\" \"db\" {\n  lifecycle { destroy = false }\n}", ""} {
		p.add("-- db.tf --\n" + text)
		p.want(0, "apply") // without consent, so nothing is destroyed
	}
}

func TestProvisionerCannotWaitForTheTerminal(t *testing.T) {
	t.Parallel()
	p := newProject(t, "-- main.tf --\nresource \"terraform_data\" \"x\" {\n  provisioner \"local-exec\" { command = \"true </dev/tty\" }\n}")
	if code, shown := p.onTerminal("", "apply"); code != tfhosts.ExitFailed || !strings.Contains(shown, "/dev/tty") {
		t.Errorf("exit %d:\n%s", code, shown)
	}
}

func TestSlowConsentToDestroyOwnResources(t *testing.T) {
	t.Parallel()
	p := newProject(t, oneResource)
	want := func(value string) {
		t.Helper()
		if got := p.want(0, "output", "-raw", "v").stdout; got != value {
			t.Fatalf("the value is %q, want %q", got, value)
		}
	}
	p.want(0, "apply")
	p.names(1, "--allow destroy", "apply", "-var=v=unasked")
	p.names(1, "terraform_data.x", "destroy")
	p.onTerminal("no", "apply", "-var=v=declined")
	want("default")
	p.onTerminal("yes", "apply", "-var=v=confirmed")
	want("confirmed")
	p.want(0, "plan", "-var=v=saved", "-out=saved")
	p.want(0, "apply", "saved")
	want("saved")
	p.want(0, "apply", "-auto-approve")
	want("default")
}

// OpenTofu's GitHub action puts such a wrapper in front of it.
func (p *project) useWrapper() {
	p.add("-- ../../wrapper --\n#!/bin/sh\n'" + tofutest.Engine(p.t).Path + `' "$@"; c=$?; [ $c = 0 ] || [ $c = 2 ]`)
	p.environ = append(p.environ, "TF_HOSTS_TOFU="+filepath.Join(p.dir, "wrapper"))
}

func TestSlowWrapperThatHidesChanges(t *testing.T) {
	t.Parallel()
	p := newProject(t, "-- main.tf --\n")
	p.useWrapper()
	for _, text := range []string{
		`resource "terraform_data" "x" {}`,
		"resource \"terraform_data\" \"y\" {}\nmoved {\n  from = terraform_data.x\n  to = terraform_data.y\n}",
		"resource \"terraform_data\" \"y\" {}\noutput \"o\" { value = 1 }",
	} {
		p.add("-- main.tf --\n" + text)
		p.want(2, "plan", "-detailed-exitcode", "-json")
		p.want(2, "plan", "-detailed-exitcode")
		p.want(0, "apply")
		p.want(0, "plan", "-detailed-exitcode")
	}
	p.want(0, "drift")
	p.add("-- more.tf --\noutput \"more\" { value = 1 }")
	p.want(2, "drift")
}

// waiting has a resource that waits for the file ~/go. ~/tofu then has the PID of OpenTofu.
const waiting = `-- main.tf --
resource "terraform_data" "first" {}
resource "terraform_data" "x" {
  depends_on = [terraform_data.first]
  provisioner "local-exec" {
    command = "echo $PPID >>~/tofu; until [ -e ~/go ] || [ ! -e ~/tofu ]; do sleep 0.05; done"
  }
}
`

// startApply returns when the resource of waiting runs.
func (p *project) startApply() (cmd *exec.Cmd, stderr *bytes.Buffer, tofu int) {
	p.t.Helper()
	cmd, _, stderr = p.command("apply")
	if err := cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { // after a failure
		_ = cmd.Process.Signal(syscall.SIGINT)
		_ = cmd.Wait()
	})
	eventually(p.t, 2*time.Minute, "the provisioner", func() bool {
		text, _ := os.ReadFile(filepath.Join(p.dir, "tofu"))
		tofu, _ = strconv.Atoi(strings.TrimSpace(string(text)))
		return tofu != 0
	})
	return cmd, stderr, tofu
}

func TestSlowPlanBesideAnApply(t *testing.T) {
	t.Parallel()
	p := newProject(t, waiting)
	apply, stderr, _ := p.startApply()
	p.wantClean()
	p.add("-- new.circuit.hcl --\nresource \"terraform_data\" \"new\" {}")
	if res := p.want(0, "plan"); !strings.Contains(res.stdout, "terraform_data.new") {
		t.Errorf("the plan lacks the new file:\n%s", res.stdout)
	}
	p.sh("rm new.circuit.hcl; touch ~/go")
	if err := apply.Wait(); err != nil {
		t.Fatalf("%v\n%s", err, stderr)
	}
	p.want(0, "plan", "-detailed-exitcode")
	p.wantClean()
}

func TestSlowProjectAfterSIGKILL(t *testing.T) {
	t.Parallel()
	p := newProject(t, waiting)
	apply, _, _ := p.startApply()
	if err := apply.Process.Kill(); err != nil || apply.Wait() == nil {
		t.Fatal("the apply was not killed: ", err)
	}
	p.wantClean()
	p.sh("touch ~/go")
	p.want(0, "apply")
	if runs := p.sh("wc -l <~/tofu"); strings.TrimSpace(runs) != "1" {
		t.Errorf("the provisioner ran %s times, so OpenTofu did not finish", runs)
	}
	p.wantClean()
}

// "systemctl stop" signals every process. After a second interrupt, OpenTofu would exit without storing the state.
func TestSlowOneInterruptInTotal(t *testing.T) {
	t.Parallel()
	for _, to := range []string{"all processes", "tf-hosts", "tf-hosts with a wrapper"} {
		t.Run(to, func(t *testing.T) {
			p := newProject(t, waiting)
			if to == "tf-hosts with a wrapper" {
				p.useWrapper()
			}
			// Keep OpenTofu busy for longer than tf-hosts waits before it sends a signal.
			server, slow := p.server.Config.Handler, atomic.Bool{}
			p.server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodPost && slow.Swap(false) {
					<-time.After(2 * time.Second)
				}
				server.ServeHTTP(w, r)
			})
			apply, stderr, tofu := p.startApply()
			p.sh("ln ~/work/*/runs/*/apply.std* ~") // the run removes them
			if to == "all processes" {
				slow.Store(true)
				_ = syscall.Kill(tofu, syscall.SIGTERM)
			}
			if err := apply.Process.Signal(syscall.SIGTERM); err != nil {
				t.Fatal(err)
			}
			if _ = apply.Wait(); apply.ProcessState.ExitCode() != tfhosts.ExitInterrupted {
				t.Errorf("%v\n%s", apply.ProcessState, stderr)
			}
			if log := p.sh("cat ~/apply.std*"); !strings.Contains(log, "Interrupt received") || strings.Contains(log, "Two interrupts") {
				t.Errorf("OpenTofu did not get exactly one interrupt:\n%s", log)
			}
			p.want(0, "state", "show", "terraform_data.first")
		})
	}
}

// Each version of the project has another path in the Nix store.
func TestSlowReadOnlyProject(t *testing.T) {
	t.Parallel()
	p := newProject(t, `-- main.tf --
variable "v" {}
module "m" { source = "../shared" }
resource "terraform_data" "x" {
  triggers_replace = [abspath(path.module), var.v, module.m.path, file("../shared/main.tf")]
  provisioner "local-exec" { command = "./s.sh" }
}
-- gone.tf --
output "gone" { value = 1 }
-- v.auto.tfvars --
v = 1
-- s.sh --
#!/bin/sh
echo written >>written
-- ../shared/main.tf --
output "path" { value = path.module }
-- ../../web/w.circuit.hcl --
resource "terraform_data" "further" { triggers_replace = [path.module, file("f")] }
-- ../../web/f --
`)
	if _, err := exec.LookPath("nix-store"); err != nil {
		t.Skip("needs Nix")
	}
	apply := func() string {
		paths := strings.Fields(p.sh("nix-store --add ~/repo ~/web"))
		p.more["root_module"], p.more["circuits"] = paths[0]+"/infra", paths[1:]
		defer p.sh(`nix-store --verify-path "$@"`, paths...)
		return p.want(0, "apply").stdout // without consent, so nothing is replaced
	}
	apply()
	p.sh(`rm gone.tf; touch ~/web/new; echo 'output "written" { value = file("written") }' >new.tf`)
	if outputs := gjson.Parse(apply()); outputs.Get("gone").Exists() || outputs.Get("written.value").Str != "written\n" {
		t.Errorf("the outputs are %s", outputs)
	}
}

// OpenTofu cannot read a circuit, in whichever file it is.
func TestSlowCircuitsInAndBesideTheRootModule(t *testing.T) {
	t.Parallel()
	const circuit = "circuit \"%[1]s\" {\n  hosts = {}\n  step \"a\" {\n    directory { path = \"/a\" }\n  }\n}\noutput \"%[1]s\" { value = \"${path.module} ${trimspace(file(\"${path.module}/f\"))}\" }\n"
	for _, name := range []string{"a.tf", "a.tofu", "a.circuit.hcl"} {
		t.Run(name, func(t *testing.T) {
			p := newProject(t, "-- f --\nroot\n-- ../web/f --\nweb\n-- m/f --\nmodule\n-- m/in/f --\ninner\n"+
				"-- "+name+" --\n"+fmt.Sprintf(circuit, "a")+"module \"m\" { source = \"./m\" }\noutput \"m\" { value = module.m }\n"+
				"-- ../web/"+name+" --\n"+fmt.Sprintf(circuit, "b")+
				"-- m/"+name+" --\n"+fmt.Sprintf(circuit, "c")+"locals { in = \"in\" }\nmodule \"in\" { source = \"./${local.in}\" }\noutput \"d\" { value = module.in.d }\n"+
				"-- m/in/"+name+" --\n"+fmt.Sprintf(circuit, "d"))
			p.more["root_module"], p.more["circuits"] = "repo/infra", []string{"repo/web"}
			p.want(0, "plan", "-out=saved")
			p.sh("rm -rf ~/work .terraform") // as on another runner
			got := gjson.Get(p.want(0, "apply", "saved").stdout, "[a.value,b.value,m.value.c,m.value.d]").Raw
			if want := `[". root","../web web","m module","m/in inner"]`; got != want {
				t.Errorf("the outputs are %s, want %s", got, want)
			}
			p.wantClean()
			p.sh(`echo 'output "wrong" { value = local.nothing }' >>` + name)
			p.names(1, "infra/"+name+" line 10", "plan")
		})
	}
}

package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// inProject writes a file of the root module, and returns its path.
func (r *rig) inProject(name, text string) string {
	r.tb.Helper()
	root := filepath.Join(r.dir, "infra")
	r.setup.RootModule = root
	r.setup.Circuits = []string{root}
	if err := errors.Join(os.MkdirAll(root, 0o700), os.WriteFile(filepath.Join(root, name), []byte(text), 0o600)); err != nil {
		r.tb.Fatal(err)
	}
	return filepath.Join(root, name)
}

// wantProject requires that the root module has only these files.
func (r *rig) wantProject(t testing.TB, want ...string) {
	t.Helper()
	if got, _ := fs.Glob(os.DirFS(filepath.Join(r.dir, "infra")), "*"); !cmp.Equal(got, want) {
		t.Errorf("the root module has %q, want %q", got, want)
	}
}

func TestSlowWavesApplyOnlyWhatWasShown(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.inProject("main.tf", `resource "terraform_data" "vm" { for_each = toset(split(" ", file("${path.module}/vms"))) }`)
	r.inProject("vms", "one two")
	r.want(0, "apply")
	r.setup.Runner.Waves = [][]string{{"prod.app0"}}
	r.fault = func(op string) error {
		if op == "wave.begin" {
			r.inProject("vms", "one")
		}
		return nil
	}
	questions := 0
	r.ask = func(string) (bool, error) { questions++; return questions == 1, nil }
	for _, approval := range []string{"-auto-approve=false", "-auto-approve"} {
		r.inProject("vms", "one two")
		out := r.want(1, "apply", approval, "-replace=prod.app0", "-replace=prod.app1")
		if !strings.Contains(out.err.Error(), `vm["two"]`) || !strings.Contains(r.onBackend().Raw, `"two"`) {
			t.Errorf("%s: %v; the state is %s", approval, out.err, r.onBackend())
		}
	}
}

// The first plan does not know the new ID of a node, and the last plan no longer sees that the node is replaced. A
// moved block must not be in the way either.
func TestSlowWavesWithResourcesThatFollowANode(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.inProject("main.tf", `
		resource "terraform_data" "uses" { input = { id = terraform_data.nixos["prod.app0"].id, fixed = 1 } }
		resource "terraform_data" "follows" {
			lifecycle { replace_triggered_by = [terraform_data.nixos["prod.app0"]] }
		}`)
	r.inProject("moved.tf", `resource "terraform_data" "old" {}`)
	r.want(0, "apply")
	r.inProject("moved.tf", "resource \"terraform_data\" \"new\" {}\nmoved {\n  from = terraform_data.old\n  to = terraform_data.new\n}")
	id := func() string { return r.onBackend().Get(`resources.#(name=="follows").instances.0.attributes.id`).Str }
	before := id()
	r.setup.Runner.Waves = [][]string{{"prod.app0"}}
	r.changeAll("second")
	if r.want(0, "apply", "-auto-approve"); id() == before {
		t.Error("the resource was not replaced, although the plan showed that")
	}
}

func TestSlowOldSavedPlanDoesNotUndoANewerDeploy(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.want(0, "apply")
	r.want(0, "plan", "-replace=prod.app1", "-out=replace")
	r.change()
	saved := r.setup.Nodes["prod.app0"]
	r.want(0, "plan", "-out=saved")
	r.change()
	r.want(0, "apply")
	if out := r.want(0, "apply", "replace"); len(out.deployed) != 1 || out.deployed[0] != "prod.app1" {
		t.Errorf("deployed %q, want the node that nobody has replaced yet", out.deployed)
	}
	r.setup.Nodes["prod.app0"] = saved
	if out := r.want(1, "apply", "saved"); len(out.deployed) > 0 {
		t.Errorf("deployed %q", out.deployed)
	}
}

// A plan does not show the command of a provisioner.
func TestSlowOldSavedPlanRunsOnlyReviewedCommands(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	const text = "variable \"v\" { default = \"\" }\nresource \"terraform_data\" \"x\" {\n  provisioner \"local-exec\" { command = \"touch %s${var.v}\" }\n}\n"
	r.inProject("main.tf", fmt.Sprintf(text, "reviewed"))
	r.want(0, "apply", "-target=prod.app0")
	r.want(0, "plan", "-out=saved", "-var=v=1")
	r.want(0, "apply", "-target=prod.app0", "-replace=prod.app0")
	r.inProject("main.tf", fmt.Sprintf(text, "other"))
	r.want(1, "apply", "saved")
	r.inProject("main.tf", fmt.Sprintf(text, "reviewed"))
	r.want(0, "apply", "saved") // with the variable of the plan
	r.wantProject(t, "main.tf", "reviewed1")
}

func TestSlowDestroyOfAnOwnResourceMovesTheStateFirst(t *testing.T) {
	t.Parallel()
	r := newSelfRig(t, 1)
	r.inProject("main.tf", `resource "terraform_data" "m" { for_each = toset(["state1"]) }`)
	r.bootstrap(0)
	const machine = `-target=terraform_data.m["state1"]`
	r.want(1, "destroy", machine)
	if r.want(0, "destroy", "-target=prod.app0"); r.has("terraform.tfstate") {
		t.Error("the state has left the server without a reason")
	}
	out := r.want(0, "destroy", "-auto-approve", machine)
	if !slices.Contains(phases(out), "detach") || strings.Contains(r.onBackend().Raw, "state1") {
		t.Fatalf("the server has survived, but has an old state; the phases are %q", phases(out))
	}
	r.want(0, "apply")
	r.reclaim = true // a server that is stopped keeps the lock
	for at, code := range map[string]int{"apply": 0, "migrate.post": tfhosts.ExitSalvage, "migrate.rename": tfhosts.ExitSalvage, "migrate.done": tfhosts.ExitSalvage} {
		r.fault = func(op string) error {
			if op == at && code != 0 {
				return errors.New("power cut")
			} else if op == at {
				r.host.Stop()
			}
			return nil
		}
		r.want(code, "destroy", "-auto-approve", machine)
		r.fault = nil
		r.host.Start()
		if out := r.bootstrap(0); !strings.Contains(out.stderr, `m["state1"]: Creat`) {
			t.Errorf("after %s, the state does not have the destroy:\n%s", at, out.stderr)
		}
		r.whole(t)
	}
}

// OpenTofu writes errored.tfstate where it runs, and the file has secrets.
func TestSlowErroredStateLeavesTheProject(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.inProject("main.tf", "")
	r.want(0, "apply")
	for _, killAt := range []string{"", "apply.salvage", "errored.rename", "errored.dirsync"} {
		r.change()
		r.host.Fault(foreigntest.Post, foreigntest.Times(5, foreigntest.Fault{Status: 400})...)
		if killAt == "" {
			r.want(tfhosts.ExitSalvage, "apply")
		} else {
			r.killApply(t, killAt)
			r.wantProject(t, workdir.ErroredState, "main.tf")
		}
		r.host.Calm()
		if killAt == "apply.salvage" {
			r.want(0, "output")
		}
		if !strings.HasPrefix(killAt, "errored") {
			r.wantProject(t, "main.tf")
		}
		if out := r.want(0, "apply"); len(out.deployed) > 0 {
			t.Errorf("killed at %q: the next apply deployed %q again", killAt, out.deployed)
		}
		r.wantProject(t, "main.tf")
		r.whole(t)
	}
}

// Nix hashes all files of a flake that is not in Git.
func TestEvaluationSeesNoGeneratedFiles(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	root := filepath.Dir(r.inProject("main.tf", ""))
	r.killApply(t, "project.shown")
	if files, _ := os.ReadDir(root); len(files) < 2 {
		t.Fatalf("the killed run left only %v", files)
	}
	hosts := NewDriver(DriverConfig{RootModule: root, Nix: nix.New(nix.Config{})})
	hosts.Identities(t.Context(), nil, nil)
	r.wantProject(t, "main.tf")

	r.fault = func(op string) error { // a running OpenTofu needs the files, so the evaluation waits
		if op == "project.shown" {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			_ = tofudir.WithoutGenerated(ctx, root, nil, func() { t.Error("Nix sees the generated files") })
		}
		return nil
	}
	r.want(0, "plan")
}

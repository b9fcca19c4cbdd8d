package bootstrap

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// TestSlowFileChangesAfterThePlan: a file changes between the reviewed plan and its apply.
// Only OpenTofu may know the name that a circuit gives the file.
func TestSlowFileChangesAfterThePlan(t *testing.T) {
	t.Parallel()
	for _, encrypted := range []bool{false, true} {
		t.Run(fmt.Sprintf("encrypted=%v", encrypted), func(t *testing.T) {
			r := newRig(t, 0)
			r.circuits(t, strings.ReplaceAll(`
				resource "terraform_data" "first" { input = fileexists("unread") }
				resource "terraform_data" "files" {
					input = concat([
						file("by-name"),
						file("DIR/web/absolute"),
						file("link/linked"),
						file("../above"),
						file("${path.module}/../shared/further"),
						module.m.text,
					], [for name in ["lo"] : file("${path.module}/${name}op")], [for name in ["variable"] : file(name == "" ? "" : "${path.module}/${name}")])
					depends_on = [terraform_data.first]
				}
				module "m" { source = "./module" }`, "DIR", r.dir))
			r.configure = func(c *Config) {
				if encrypted {
					c.Environ = append(c.Environ, encryption(rightPassphrase))
				}
			}
			write := func(file, text string) {
				t.Helper()
				if err := os.WriteFile(filepath.Join(r.dir, "web", file), []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			if err := errors.Join(os.Mkdir(filepath.Join(r.dir, "web", "module"), 0o700), os.Mkdir(filepath.Join(r.dir, "shared"), 0o700), os.Symlink(".", filepath.Join(r.dir, "web", "link"))); err != nil {
				t.Fatal(err)
			}
			write("module/main.tf", "output \"text\" {\n  value = file(\"${path.module}/inner\")\n}\n")
			read := []string{"by-name", "absolute", "link/linked", "../above", "../shared/further", "module/inner", "loop", "variable"}
			for _, file := range append(read, "beside", "module/beside") {
				write(file, "hello\n")
			}
			if encrypted {
				read = read[:1]
			}
			r.fault = func(op string) error {
				if strings.HasPrefix(op, "plan.reads") {
					t.Error("the files are hashed for a plan that nobody can apply")
				}
				return nil
			}
			r.want(0, "plan")
			r.fault = nil
			plan := filepath.Join(r.dir, "web", "plan")
			r.want(0, "plan", "-out="+plan)
			write("beside", "hello, world\n")
			write("module/beside", "hello, world\n")
			for _, file := range read {
				write(file, "hello, world\n")
				out := r.run("apply", plan)
				if out.code != tfhosts.ExitFailed || out.err == nil || !strings.HasSuffix(out.err.Error(), filepath.Join("web", file)) || strings.Contains(out.err.Error(), "beside") {
					t.Errorf("%s: code %d, %v, want an error that names the file", file, out.code, out.err)
				}
				write(file, "hello\n")
			}
			if state := r.run("state-list").stdout; state != "" {
				t.Errorf("an apply made %q before it failed", state)
			}
			r.want(0, "apply", plan)
		})
	}
}

// TestSlowModuleSourceFromAFlag uses a variable in the source of a module, which OpenTofu also needs before a plan.
func TestSlowModuleSourceFromAFlag(t *testing.T) {
	t.Parallel()
	r := newRig(t, 0)
	r.circuits(t, `
		variable "kind" { type = string }
		module "m" { source = "./kinds/${var.kind}" }`)
	for _, kind := range []string{"one", "two"} {
		dir := filepath.Join(r.dir, "web", "kinds", kind)
		text := "resource \"terraform_data\" \"" + kind + "\" {}\n"
		if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "main.tf"), []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	for _, kind := range []string{"one", "two"} {
		r.want(0, "apply", "-auto-approve", "-var=kind="+kind)
		if got, want := strings.TrimSpace(r.want(0, "state-list").stdout), "module.m.terraform_data."+kind; got != want {
			t.Errorf("the state has %q, want %q", got, want)
		}
	}
}

// TestMissingFile checks that an error has the path of the user's file, while a plan shows the value that it is going to
// write.
func TestMissingFile(t *testing.T) {
	t.Parallel()
	r := newRig(t, 0)
	r.circuits(t, `resource "terraform_data" "a" { input = "${path.module}/x" }`)
	if out := r.want(0, "plan"); !strings.Contains(out.stdout, `"circuits/web/x"`) {
		t.Errorf("the plan is %s", out.stdout)
	}
	r.circuits(t, `resource "terraform_data" "a" { input = file("${path.module}/files/key.asc") }`)
	out := r.run("plan")
	if out.code != tfhosts.ExitFailed || !strings.Contains(out.stderr, `web/files/key.asc"`) || strings.Contains(out.stderr, "circuits/web") {
		t.Errorf("code %d, %v: %s", out.code, out.err, out.stderr)
	}
}

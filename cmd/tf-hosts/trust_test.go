package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestSlowDirectoriesThatOthersCanWriteAreRefused(t *testing.T) {
	t.Parallel()
	changes := []string{
		"chmod 777 above", "chmod 777 above/cache", "chmod 1777 above/cache/tofu", "chmod 777 above/cache/tofu/*", "chmod 777 above/cache/identities",
		"mkdir -m 777 open; mv above/cache/tofu open; ln -s ~/open/tofu above/cache", "chmod 777 work", "chmod 777 work/*",
	}
	if os.Geteuid() == 0 {
		changes = append(changes, "chown 4711 above/cache/tofu/*", "chown 4711 work/*", "chgrp 4711 above/cache; chmod 770 above/cache")
	}
	for _, change := range changes {
		p := newProject(t, "-- main.tf --\n-- ../../above/cache/tofu/tofu-9.0.0 --\n#!/bin/sh\n: >$HOME/ran\n")
		p.sh(`cd; mkdir -p above/cache/identities "$1"; `+change, p.workDir())
		p.environ = append(p.environ, "TF_HOSTS_TOFU=", "PATH=/missing", "TF_HOSTS_NO_DOWNLOAD=1", "TF_HOSTS_CACHE="+p.dir+"/above/cache")
		res := p.tfHosts("plan")
		if _, err := os.Stat(filepath.Join(p.dir, "ran")); err == nil || res.code != tfhosts.ExitUsage {
			t.Errorf("after %q: exit %d, the program ran: %t\n%s", change, res.code, err == nil, res.stderr)
		}
	}
}

func TestSlowControlCharactersDoNotPassThroughPipes(t *testing.T) {
	t.Parallel()
	const value = "a\x1b[2J\u009b\u202e\x7f\rb"
	p := newProject(t, `-- main.tf --
output "o" { value = "a\u001b[2J\u009b\u202e\u007f\rb" }
resource "terraform_data" "x" {
  provisioner "local-exec" { command = "printf '\\033]52;c;eA==\\a'" }
}`)
	for _, row := range []struct{ verb, path string }{{"apply", "o.value"}, {"state pull", "outputs.o.value"}} {
		res := p.want(0, strings.Fields(row.verb)...)
		if all := res.stdout + res.stderr; tfhosts.Printable(all) != all || gjson.Get(res.stdout, row.path).Str != value {
			t.Errorf("%s printed %q", row.verb, all)
		}
	}
	if got := p.want(0, "output", "-raw", "o").stdout; got != value {
		t.Errorf("output -raw printed %q", got)
	}
}

func TestSlowMovedTagOfAModuleIsReported(t *testing.T) {
	t.Parallel()
	p := newProject(t, "-- main.tf --\n-- ../inner/main.tf --\n-- ../outer/main.tf --\n"+`module "inner" { source = "git::file://$REPO//inner?ref=v1" }`)
	tag := func() string { return strings.TrimSpace(p.sh("git tag -f v1 >&2; git rev-parse HEAD")) }
	first := tag()
	p.add("-- main.tf --\n" + `module "outer" { source = "git::file://$REPO//outer?ref=` + first + `" }`)
	warns := func(commit string) {
		t.Helper()
		if said := p.want(0, "validate").stderr; strings.Count(said, "warning") != 1 || !strings.Contains(said, "module.outer.module.inner") || !strings.Contains(said, commit) {
			t.Errorf("want one warning, about the inner module at %s:\n%s", commit, said)
		}
	}
	warns(first)
	p.sh("git -c user.name=a -c user.email=a@example.com commit -qam second")
	second := tag()
	warns(first)
	p.sh("rm -rf .terraform")
	warns(second)
}

func TestSlowRunsLeaveNoSensitiveValue(t *testing.T) {
	t.Parallel()
	const secret = "a-sensitive-value"
	for name, run := range map[string]func(*project){
		"plan":  func(p *project) { p.want(0, "plan", "-show-sensitive") },
		"apply": func(p *project) { p.sh("touch ~/go"); p.want(0, "apply") },
		"failure": func(p *project) {
			p.add("-- main.tf --\nresource \"terraform_data\" \"x\" {\n  provisioner \"local-exec\" { command = \"echo " + secret + "; false\" }\n}")
			p.want(1, "apply")
		},
		"interrupt": func(p *project) {
			apply, _, _ := p.startApply()
			if err := apply.Process.Signal(syscall.SIGINT); err != nil || apply.Wait() == nil {
				p.t.Fatal("the apply was not interrupted: ", err)
			}
		},
		"SIGKILL": func(p *project) {
			apply, _, _ := p.startApply()
			if err := apply.Process.Kill(); err != nil || apply.Wait() == nil {
				p.t.Fatal("the apply was not killed: ", err)
			}
			p.sh("touch ~/go")
			p.want(0, "apply")
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := newProject(t, waiting)
			p.add("-- secret.circuit.hcl --\nvariable \"password\" {\n  sensitive = true\n  default = \"" + secret + "\"\n}")
			run(p)
			err := filepath.WalkDir(p.workDir(), func(path string, d fs.DirEntry, err error) error {
				if err == nil && d.Type().IsRegular() {
					if text := readFile(t, path); strings.Contains(text+unzipped([]byte(text)), secret) {
						t.Errorf("the value is in %s", path)
					}
				}
				return err
			})
			if err != nil {
				t.Fatal(err)
			}
		})
	}
}

func TestWorkingDirectoryIsPrivate(t *testing.T) {
	t.Parallel()
	p := newProject(t, createdOnce)
	p.want(0, "apply")
	modes := p.sh(`cd "$1"; stat -c %a .; grep -rl '"lineage"' . | xargs stat -c %a | sort -u`, p.workDir())
	if got := strings.Fields(modes); !slices.Equal(got, []string{"700", "600"}) {
		t.Errorf("the working directory and its states have the modes %q, want 700 and 600", got)
	}
}

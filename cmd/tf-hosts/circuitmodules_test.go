package main

import (
	"bytes"
	"io"
	"maps"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/cli/terminal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// readyMade returns the text of a module with a circuit. It is valid in a file with any of the three endings.
func readyMade(name string) string {
	return `variable "hosts" {
  type = any
}
variable "text" {
  type    = string
  default = "x"
}
locals {
  hosts = { for k, v in var.hosts : k => v }
}
circuit "` + name + `" {
  hosts = local.hosts
  step "one" {
    file {
      path    = "/etc/` + name + `"
      content = var.text
    }
  }
}
output "revisions" {
  value = conn3x_file.` + name + `__one
}
`
}

// TestSlowCircuitValidateModules checks a directory as its user would: without hosts, a setup or values for variables.
func TestSlowCircuitValidateModules(t *testing.T) {
	remote := newFiles(t, map[string]string{
		"main.tf":         readyMade("remote") + "module \"inner\" {\n  source = \"./inner\"\n  hosts = var.hosts\n}\n",
		"inner/main.tofu": readyMade("inner"),
		"inner/main.tf":   "is replaced by main.tofu",
	})
	missing := newFiles(t, map[string]string{"main.tf": strings.Replace(readyMade("remote"), "= var.text", `= file("files/key.asc")`, 1)})
	for _, repository := range []string{remote, missing} {
		for _, args := range [][]string{{"init", "-q", "-b", "main"}, {"add", "."}, {"-c", "user.name=a", "-c", "user.email=a@example.com", "commit", "-qm", "one"}} {
			if out, err := exec.Command("git", append([]string{"-C", repository}, args...)...).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
		}
	}
	const hosts = "  hosts = { a = \"192.0.2.1\" }\n"
	base := map[string]string{
		// A module without circuits that calls one with circuits, outside its own directory.
		"root/plain/main.tf":     "variable \"hosts\" {\n  type = any\n}\nmodule \"deep\" {\n  source = \"../../deep\"\n  hosts  = var.hosts\n}\n",
		"deep/main.circuit.hcl":  readyMade("deep"),
		"deep/more_override.tf":  "variable \"text\" {\n  default = \"y\"\n}\n",
		"deep/values.tf.json":    `{"locals": {"unused": 1}}`,
		"deep/.hidden.tf":        "is not read",
		"root/main.tf":           "module \"plain\" {\n  source = \"./plain\"\n" + hosts + "}\nmodule \"remote\" {\n  for_each = toset([\"x\"])\n  source = \"git::file://" + remote + "\"\n" + hosts + "}\n",
		"root/other.circuit.hcl": "circuit \"root\" {\n" + hosts + "  step \"one\" {\n    file {\n      path = \"/a\"\n      content = file(\"${path.module}/../deep/more_override.tf\")\n    }\n  }\n}\n",
	}
	for name, row := range map[string]struct {
		files map[string]string
		want  string
	}{
		"all is well": {nil, "valid: 4 circuits, 4 steps, 0 handlers"},
		"a module that only a JSON file calls": {
			map[string]string{
				"root/more.tf.json":      `{"module": {"json": {"source": "./json", "hosts": {"a": "192.0.2.1"}}}}`,
				"root/json/main.tf":      strings.Replace(readyMade("json"), "variable \"hosts\" {\n  type = any\n}\n", "", 1),
				"root/json/vars.tf.json": `{"variable": {"hosts": {"type": "map(string)", "validation": {"condition": "${length(var.hosts) > 0}", "error_message": "No hosts."}}}}`,
			}, "valid: 5 circuits, 5 steps, 0 handlers",
		},
		"a missing module of a JSON file": {
			map[string]string{"root/more.tf.json": "{\"module\": {\"json\":\n  {\"source\": \"./json\"}}}"},
			"root/more.tf.json:2:14: module \"json\": there is no directory",
		},
		"a circuit that cannot be compiled": {
			map[string]string{"deep/main.circuit.hcl": strings.Replace(readyMade("deep"), "file {", "fille {", 1)},
			`deep/main.circuit.hcl:14:5: unknown module "fille"`,
		},
		"an error of OpenTofu in a module": {
			map[string]string{"deep/main.circuit.hcl": strings.Replace(readyMade("deep"), "= var.text", "= var.txet", 1)},
			`deep/main.circuit.hcl:16:17: Reference to undeclared input variable`,
		},
		"a missing file in a circuit": {
			map[string]string{"deep/main.circuit.hcl": strings.Replace(readyMade("deep"), "= var.text", `= file("${path.module}/../files/key.asc")`, 1)},
			`no file exists at "files/key.asc"`,
		},
		"a missing file in a downloaded module": {
			map[string]string{"root/main.tf": strings.ReplaceAll(base["root/main.tf"], remote, missing)},
			`no file exists at "module.remote/files/key.asc"`,
		},
		"a missing file in a module without circuits": {
			map[string]string{"root/plain/main.tf": base["root/plain/main.tf"] + "output \"a\" {\n  value = file(\"${path.module}/b\")\n}\n"},
			`no file exists at "root/plain/b"`,
		},
		"an error of OpenTofu in a module without circuits": {
			map[string]string{"root/plain/main.tf": base["root/plain/main.tf"] + "output \"a\" {\n  value = var.nothing\n}\n"},
			"root/plain/main.tf:9:11: Reference to undeclared input variable\n  9 |   value = var.nothing\n",
		},
		"an unknown argument of a module": {
			map[string]string{"root/plain/main.tf": strings.Replace(base["root/plain/main.tf"], "hosts  =", "host =", 1)},
			"Missing required argument",
		},
		"no such directory": {
			map[string]string{"root/plain/main.tf": strings.Replace(base["root/plain/main.tf"], "../../deep", "../deep", 1)},
			"root/plain/main.tf:5:12: module \"deep\": there is no directory",
		},
		"a circle": {
			map[string]string{"deep/more.tf": "module \"again\" {\n  source = \"../root/plain\"\n" + hosts + "}\n"},
			"deep/more.tf:2:12: module \"again\" calls itself",
		},
		"not HCL, with a circuit": {
			map[string]string{"deep/main.circuit.hcl": readyMade("deep") + "}"},
			"deep/main.circuit.hcl:23:1: ",
		},
		"no download": {
			map[string]string{"root/main.tf": strings.Replace(base["root/main.tf"], remote, remote+"x", 1)},
			"root/main.tf line 5:",
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := circuitProgram(t)
			var out bytes.Buffer
			p.stdout, p.log = &out, terminal.NewPrinter(io.Discard)
			p.environ = append(p.environ, "TF_CLI_CONFIG_FILE=/missing")
			all := maps.Clone(base)
			maps.Copy(all, row.files)
			dir := newFiles(t, all)
			err := runCircuitValidate(t.Context(), p, false, []string{filepath.Join(dir, "root")})
			got := out.String()
			if err != nil {
				got = strings.ReplaceAll(err.Error(), dir+"/", "")
				if name != "no download" && tfhosts.ExitCodeOf(err) != tfhosts.ExitUsage {
					t.Errorf("the exit code is %d", tfhosts.ExitCodeOf(err))
				}
			}
			if strings.Contains(got, "CLI configuration") {
				t.Errorf("OpenTofu warns of a missing file: %s", got)
			}
			if !strings.Contains(got, row.want) || (err == nil) != strings.HasPrefix(row.want, "valid") {
				t.Errorf("got %q, want %q", got, row.want)
			}
		})
	}
}

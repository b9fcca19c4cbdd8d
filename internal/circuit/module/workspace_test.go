package module

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

func TestWorkspaceInOwnCodeIsRefused(t *testing.T) {
	for _, c := range []struct {
		file, text string
		refused    bool
	}{
		{"a.tf", `locals { a = terraform.workspace }`, true},
		{"a.tofu", `locals { a = "www.${tofu.workspace}" }`, true},
		{"inner/a.tf", `locals { a = { (terraform.workspace) = 1 } }`, true},
		{"a.circuit.hcl", strings.Replace(fmt.Sprintf(ready, "c"), "path.module", "terraform.workspace", 1), true},
		{"a.tf.json", `{"provider": {"p": [{"a": "${lookup({\"a\" = 1}, terraform.workspace)}"}]}}`, true},
		{"inner/a.tf.json", `{"locals": {"a": {"${tofu.workspace}": 1}}}`, true},
		{"a.tf", `locals { a = "terraform.workspace $${tofu.workspace}" } # terraform.workspace`, false},
		{"a.tf", `locals { a = [for tofu in var.terraform.workspace : tofu.workspace] }`, false},
		{"a.tf.json", `{"//": "${tofu.workspace}", "variable": {"v": {"description": "${tofu.workspace}"}}}`, false},
		{"a.tf.json", `{"workspace": `, false},
		{"unused/a.tf", `locals { a = terraform.workspace }`, false},
	} {
		root := t.TempDir()
		write(t, root, map[string]string{"main.tf": `module "m" { source = "./inner" }`, "inner/main.tf": "", c.file: c.text})
		sources, err := language.Read(root)
		if err != nil {
			t.Fatal(err)
		}
		program, err := language.Parse(sources, steps.CircuitModules())
		if err != nil {
			t.Fatal(err)
		}
		dir := t.TempDir()
		tree := &Tree{Config: Config{Dir: dir, Private: dir, SetupDir: root, CallerDir: root, Steps: steps.CircuitModules()}}
		err = tree.Write(program)
		var problems language.Diagnostics
		named := errors.As(err, &problems) && strings.HasSuffix(problems[0].Range.File, c.file)
		if c.refused && !named || !c.refused && err != nil {
			t.Errorf("%s with %s: %v", c.file, c.text, err)
		}
	}
}

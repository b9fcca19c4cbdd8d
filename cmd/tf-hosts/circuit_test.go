package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
	"fediversity.eu/tf-hosts/tfgen"
)

// place has the addresses of hosts for random circuits. With the zero place, the hosts do not
// exist.
type place struct {
	addresses []string
	login     string
}

// randomCircuit returns a valid circuit of up to 30 steps on up to 20 hosts. With a place, its
// hosts are names of the hosts there.
func randomCircuit(name string, at place) *rapid.Generator[string] {
	return rapid.Custom(func(t *rapid.T) string {
		var b strings.Builder
		say := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
		pick := func(label string, words ...string) string { return rapid.SampledFrom(words).Draw(t, label) }
		address := func(i int) string {
			if n := len(at.addresses); n > 0 {
				return at.addresses[i%n]
			}
			return fmt.Sprint("192.0.2.", i)
		}
		text := pick("text", "plain", "a b", `\"q\"`, "$${x}", "%%{x}", "é", "${host.key}", "${host.address}-${each.key}")
		say("circuit %q {", name)
		switch pick("hosts", "written", "written", "local") {
		case "local":
			say("  hosts = local.hosts_%s", name)
		default:
			say("  hosts = {")
			for i := range rapid.IntRange(0, 20).Draw(t, "hosts") {
				if rapid.Bool().Draw(t, "object") {
					say("    h%d = { address = %q, port = %s, user = %s }", i, address(i), pick("port", "null", "22", "2222"), pick("user", "null", `"deploy"`))
				} else {
					say("    \"h.%d\" = %q", i, address(i))
				}
			}
			say("  }")
		}
		if at.login != "" {
			say("  ssh {\n%s\n  }", at.login)
		} else {
			say("  ssh {\n    user = %s\n    become = true\n    jump_hosts = [\"a@b:%d\"]\n  }", pick("login", `"deploy"`, `host.key == "h1" ? "a" : "b"`), 22)
		}
		n := rapid.IntRange(0, 30).Draw(t, "steps")
		handlers := rapid.IntRange(0, 3).Draw(t, "handlers")
		for i := range n {
			say("  step \"s%d\" {", i)
			items := rapid.Bool().Draw(t, "items")
			key := "host.key"
			if items {
				key = "item.key"
				say("    for_each = %s", pick("for_each", `["a", "b/c"]`, `{ a = 1, "b c" = 2 }`, `toset([host.key])`, `{ for k in ["x"] : k => k }`, "[]"))
			}
			if i > 0 && rapid.Bool().Draw(t, "depends") {
				say("    depends_on = [step.s%d]", rapid.IntRange(0, i-1).Draw(t, "on"))
			}
			if handlers > 0 && rapid.Bool().Draw(t, "notify") {
				say("    notify = [\"h%d\"]", rapid.IntRange(0, handlers-1).Draw(t, "notified"))
			}
			path := fmt.Sprintf("/srv/%s/${host.key}/%d-${%s}", name, i, key)
			switch pick("module", "file", "template", "command", "line") {
			case "file":
				say("    file {\n      path = %q\n      directory_mode = \"0755\"\n      content = <<EOT\n%s\nEOT\n    }", path, text)
			case "template":
				say("    template {\n      destination = %q\n      source = \"some.tmpl\"\n      vars = { a = %s }\n    }", path, key)
			case "command":
				say("    command {\n      command = \"echo '%s'\"\n      triggers = { a = %s }\n    }", text, key)
			default:
				say("    line {\n      path = \"/srv/%s-${host.key}-%d\"\n      create = true\n      line = \"%s %d ${%s}\"\n    }", name, i%3, text, i, key)
			}
			say("  }")
		}
		actions := []string{"reload", "restart"}
		if len(at.addresses) > 0 {
			actions = actions[:1] // of one unit by several names of its host at once
		}
		for i := range handlers {
			say("  handler \"h%d\" {\n    service {\n      name = \"u%d\"\n      action = %q\n    }\n  }", i, i, pick("action", actions...))
		}
		say("}")
		say("locals {\n  hosts_%s = { a = %q, b = { address = %q } }\n}", name, address(1), address(2))
		return b.String()
	})
}

func compiled(t rapid.TB, o tfgen.CircuitOptions, text string) (*language.Program, []tfgen.Generated) {
	t.Helper()
	p, err := language.Parse([]language.Source{{Name: "random.circuit.hcl", Text: []byte(text)}}, steps.CircuitModules())
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	all, err := tfgen.Circuits(p, o)
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	return p, all
}

// The same circuit always gives the same text, and every byte of the text has a source.
func TestCircuitIsDeterministic(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := randomCircuit("c", place{}).Draw(t, "circuit")
		_, once := compiled(t, tfgen.CircuitOptions{Source: provider.Source}, text)
		for range 3 {
			_, again := compiled(t, tfgen.CircuitOptions{Source: provider.Source}, text)
			for i := range once {
				if !bytes.Equal(once[i].Text, again[i].Text) {
					t.Fatalf("two texts:\n%s\n%s", once[i].Text, again[i].Text)
				}
			}
		}
		for at := range once[0].Text {
			if _, ok := once[0].Map.Place(once[0].Text, at); !ok {
				t.Fatalf("byte %d comes from nowhere", at)
			}
		}
	})
}

// tofu and the provider accept the compiled circuits, with and without the order of the steps.
func TestSlowCircuitIsValidForTofu(t *testing.T) {
	p := circuitProgram(t)
	var b strings.Builder
	for i := range 30 {
		b.WriteString(randomCircuit(fmt.Sprintf("c%d", i), place{}).Example(i))
	}
	for _, unchained := range []bool{false, true} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "some.tmpl"), []byte("${a}"), 0o600); err != nil {
			t.Fatal(err)
		}
		parsed, _ := compiled(t, tfgen.CircuitOptions{}, b.String())
		tree := treeToCheck(t.Context(), p, parsed, t.TempDir(), dir)
		tree.Options.Unchained = unchained
		if err := tofuValidates(t.Context(), p, parsed, tree); err != nil {
			t.Errorf("unchained %v: %v", unchained, err)
		}
	}
}

// circuitProgram returns the program if tofu is installed.
func circuitProgram(t *testing.T) *program {
	t.Helper()
	env := map[string]string{"TF_HOSTS_TOFU": tofutest.Engine(t).Path, "HOME": t.TempDir()}
	p := &program{dir: t.TempDir(), stdout: io.Discard, env: setup.Environment{Getenv: func(name string) string { return env[name] }}, environ: []string{"HOME=" + env["HOME"], "PATH=" + os.Getenv("PATH")}}
	return p
}

// Errors of OpenTofu name the line of the circuit, and all steps are checked at once.
func TestCircuitProblemsOfTofu(t *testing.T) {
	p := circuitProgram(t)
	text := `circuit "bad" {
  hosts = { a = "192.0.2.1" }
  step "one" {
    file {
      path    = "/etc/x"
      content = "${local.nothing}"
    }
  }
  step "two" {
    command {
      command = upcase("x")
    }
  }
  step "three" {
    depends_on = [terraform_data.none]
    file {
      path = join("", ["relative"])
    }
  }
}
`
	err := runCircuitValidate(t.Context(), p, false, []string{newFiles(t, map[string]string{"x.circuit.hcl": text})})
	var problems language.Diagnostics
	if !errors.As(err, &problems) {
		t.Fatalf("the error is %v", err)
	}
	var got []string
	for _, d := range problems {
		got = append(got, fmt.Sprintf("%d:%d %s", d.Range.Start.Line, d.Range.Start.Column, d.Summary))
	}
	said := strings.Join(got, "\n")
	for _, want := range []string{"6:20 Reference to undeclared local value", "11:17 Call to unknown function", "15:19 Reference to undeclared resource"} {
		if !strings.Contains(said, want) {
			t.Errorf("%q is missing:\n%v", want, err)
		}
	}
}

// A circuit that waits for the deploys of nodes is valid without the setup.
func TestCircuitThatDependsOnNodesIsValid(t *testing.T) {
	p := circuitProgram(t)
	dir := newFiles(t, map[string]string{"x.circuit.hcl": `circuit "web" {
  hosts = { a = "192.0.2.1" }
  step "one" {
    depends_on = [terraform_data.nixos, terraform_data.nixos["prod.app1"]]
    file {
      path = "/etc/x"
    }
  }
}
`})
	if err := runCircuitValidate(t.Context(), p, false, []string{dir}); err != nil {
		t.Error(err)
	}
}

// newFiles writes files to a new directory.
func newFiles(t *testing.T, all map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range all {
		name = filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

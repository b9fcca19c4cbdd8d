package language_test

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/circuit/language"
)

var update = flag.Bool("update", false, "rewrite the golden files")

func modules() language.Modules {
	return language.Modules{
		Steps: []language.Module{
			{
				Name: "file", Resource: "conn3x_file",
				Arguments: []language.ModuleArgument{{Name: "path", Required: true, Identity: true}, {Name: "content"}, {Name: "mode"}},
				Check: func(args map[string]any) []language.ArgumentProblem {
					if mode, ok := args["mode"].(string); ok && strings.Trim(mode, "01234567") != "" {
						return []language.ArgumentProblem{{Argument: "mode", Reason: "invalid mode"}}
					}
					return nil
				},
				Claims: func(args map[string]any) []language.Claim {
					path, _ := args["path"].(string)
					return []language.Claim{{Key: "path " + path}}
				},
			},
			{
				Name: "line", Resource: "conn3x_line",
				Arguments: []language.ModuleArgument{{Name: "path", Required: true, Identity: true}, {Name: "line"}},
				Claims: func(args map[string]any) []language.Claim {
					path, _ := args["path"].(string)
					return []language.Claim{{Key: "path " + path, Shared: true}}
				},
			},
			{Name: "command", Resource: "conn3x_command", Arguments: []language.ModuleArgument{{Name: "command"}, {Name: "triggers"}}},
		},
		Handlers: []language.Module{{Name: "service", Resource: "conn3x_service_action", Arguments: []language.ModuleArgument{{Name: "name", Required: true}, {Name: "action", Required: true}}}},
	}
}

// TestGoldenProblems compares all problems of wrong circuits with golden files.
func TestGoldenProblems(t *testing.T) {
	files, err := filepath.Glob("testdata/*.circuit.hcl")
	if err != nil || len(files) < 3 {
		t.Fatalf("%d circuits, %v", len(files), err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			_, err = language.Parse([]language.Source{{Name: filepath.Base(file), Text: text}}, modules())
			var problems language.Diagnostics
			if !errors.As(err, &problems) {
				t.Fatalf("the error is %v", err)
			}
			got := problems.Error() + "\n"
			golden := strings.TrimSuffix(file, ".circuit.hcl") + ".problems"
			if *update {
				if err := os.WriteFile(golden, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(golden)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(string(want), got); diff != "" {
				t.Errorf("%s differs (-want +got); -update writes it:\n%s", golden, diff)
			}
		})
	}
}

const fine = `
circuit "web" {
  hosts = { web1 = "192.0.2.1" }
  step "a" {
    notify = handler.reload
    file { path = "/a" }
  }
  step "b" {
    depends_on = [step.a, circuit.db.step.first, terraform_data.x]
    line {
      path = "/b"
      line = "x"
    }
  }
  step "c" {
    line {
      path = "/b"
      line = "y"
    }
  }
  handler "reload" {
    service {
      name   = "nginx"
      action = "reload"
    }
  }
}
`

const database = `
circuit "db" {
  hosts = var.hosts
  step "first" {
    command {}
  }
}
`

func TestParse(t *testing.T) {
	p, err := language.Parse([]language.Source{{Name: "a", Text: []byte(fine)}, {Name: "b", Text: []byte(database)}}, modules())
	if err != nil {
		t.Fatal(err)
	}
	web := p.Circuit("web")
	var got []string
	for _, s := range web.Steps {
		got = append(got, web.Address(s))
	}
	got = append(got, web.HandlerAddress(web.Handlers[0]))
	want := []string{"conn3x_file.web__a", "conn3x_line.web__b", "conn3x_line.web__c", "conn3x_service_action.web__reload"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	if n := web.Notifiers("reload"); len(n) != 1 || n[0].Name != "a" {
		t.Errorf("the notifiers are %v", n)
	}
	if !web.Known || p.Circuit("db").Known {
		t.Error("only the hosts of web are constants")
	}
}

// TestParseLinesOfOneFile: several steps can manage lines of the same file, but not the file itself.
func TestParseLinesOfOneFile(t *testing.T) {
	text := `circuit "a" {
  hosts = { a = "192.0.2.1" }
  step "items" {
    for_each = ["x", "y"]
    line {
      path = "/etc/${host.key}"
      line = item.key
    }
  }
  step "another" {
    line {
      path = "/etc/${host.key}"
      line = "z"
    }
  }
}
`
	if _, err := language.Parse([]language.Source{{Name: "a", Text: []byte(text)}}, modules()); err != nil {
		t.Error(err)
	}
	_, err := language.Parse([]language.Source{{Name: "a", Text: []byte(strings.NewReplacer("line {", "file {", "line = ", "content = ").Replace(text))}}, modules())
	if err == nil || !strings.Contains(err.Error(), "all items") {
		t.Errorf("the error is %v", err)
	}
}

// TestParseSameTarget: steps that can exclude each other may have the same target.
func TestParseSameTarget(t *testing.T) {
	const one, two = `file { path = "/x" }`, `file { path = local.x }`
	const some = "for_each = var.big ? [\"a\"] : []\n"
	for _, c := range []struct {
		a, b             string
		problem, warning bool
	}{
		{one, one, true, false},
		{two, two, false, false},
		{one, two, false, false},
		{some + one, one, false, false},
		{one, some + one, false, false},
		{"for_each = []\n" + one, one, false, false},
		{"for_each = [\"a\"]\n" + one, one, true, false},
		{one, `line { path = "/x" }`, false, true},
		{`line { path = "/x" }`, one, false, true},
		{`line { path = "/x" }`, `line { path = "/x" }`, false, false},
	} {
		text := "circuit \"a\" {\n hosts = {}\n step \"a\" {\n" + c.a + "\n}\n step \"b\" {\n" + c.b + "\n}\n}\n"
		p, err := language.Parse([]language.Source{{Name: "a", Text: []byte(text)}}, modules())
		if (err != nil) != c.problem || err == nil && (len(p.Warnings) > 0) != c.warning {
			t.Errorf("%v, want a problem: %v, a warning: %v\n%s", err, c.problem, c.warning, text)
		}
	}
}

// TestParseWarnsOfJinja: Go templates for other programs have braces too.
func TestParseWarnsOfJinja(t *testing.T) {
	for text, warnings := range map[string]int{"/{{ item }}": 1, "/{{inventory_hostname}}": 1, "/{{ .item }}": 0, "/{{ $labels.item }}": 0} {
		p, err := language.Parse([]language.Source{{Name: "a", Text: []byte("circuit \"a\" {\n hosts = {}\n step \"a\" {\n file { path = \"" + text + "\" }\n}\n}\n")}}, modules())
		if err != nil || len(p.Warnings) != warnings {
			t.Errorf("%s: %v, %v", text, p.Warnings, err)
		}
	}
}

func TestParseUnusedHandler(t *testing.T) {
	text := strings.Replace(fine, "notify = handler.reload", "", 1)
	p, err := language.Parse([]language.Source{{Name: "a", Text: []byte(text)}, {Name: "b", Text: []byte(database)}}, modules())
	if err != nil || len(p.Warnings) != 1 || len(p.Circuit("web").Handlers) != 0 {
		t.Errorf("%v, warnings %v, handlers %v", err, p.Warnings, p.Circuit("web").Handlers)
	}
}

// TestParseBetweenFiles checks the problems that only both files together have.
func TestParseBetweenFiles(t *testing.T) {
	for name, texts := range map[string][]string{
		"a step of a circuit that does not exist": {fine},
		"two circuits with the same name":         {database, database},
	} {
		var sources []language.Source
		for i, text := range texts {
			sources = append(sources, language.Source{Name: string(rune('a' + i)), Text: []byte(text)})
		}
		var problems language.Diagnostics
		if _, err := language.Parse(sources, modules()); !errors.As(err, &problems) || len(problems) != 1 {
			t.Errorf("%s: %v, want one problem", name, err)
		}
	}
}

// TestModuleNameIsAPath: the name becomes a part of paths, so tf-hosts would write files outside of its directory.
func TestModuleNameIsAPath(t *testing.T) {
	for file, text := range map[string]string{
		"main.tf":      `module "../../x" { source = "./in" }`,
		"main.tf.json": `{"module": {"../../x": {"source": "./in"}}}`,
	} {
		_, err := language.Parse([]language.Source{{Name: file, Text: []byte(text)}}, modules())
		if err == nil || !strings.Contains(err.Error(), "../../x") {
			t.Errorf("%s: %v, want an error that names the module", file, err)
		}
	}
}

func TestStepCannotDependOnALaterOne(t *testing.T) {
	const text = `circuit "a" {
  hosts = { a = "192.0.2.1" }
  step "first" {
    %s
    command { %s }
  }
  step "second" {
    depends_on = [step.first]
    command { triggers = { a = conn3x_command.a__first["a"].revision } }
  }
}
`
	for _, c := range []struct {
		dependsOn, triggers string
		ok                  bool
	}{
		{"", "", true},
		{"depends_on = [step.second]", "", false},
		{"depends_on = [step.first]", "", false},
		{"", `triggers = { a = conn3x_command.a__second["a"].revision }`, false},
	} {
		_, err := language.Parse([]language.Source{{Name: "a", Text: fmt.Appendf(nil, text, c.dependsOn, c.triggers)}}, modules())
		if (err == nil) != c.ok {
			t.Errorf("%s %s: %v, want success: %v", c.dependsOn, c.triggers, err, c.ok)
		}
	}
}

func TestFormat(t *testing.T) {
	got, err := language.Format(language.Source{Name: "a", Text: []byte("circuit \"a\" {\nhosts = {}\nstep \"b\" {\ncommand {\ncommand=\"x\"\ntriggers={}\n}\n}\n}\n")})
	want := "circuit \"a\" {\n  hosts = {}\n  step \"b\" {\n    command {\n      command  = \"x\"\n      triggers = {}\n    }\n  }\n}\n"
	if err != nil || string(got) != want {
		t.Errorf("%v, %s", err, got)
	}
	if again, err := language.Format(language.Source{Name: "a", Text: got}); err != nil || !bytes.Equal(again, got) {
		t.Errorf("formatting it again returns %s, %v", again, err)
	}
	var problems language.Diagnostics
	if _, err := language.Format(language.Source{Name: "a", Text: []byte("circuit {")}); !errors.As(err, &problems) || problems[0].Range.File != "a" {
		t.Errorf("the error is %v", err)
	}
}

// FuzzParse: the parser does not panic, and the positions of expressions are right.
func FuzzParse(f *testing.F) {
	for _, pattern := range []string{"testdata/*.circuit.hcl", "../../../tfgen/testdata/circuit/*.circuit.hcl"} {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			f.Fatalf("%s: %d files, %v", pattern, len(files), err)
		}
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				f.Fatal(err)
			}
			f.Add(text)
		}
	}
	f.Add([]byte(fine + database))
	f.Fuzz(func(t *testing.T, text []byte) {
		s := language.Source{Name: "fuzz", Text: text}
		p, err := language.Parse([]language.Source{s}, modules())
		if err != nil {
			var problems language.Diagnostics
			if !errors.As(err, &problems) || len(problems) == 0 || err.Error() == "" {
				t.Fatalf("the error is %v", err)
			}
			return
		}
		for _, c := range p.Circuits {
			for _, step := range c.Steps {
				for _, a := range step.Args {
					r := a.Value.Range
					if string(text[r.Start.Byte:r.End.Byte]) != a.Value.Src {
						t.Fatalf("%q is not the text at %s", a.Value.Src, r)
					}
				}
			}
		}
		if _, err := language.Format(s); err != nil {
			t.Fatalf("Parse accepts it, but Format does not: %v", err)
		}
	})
}

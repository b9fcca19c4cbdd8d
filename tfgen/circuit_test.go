package tfgen_test

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/tfgen"
)

// modules returns the modules that the examples of the specification use.
func modules() language.Modules {
	module := func(name, resource, required string, more ...string) language.Module {
		m := language.Module{Name: name, Resource: "conn3x_" + resource}
		if required != "" {
			m.Arguments = append(m.Arguments, language.ModuleArgument{Name: required, Required: true, Identity: true})
		}
		for _, name := range append(more, "on_remove") {
			m.Arguments = append(m.Arguments, language.ModuleArgument{Name: name})
		}
		return m
	}
	all := language.Modules{
		Steps: []language.Module{
			module("file", "file", "path", "content", "content_wo", "source", "mode"),
			module("template", "file", "destination", "source", "vars", "write_only", "mode"),
			module("package", "package", "name", "version"),
			module("service", "service", "name", "state", "enabled"),
			module("line", "line", "path", "regexp", "line"),
			module("reboot", "reboot", "", "triggers", "timeout"),
			module("command", "command", "", "command", "triggers", "environment"),
			module("ufw", "ufw_rule", "rule", "to_port", "proto"),
		},
		Handlers: []language.Module{module("service", "service_action", "name", "action")},
	}
	for i := range all.Steps {
		for j, a := range all.Steps[i].Arguments {
			all.Steps[i].Arguments[j].LocalPath = a.Name == "source"
		}
	}
	return all
}

func compile(t testing.TB, o tfgen.CircuitOptions, sources ...language.Source) []tfgen.Generated {
	t.Helper()
	p, err := language.Parse(sources, modules())
	if err != nil {
		t.Fatal(err)
	}
	all, err := tfgen.Circuits(p, o)
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// block returns the body of a resource.
func block(t *testing.T, text, kind, name string) string {
	t.Helper()
	header := `resource "` + kind + `" "` + name + `" {`
	_, rest, ok := strings.Cut(text, header)
	body, _, end := strings.Cut(rest, "\n}")
	if !ok || !end {
		t.Fatalf("there is no %s in\n%s", header, text)
	}
	return body + "\n"
}

func wantLines(t *testing.T, text string, lines ...string) {
	t.Helper()
	for _, line := range lines {
		if !strings.Contains(text, line+"\n") {
			t.Errorf("the line is missing: %s\nin\n%s", line, text)
		}
	}
}

// TestCircuitOfTheStateLayout uses the example of spec 001.
func TestCircuitOfTheStateLayout(t *testing.T) {
	text := string(compile(t, tfgen.CircuitOptions{}, source(t, "motd.circuit.hcl"))[0].Text)
	if got := resources(text); !slices.Equal(got, []string{"conn3x_file.web__motd"}) {
		t.Errorf("the resources are %q", got)
	}
	wantLines(t, block(t, text, "conn3x_file", "web__motd"),
		"  for_each = local.conn3x_web__keys",
		`  path = "/etc/motd"`, `  content = "Managed by Conn3x\n"`,
		"    host = local.conn3x_web__ssh[each.key].host", "    port = local.conn3x_web__ssh[each.key].port",
		"    user = local.conn3x_web__ssh[each.key].user", "    become = local.conn3x_web__ssh[each.key].become")
	wantLines(t, text,
		`    web1 = "203.0.113.10"`, `    web2 = { address = "203.0.113.11", port = 2222 }`,
		"      port = host.port", `      user = "deploy"`, "      become = true")
	if strings.Contains(text, "depends_on") {
		t.Errorf("a step without one before depends on something:\n%s", text)
	}
	if strings.Contains(text, "private_key_file = host.") {
		t.Error("a setting that nobody sets is in the merged login")
	}
}

// TestCircuitOfTheReboot uses the example of spec 000: a step watches the revision of another one.
func TestCircuitOfTheReboot(t *testing.T) {
	text := string(compile(t, tfgen.CircuitOptions{}, source(t, "reboot.circuit.hcl"))[0].Text)
	if got := resources(text); !slices.Equal(got, []string{"conn3x_line.app__kernel_args", "conn3x_reboot.app__reboot"}) {
		t.Errorf("the resources are %q", got)
	}
	wantLines(t, block(t, text, "conn3x_line", "app__kernel_args"),
		`  path = "/etc/default/grub"`, `  regexp = "^GRUB_CMDLINE_LINUX="`, `  line = "GRUB_CMDLINE_LINUX=\"quiet\""`)
	wantLines(t, block(t, text, "conn3x_reboot", "app__reboot"),
		"  for_each = local.conn3x_app__keys",
		"  triggers = { args = conn3x_line.app__kernel_args[each.key].revision }",
		"  depends_on = [local.conn3x_app__after_kernel_args]")
	wantLines(t, text, "  conn3x_app__after_kernel_args = length(conn3x_line.app__kernel_args)")
}

// TestCircuitTriggersOfAHandler requires the triggers of spec 000, sorted by the names of the steps.
func TestCircuitTriggersOfAHandler(t *testing.T) {
	text := string(compile(t, tfgen.CircuitOptions{}, source(t, "handlers.circuit.hcl"))[0].Text)
	wantLines(t, block(t, text, "conn3x_service_action", "web__reload"),
		"  for_each = local.conn3x_web__keys", `  name = "nginx"`, `  action = "reload"`,
		"  triggers = [\n    conn3x_file.web__config[each.key].revision,\n"+
			`    { for k, v in conn3x_package.web__tools : k => v.revision if startswith(k, "${each.key}/") },`+"\n  ]",
		"    host = local.conn3x_web__ssh[each.key].host",
		"  depends_on = [local.conn3x_web__after_rule]")
	if strings.Contains(text, "web__alone") {
		t.Error("a handler that no step notifies has a resource")
	}
	wantLines(t, block(t, text, "conn3x_package", "web__tools"),
		"  for_each = local.conn3x_web__items_tools", "  name = each.value.key",
		"    host = local.conn3x_web__ssh[each.value.host].host")
	wantLines(t, block(t, text, "conn3x_file", "web__config"),
		"  depends_on = [local.conn3x_web__after_tools]",
		"  content = templatefile(\"nginx.tmpl\",\n    { name = local.conn3x_web__host[each.key].key, port = 80 })")
	wantLines(t, block(t, text, "conn3x_ufw_rule", "web__rule"), `  rule = "allow"`)
}

func TestCircuitUnchained(t *testing.T) {
	text := string(compile(t, tfgen.CircuitOptions{Unchained: true}, source(t, "handlers.circuit.hcl"))[0].Text)
	if strings.Contains(text, "__after_") || strings.Contains(text, "depends_on") {
		t.Errorf("the steps are ordered:\n%s", text)
	}
}

func source(t testing.TB, name string) language.Source {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata/circuit", name))
	if err != nil {
		t.Fatal(err)
	}
	return language.Source{Name: name, Text: text}
}

// resources returns the addresses of all resources in order.
func resources(text string) []string {
	var all []string
	for _, m := range regexp.MustCompile(`(?m)^resource "(.*)" "(.*)" \{`).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1]+"."+m[2])
	}
	return all
}

func TestGoldenCircuits(t *testing.T) {
	files, err := filepath.Glob("testdata/circuit/*.circuit.hcl")
	if err != nil || len(files) < 4 {
		t.Fatalf("%d circuits, %v", len(files), err)
	}
	for _, file := range files {
		name := filepath.Base(file)
		t.Run(name, func(t *testing.T) {
			o := tfgen.CircuitOptions{Instances: func(string) []string { return []string{"old/from-state", "other/x"} }}
			if name == "expressions.circuit.hcl" {
				o.Folder = func(string) string { return "../site" }
			}
			got := compile(t, o, source(t, name))[0].Text
			golden := strings.TrimSuffix(file, ".circuit.hcl") + ".golden.tf"
			if *update {
				if err := os.WriteFile(golden, got, 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(golden)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(string(want), string(got)); diff != "" {
				t.Errorf("%s differs (-want +got); -update writes it:\n%s", golden, diff)
			}
		})
	}
}

// TestCircuitSourceMap requires a source for every generated byte. Copied parts must be equal.
func TestCircuitSourceMap(t *testing.T) {
	src := source(t, "expressions.circuit.hcl")
	g := compile(t, tfgen.CircuitOptions{Folder: func(string) string { return "../site" }}, src)[0]
	at := 0
	for _, s := range g.Map {
		if s.Start != at {
			t.Fatalf("bytes %d to %d have no source", at, s.Start)
		}
		at = s.End
		if s.Exact && !bytes.HasPrefix(src.Text[s.From.Start.Byte:], g.Text[s.Start:s.End]) {
			t.Errorf("%q is not the text at %s", g.Text[s.Start:s.End], s.From)
		}
		if n := 1 + bytes.Count(src.Text[:s.From.Start.Byte], []byte("\n")); n != s.From.Start.Line {
			t.Errorf("%s is on line %d", s.From, n)
		}
	}
	if at != len(g.Text) {
		t.Errorf("%d of %d bytes are mapped", at, len(g.Text))
	}
	for _, word := range []string{"local.who", "after_item", "mode = ", "{ word = "} {
		generated := bytes.Index(g.Text, []byte(word))
		written := bytes.Index(src.Text, []byte(word))
		if generated < 0 || written < 0 {
			t.Fatalf("%q is missing", word)
		}
		r, ok := g.Map.Place(g.Text, generated+2)
		wantLine := 1 + bytes.Count(src.Text[:written], []byte("\n"))
		if !ok || r.File != src.Name || r.Start.Line != wantLine {
			t.Errorf("%q comes from %s (%v), want line %d", word, r, ok, wantLine)
		}
		line := 1 + bytes.Count(g.Text[:generated], []byte("\n"))
		r, ok = g.Map.Line(g.Text, line)
		if !ok {
			t.Errorf("line %d has no source", line)
		}
		if word == "{ word = " && r.Start.Line != wantLine { // an error in vars is not one in source
			t.Errorf("line %d comes from line %d, want %d", line, r.Start.Line, wantLine)
		}
	}
}

func TestCircuitMovesRefused(t *testing.T) {
	const web = `
circuit "web" {
  hosts = { web1 = "192.0.2.1" }
  step "motd" {
    file { path = "/etc/motd" }
  }
  step "tools" {
    for_each = var.tools
    package { name = item.key }
  }
}
`
	for name, c := range map[string]struct{ moved, want string }{
		"still there": {`from = circuit.web.step.motd
 to = circuit.web.step.tools`, `step "motd" of circuit "web" still exists`},
		"nowhere": {`from = circuit.web.step.a
 to = circuit.web.step.b`, `there is no step "b" in circuit "web"`},
		"circuit nowhere": {`from = circuit.a
 to = circuit.b`, `there is no circuit "b"`},
		"host still there": {`from = circuit.web.host.web1
 to = circuit.web.host.web2`, `host "web1" of circuit "web" still exists`},
		"unknown items": {`from = circuit.web.host.old
 to = circuit.web.host.web1`, `the items of step "tools" are not known`},
	} {
		t.Run(name, func(t *testing.T) {
			p, err := language.Parse([]language.Source{{Name: "web.circuit.hcl", Text: []byte(web + "moved {\n" + c.moved + "\n}\n")}}, modules())
			if err != nil {
				t.Fatal(err)
			}
			_, err = tfgen.Circuits(p, tfgen.CircuitOptions{})
			if err == nil || !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), "web.circuit.hcl:1") {
				t.Errorf("the error is %v, want %q", err, c.want)
			}
		})
	}
}

// The provider's configuration contains the logins and checks of circuits, which it needs
// before a refresh. Values that depend on a step are left out, since they would create a
// dependency cycle.
func TestCircuitLoginsInTheProvider(t *testing.T) {
	const web, db = "circuit \"web\" {\n  hosts = { a = \"192.0.2.1\" }\n}\n", "circuit \"db\" {\n  hosts = HOSTS\n}\n"
	const file = "circuits_logins_override.tf"
	for _, row := range []struct{ text, want string }{
		{web, ", values(local.conn3x_web__ssh)"},
		{web + strings.Replace(db, "HOSTS", "var.hosts", 1), ", values(local.conn3x_web__ssh), values(local.conn3x_db__ssh)"},
		{strings.Replace(db, "HOSTS", "local.hosts", 1) + "locals {\n  hosts = { for k, v in cloud_server.x : k => v.address }\n  other = conn3x_file.x.sha256\n}\nresource \"cloud_server\" \"x\" {\n}\n", ", values(local.conn3x_db__ssh)"},
		{web + strings.Replace(db, "HOSTS", "local.hosts", 1) + "locals {\n  hosts = { for k, v in cloud_server.x : k => v.address }\n}\nresource \"cloud_server\" \"x\" {\n  depends_on = [conn3x_file.web__x]\n}\n", ", values(local.conn3x_web__ssh)"},
		{web + strings.Replace(db, "HOSTS", "module.x.hosts", 1), ", values(local.conn3x_web__ssh)"},
		{strings.Replace(db, "HOSTS", "module.x.hosts", 1), ""},
		{web + strings.Replace(db, "HOSTS", "local.hosts", 1) + "locals {\n  hosts = { for k, v in data.conn3x_host.x : k => v.ipv4 }\n}\ndata \"conn3x_host\" \"x\" {\n}\n", ", values(local.conn3x_web__ssh)"},
	} {
		got := ""
		for _, g := range compile(t, tfgen.CircuitOptions{}, language.Source{Name: "x.circuit.hcl", Text: []byte(row.text)}) {
			if g.Name == file {
				got = string(g.Text)
			}
		}
		want := ""
		if row.want != "" {
			want = "provider \"conn3x\" {\n  circuits = concat([]" + row.want + ")\n}\n"
		}
		if got != want {
			t.Errorf("for\n%s\nthe provider has the configuration %q, want %q", row.text, got, want)
		}
	}
}

// OpenTofu reads a probe in the plan only if it depends on the resources themselves, and not on local values.
func TestProbeWaitsForTheStepsBeforeIt(t *testing.T) {
	text := string(compile(t, tfgen.CircuitOptions{}, language.Source{Name: "x.circuit.hcl", Text: []byte(`circuit "web" {
  hosts = { a = "192.0.2.1" }
  step "one" {
    command { command = "one" }
  }
  step "two" {
    file { path = "/two" }
  }
  probe "up" {
    command = "up ${each.key}"
  }
  step "three" {
    only_if  = item.value == "x" && data.conn3x_command.web__up[each.key].exit_code == 0
    for_each = ["x"]
    command { command = "three" }
  }
}
`)})[0].Text)
	_, probe, _ := strings.Cut(text, `data "conn3x_command" "web__up" {`)
	wantLines(t, probe, "  for_each = local.conn3x_web__keys", `  command = "up ${each.key}"`,
		"  depends_on = [conn3x_command.web__one, conn3x_file.web__two]")
	wantLines(t, block(t, text, "conn3x_command", "web__three"),
		`  only_if = each.value.value == "x" && data.conn3x_command.web__up[each.value.host].exit_code == 0`)
}

// The provider's configuration cannot use its data sources, so checks that need them are in a data source.
func TestLateChecks(t *testing.T) {
	step := func(name, check string) string {
		return "  step \"" + name + "\" {\n    command {\n      command = \"x\"\n      unless = " + check + "\n    }\n  }\n"
	}
	all := modules()
	for i, m := range all.Steps {
		if m.Name == "command" {
			all.Steps[i].Arguments = append(m.Arguments, language.ModuleArgument{Name: "unless", InCheck: "unless"})
		}
	}
	program, err := language.Parse([]language.Source{{Name: "x.circuit.hcl", Text: []byte("data \"conn3x_host\" \"x\" {\n}\nlocals {\n  dir = data.conn3x_host.x.os_id\n}\ncircuit \"web\" {\n  hosts = { a = \"192.0.2.1\" }\n" +
		step("early", `"early"`) + step("facts", "local.dir") + step("step", "conn3x_command.web__early[each.key].revision") + "}\n")}}, all)
	if err != nil {
		t.Fatal(err)
	}
	generated, err := tfgen.Circuits(program, tfgen.CircuitOptions{})
	if err != nil {
		t.Fatal(err)
	}
	text := string(generated[0].Text)
	for name, check := range map[string]string{"web": "tostring(local.dir)", "web__step": "tostring(conn3x_command.web__early[host.key].revision)"} {
		_, late, _ := strings.Cut(text, `data "conn3x_logins" "`+name+`" {`)
		late, _, _ = strings.Cut(late, "\n}")
		if !strings.Contains(late, check) || strings.Count(late, "unless") != 1 {
			t.Errorf("the data source %s has %q, want only %s", name, late, check)
		}
	}
	for name, on := range map[string]string{"early": "[data.conn3x_logins.web]", "facts": "[local.conn3x_web__after_early]", "step": "[local.conn3x_web__after_facts, data.conn3x_logins.web__step]"} {
		wantLines(t, block(t, text, "conn3x_command", "web__"+name), "  depends_on = "+on)
	}
}

// A login module has what the logins need, and nothing that could make the provider wait for a step.
func TestLoginModule(t *testing.T) {
	parse := func(text string) *language.Program {
		p, err := language.Parse([]language.Source{{Name: "x.circuit.hcl", Text: []byte(text)}}, modules())
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	text, needs := tfgen.Logins(parse(`
variable "hosts" {
  type = any
  validation {
    condition     = var.other
    error_message = "no"
  }
}
variable "other" {}
locals {
  hosts = { for k, v in var.hosts : k => v }
  other = cloud_server.x
}
resource "cloud_server" "x" {}
circuit "web" {
  hosts = local.hosts
  step "one" {
    file { path = var.other }
  }
}
circuit "late" {
  hosts = cloud_server.x.hosts
}
`), tfgen.CircuitOptions{})
	if !slices.Equal(needs, []string{"hosts"}) {
		t.Errorf("the module needs %q", needs)
	}
	wantLines(t, string(text.Text), "variable \"hosts\" {\n  type = any\n}", "  hosts = { for k, v in var.hosts : k => v }", "  value = concat([], values(local.conn3x_web__ssh))")
	for _, word := range []string{"other", "late", "cloud_server", "resource"} {
		if strings.Contains(string(text.Text), word) {
			t.Errorf("the module has %s:\n%s", word, text.Text)
		}
	}

	for call, want := range map[string]string{
		"hosts = { a = \"192.0.2.1\" }\n  other = conn3x_file.x.sha256\n  depends_on = [conn3x_file.x]": "module.conn3x_logins_m.logins",
		"hosts = conn3x_file.x.hosts":              "",
		"hosts = each.value\n  for_each = var.all": "[for conn3x_module in module.conn3x_logins_m : conn3x_module.logins]...",
	} {
		got := ""
		for _, g := range compile(t, tfgen.CircuitOptions{Logins: map[string][]string{"m": {"hosts"}}}, language.Source{Name: "x.circuit.hcl", Text: []byte("module \"m\" {\n  " + call + "\n}\n")}) {
			if strings.HasPrefix(g.Name, "circuits_logins") {
				got += string(g.Text)
			}
		}
		if !strings.Contains(got, want) || want == "" && got != "" || strings.Contains(got, "conn3x_file") {
			t.Errorf("the call with %s gives\n%s", call, got)
		}
	}
}

package steps

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/circuit/language"
)

// wantsMode is a step of a pass that wants mode 0640 of a target, after other steps.
func wantsMode(name string, m *memory, after ...int) *PassStep {
	return &PassStep{Step: m.step(name, Wanted{Values: Values{"mode": "0640"}}), After: after}
}

// acts is a step that only acts when the steps in on change.
func acts(name string, m *memory, on ...int) *PassStep {
	m.state.Exists = true
	return &PassStep{Step: m.step(name, Wanted{}), After: on, On: on}
}

// runPass runs a pass on this machine. It returns the planned actions, the outcomes, and the results.
func runPass(t *testing.T, ctx context.Context, steps ...*PassStep) (planned, outcomes string, results []PassResult) {
	t.Helper()
	list := func(all []PassResult, word func(PassResult) string) string {
		var words []string
		for _, r := range all {
			words = append(words, r.Name+" "+word(r))
		}
		return strings.Join(words, ", ")
	}
	results, err := (&Pass{steps}).Run(ctx, NewHost(Config{}), PassOptions{Planned: func(all []PassResult) {
		planned = list(all, func(r PassResult) string { return string(r.Plan.Action) })
	}})
	if err != nil {
		t.Fatal(err)
	}
	return planned, list(results, func(r PassResult) string { return string(r.Outcome()) }), results
}

func TestPassSkipsWhatComesAfterAFailure(t *testing.T) {
	_, outcomes, results := runPass(t, t.Context(),
		wantsMode("a", &memory{err: errors.New("disk full")}), wantsMode("b", &memory{}, 0), wantsMode("c", &memory{}, 1), wantsMode("d", &memory{}))
	if outcomes != "a failed, b skipped, c skipped, d changed" || PassOutcome(results) != Failed {
		t.Errorf("%s; the pass %s", outcomes, PassOutcome(results))
	}
}

// A script of a package rewrites the file of an earlier step.
func TestPassFindsWhatALaterStepUndid(t *testing.T) {
	file := &memory{}
	pkg := &memory{after: func() { file.state.Values["mode"] = "0600" }}
	_, outcomes, results := runPass(t, t.Context(), wantsMode("file", file), wantsMode("package", pkg))
	want := []Difference{{"mode", "0640", "0600"}}
	if diff := cmp.Diff(want, results[0].Unverified()); outcomes != "file failed, package changed" || diff != "" || len(file.applied) != 1 {
		t.Errorf("%s after %d tries; (-want +got)\n%s", outcomes, len(file.applied), diff)
	}
}

// A unit exists only after its package is installed, and perhaps not even then.
func TestPassPlansAgainAfterAnEarlierStep(t *testing.T) {
	for _, brings := range []bool{true, false} {
		unit := &memory{}
		pkg := &memory{after: func() {
			if brings {
				unit.state = Reading{Exists: true, Values: Values{"mode": "0600"}}
			}
		}}
		service := &PassStep{Step: unit.step("service", Wanted{Values: Values{"mode": "0640"}, Impossible: map[Action]string{Create: "no such unit"}}), After: []int{0}}
		planned, outcomes, results := runPass(t, t.Context(), wantsMode("package", pkg), service)
		if planned != "package create, service update" || outcomes != "package changed, service "+map[bool]string{true: "changed", false: "failed"}[brings] {
			t.Errorf("brings the unit: %v: planned %s, was %s", brings, planned, outcomes)
		}
		if !brings && !errors.Is(results[1].Err, ErrImpossible) {
			t.Errorf("error = %v", results[1].Err)
		}
	}
}

func TestPassActsOnlyOnAChange(t *testing.T) {
	file, service, reload := &memory{}, &memory{state: Reading{Exists: true, Values: Values{"mode": "0640"}}}, &memory{}
	all := []*PassStep{wantsMode("file", file), wantsMode("service", service, 0), acts("reload", reload, 0, 1)}
	planned, outcomes, _ := runPass(t, t.Context(), all...)
	if planned != "file create, service none, reload update" || outcomes != "file changed, service converged, reload changed" {
		t.Errorf("planned %s, was %s", planned, outcomes)
	}
	if _, outcomes, _ := runPass(t, t.Context(), all...); outcomes != "file converged, service converged, reload converged" || len(reload.applied) != 1 {
		t.Errorf("second pass: %s, %d reloads", outcomes, len(reload.applied))
	}
}

// The next pass finds the file as wanted, so nothing would trigger the reload.
func TestPassReportsAMissedTrigger(t *testing.T) {
	for _, changes := range []bool{true, false} {
		file := &memory{}
		if !changes {
			file.state = Reading{Exists: true, Values: Values{"mode": "0640"}}
		}
		_, outcomes, results := runPass(t, t.Context(), wantsMode("file", file), wantsMode("broken", &memory{err: errors.New("disk full")}), acts("reload", &memory{}, 0, 1))
		if !strings.HasSuffix(outcomes, "reload skipped") || strings.Contains(results[2].Plan.Reason, "by hand") != changes {
			t.Errorf("the file changed: %v: %s: %q", changes, outcomes, results[2].Plan.Reason)
		}
	}
}

func TestPassFinishesTheCurrentStepAndStops(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var all []*PassStep
	for i := range 6 {
		m := &memory{}
		if i == 2 {
			m.after = cancel
		}
		all = append(all, wantsMode(fmt.Sprint(i), m))
	}
	if _, outcomes, _ := runPass(t, ctx, all...); outcomes != "0 changed, 1 changed, 2 changed, 3 skipped, 4 skipped, 5 skipped" {
		t.Error(outcomes)
	}
}

// bench is a directory of this machine for circuits.
type bench struct {
	t   *testing.T
	dir string
}

func newBench(t *testing.T) *bench { return &bench{t: t, dir: t.TempDir()} }

func (b *bench) path(name string) string { return filepath.Join(b.dir, name) }

func (b *bench) write(name, text string, mode os.FileMode) {
	b.t.Helper()
	if err := errors.Join(os.WriteFile(b.path(name), []byte(text), mode), os.Chmod(b.path(name), mode)); err != nil {
		b.t.Fatal(err)
	}
}

func (b *bench) read(name string) string {
	b.t.Helper()
	text, err := os.ReadFile(b.path(name))
	if err != nil {
		b.t.Fatal(err)
	}
	return string(text)
}

// load reads the steps and handlers of a circuit. DIR is the directory.
func (b *bench) load(steps, more string) (*Pass, error) {
	b.t.Helper()
	text := "circuit \"web\" {\nhosts = { web1 = \"192.0.2.1\" }\n" + steps + "\n}\n" + more
	source := language.Source{Name: b.path("web.circuit.hcl"), Text: []byte(strings.ReplaceAll(text, "DIR", b.dir))}
	program, err := language.Parse([]language.Source{source}, CircuitModules())
	if err != nil {
		b.t.Fatal(err)
	}
	return NewPass(program, "")
}

// pass runs a circuit on this machine. It returns the outcome, and the results by name.
func (b *bench) pass(steps, more string) (Outcome, map[string]PassResult) {
	b.t.Helper()
	p, err := b.load(steps, more)
	if err != nil {
		b.t.Fatal(err)
	}
	results, err := p.Run(b.t.Context(), NewHost(Config{}), PassOptions{})
	if err != nil {
		b.t.Fatal(err)
	}
	byName := map[string]PassResult{}
	for _, r := range results {
		byName[r.Name] = r
	}
	return PassOutcome(results), byName
}

func TestAttributesThatAreNotSetStay(t *testing.T) {
	b := newBench(t)
	b.write("page", "written by hand", 0o751)
	before, err := os.Stat(b.path("page"))
	if err != nil {
		t.Fatal(err)
	}
	outcome, _ := b.pass(`step "page" {
  file {
    path = "DIR/page"
    mode = "0640"
  }
}`, "")
	after, err := os.Stat(b.path("page"))
	if err != nil {
		t.Fatal(err)
	}
	if outcome != Changed || after.Mode().Perm() != 0o640 || b.read("page") != "written by hand" || !after.ModTime().Equal(before.ModTime()) {
		t.Errorf("%s: mode %o, content %q, changed at %s", outcome, after.Mode().Perm(), b.read("page"), after.ModTime())
	}
	b.write("page", "written by hand", 0o751)
	b.pass(`step "page" {
  file {
    path    = "DIR/page"
    content = "configured"
  }
}`, "")
	if after, err = os.Stat(b.path("page")); err != nil || after.Mode().Perm() != 0o751 || b.read("page") != "configured" {
		t.Errorf("mode %o (%v), content %q", after.Mode().Perm(), err, b.read("page"))
	}
}

// A hook reverts a mode after it was set. The pass fails and does not try again; the next one corrects it.
func TestModeThatAHookRevertsIsUnverified(t *testing.T) {
	b := newBench(t)
	const steps = `step "page" {
  file {
    path    = "DIR/page"
    content = "page"
    mode    = "0640"
  }
}
step "hook" {
  command {
    command = "chmod 600 DIR/page; echo ran >>DIR/hook"
    creates = "DIR/hook"
  }
}`
	outcome, results := b.pass(steps, "")
	if diff := cmp.Diff([]Difference{{"mode", "0640", "0600"}}, results["web.page"].Unverified()); outcome != Failed || diff != "" {
		t.Errorf("%s (-want +got)\n%s", outcome, diff)
	}
	if info, err := os.Stat(b.path("page")); err != nil || info.Mode().Perm() != 0o600 || b.read("hook") != "ran\n" {
		t.Errorf("the mode was set again in the same pass (%v), or the hook ran %q", err, b.read("hook"))
	}
	for _, want := range []Outcome{Changed, Converged} {
		if outcome, _ := b.pass(steps, ""); outcome != want {
			t.Errorf("the next pass %s, want %s", outcome, want)
		}
	}
}

// unless was only checked once, before anything had changed: the command ran although it was not needed, or
// did not run at all.
func TestUnlessIsCheckedAgainAfterAChange(t *testing.T) {
	b := newBench(t)
	outcome, _ := b.pass(`step "flag" {
  file {
    path    = "DIR/flag"
    content = ""
  }
}
step "not_needed" {
  command {
    command = "echo not needed >>DIR/ran"
    unless  = "test -e DIR/flag"
  }
}
step "needed" {
  command {
    command = "touch DIR/made; echo needed >>DIR/ran"
    unless  = "test ! -e DIR/flag || test -e DIR/made"
  }
}`, "")
	if got := b.read("ran"); got != "needed\n" || outcome != Changed {
		t.Errorf("%s; the commands wrote %q", outcome, got)
	}
}

// The expressions that need no OpenTofu.
func TestPassEvaluatesExpressions(t *testing.T) {
	b := newBench(t)
	b.write("page.tmpl", "%{ for n in names ~}${upper(n)} %{ endfor }on ${host}\n", 0o600)
	b.write("text", "from a file\n", 0o600)
	const steps = `step "page" {
  template {
    destination = "DIR/page"
    source      = "page.tmpl"
    vars        = { names = local.names, host = host.key }
  }
}
step "each" {
  for_each = toset([for n in local.names : "${n}!"])
  file {
    path    = "DIR/${item.key}"
    content = format("%s at %s\n", each.key, host.address)
  }
}
step "text" {
  file {
    path    = "${path.module}/copy"
    content = file("text")
  }
}
step "source" {
  file {
    path   = "DIR/source"
    source = "text"
  }
}`
	outcome, _ := b.pass(steps, "locals {\n  names = [\"a\", local.b]\n  b = trimspace(\" b \")\n}\n")
	if outcome != Changed {
		t.Fatal(outcome)
	}
	got := b.read("page") + b.read("a!") + b.read("b!") + b.read("copy") + b.read("source")
	if want := "A B on web1\nweb1 at 192.0.2.1\nweb1 at 192.0.2.1\nfrom a file\nfrom a file\n"; got != want {
		t.Errorf("the files contain %q, want %q", got, want)
	}
}

func TestPassFollowsWhenAndRunOnce(t *testing.T) {
	const text = `circuit "web" {
  hosts = { b = "192.0.2.2", a = "192.0.2.1" }
  step "first" {
    run_once = true
    command { command = "true" }
  }
  step "named" {
    run_once = true
    on       = ON
    notify   = [handler.restart]
    command { command = "true" }
  }
  step "items" {
    for_each = ["a", "b"]
    when     = WHEN
    command { command = "true" }
  }
  handler "restart" {
    when = each.key == "b"
    service { name = "app" }
  }
}`
	for _, c := range []struct{ host, on, when, want string }{
		{"a", `"b"`, "item.key == each.key", `web.first web.items["a"]`},
		{"192.0.2.2", `"b"`, "item.key == each.key", `web.named web.items["b"] web.restart`},
		{"a", `"b"`, "item.key", "error"},
		{"a", `lower("C")`, "true", "error"},
		{"stranger", `"b"`, "true", "error"},
	} {
		source := language.Source{Name: "web.circuit.hcl", Text: []byte(strings.NewReplacer("ON", c.on, "WHEN", c.when).Replace(text))}
		program, err := language.Parse([]language.Source{source}, CircuitModules())
		if err != nil {
			t.Fatal(err)
		}
		names := []string{"error"}
		if pass, err := NewPass(program, c.host); err == nil {
			names = nil
			for _, s := range pass.steps {
				names = append(names, s.Name)
			}
		}
		if got := strings.Join(names, " "); got != c.want {
			t.Errorf("host %s, on = %s, when = %s: the pass has %s, want %s", c.host, c.on, c.when, got, c.want)
		}
	}
}

func TestPassWaitsForTheHandlersOfACircuit(t *testing.T) {
	const head = "hosts = { a = \"192.0.2.1\" }\nssh {\nuser = \"root\"\n}\nstep \"s\" {\ncommand {\ncommand = \"true\"\n}\n"
	text := "circuit \"app\" {\n" + head + "depends_on = [circuit.db]\n}\n}\n" +
		"circuit \"db\" {\n" + head + "notify = [\"h\"]\n}\nhandler \"h\" {\nservice {\nname = \"db\"\n}\n}\n}\n"
	program, err := language.Parse([]language.Source{{Name: "a.circuit.hcl", Text: []byte(text)}}, CircuitModules())
	if err != nil {
		t.Fatal(err)
	}
	p, err := NewPass(program, "a")
	if err != nil || len(p.steps) != 3 || p.steps[1].Name != "db.h" {
		t.Errorf("%+v, %v", p, err)
	}
}

// Everything that needs OpenTofu is named at once.
func TestPassNamesWhatNeedsOpenTofu(t *testing.T) {
	b := newBench(t)
	_, err := b.load(`step "a" {
  depends_on = [terraform_data.x]
  file {
    path    = "/a"
    content = "${var.text} ${data.http.page.body} ${module.m.out}"
  }
}
step "b" {
  command {
    command  = "b"
    triggers = { a = conn3x_file.web__a["web1"].revision }
  }
}`, "variable \"text\" {}\nresource \"terraform_data\" \"x\" {}\n")
	var problems language.Diagnostics
	if !errors.As(err, &problems) {
		t.Fatalf("error = %v", err)
	}
	for _, name := range []string{"variable.text", "resource.terraform_data.x", "terraform_data.x", "var.text", "conn3x_file.web__a"} {
		if !strings.Contains(err.Error(), " "+name+" needs OpenTofu") {
			t.Errorf("%s is missing in:\n%v", name, err)
		}
	}
}

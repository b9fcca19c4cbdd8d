package bootstrap

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/creack/pty"
	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/cli/terminal"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/testbed/emulator"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

var update = flag.Bool("update", false, "rewrite what a person sees on a terminal")

// onTerminal runs a verb for a person, and returns what the terminal shows at the end.
func (r *rig) onTerminal(t *testing.T, code int, columns, rows int, verb string, args ...string) string {
	t.Helper()
	return r.onTerminalBy(t, code, columns, rows, verb, args, Run)
}

func (r *rig) onTerminalBy(t *testing.T, code int, columns, rows int, verb string, args []string, by func(context.Context, Config) error) string {
	t.Helper()
	master, tty, err := pty.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer master.Close()
	if err := pty.Setsize(tty, &pty.Winsize{Rows: uint16(rows), Cols: uint16(columns)}); err != nil {
		t.Fatal(err)
	}
	var shown strings.Builder
	read := make(chan struct{})
	go func() {
		defer close(read)
		_, _ = io.Copy(&shown, master) // ends with EIO when the tty is closed
	}()
	screen := terminal.Filter(tty)
	p := terminal.NewPrinter(screen)
	p.Brief()
	r.onEvent = p.Event
	r.configure = func(cfg *Config) {
		cfg.Driver.(*modelHosts).observe = r.observe
		cfg.Stdout, cfg.Stderr, cfg.Color, cfg.Verbose = p, p, true, false
		cfg.Display = terminal.Tables{Columns: terminal.Columns(screen), Colour: true, FoldOutputs: true}
	}
	defer func() { r.onEvent, r.configure = nil, nil }()
	v, _ := tfhosts.LookupVerb(verb)
	out := r.runBy(v, args, by)
	if out.err != nil {
		p.Error(out.err)
	}
	p.Close()
	if err := tty.Close(); err != nil {
		t.Fatal(err)
	}
	<-read
	if out.code != code {
		t.Errorf("%s %q: code %d (%v), want %d", verb, args, out.code, out.err, code)
	}
	s, err := emulator.Show(shown.String(), columns, rows)
	if err != nil {
		t.Fatalf("%v in:\n%s", err, shown.String())
	}
	if s.Wrapped > 0 && columns >= 80 {
		t.Errorf("%s %q: %d lines are longer than the terminal is wide:\n%s", verb, args, s.Wrapped, s)
	}
	return s.String()
}

// golden compares a text with a file in testdata/terminal.
func golden(t *testing.T, name, got string) {
	t.Helper()
	got = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f-]{27}`).ReplaceAllString(got, "ID")
	got = regexp.MustCompile(`complete after \d+s`).ReplaceAllString(got, "complete after 0s")
	got = regexp.MustCompile(`.*: Still \w+\.\.\. .*\n`).ReplaceAllString(got, "")
	got = strings.ReplaceAll(got, "Acquiring state lock. This may take a few moments...\n", "") // a slow machine
	file := filepath.Join("testdata", "terminal", name+".txt")
	if *update {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), got); diff != "" {
		t.Errorf("%s (-want +got; make update writes it):\n%s", name, diff)
	}
}

// newPersonRig has the nodes web01, web02, …, whose systems are named like those of NixOS.
func newPersonRig(t *testing.T, nodes int) *rig {
	r := newRig(t, 0)
	for i := range nodes {
		name := fmt.Sprintf("web%02d", i+1)
		r.setup.Nodes[name] = tfhosts.SetupNode{Node: tfhosts.Node{
			NixosConf: ".#" + name, ConfigIdentity: systemOfNixOS(name, "26.05.20260701.4206c4c"), Username: "root", Host: name + ".test", SSHOpts: "[]",
		}}
	}
	r.build = func(ids []string) (map[string]nix.BuildResult, error) {
		built := map[string]nix.BuildResult{}
		for _, id := range ids {
			built[id] = nix.BuildResult{Out: strings.TrimSuffix(id, ".drv")}
		}
		return built, nil
	}
	// A system has some packages of the same version, once it was built.
	r.closures = func(systems []string) (map[string][]nix.Path, error) {
		closures := map[string][]nix.Path{}
		for _, system := range systems {
			version := system[strings.LastIndex(system, ".2026")+1:]
			closures[system] = []nix.Path{{Path: system, NarSize: 1000}}
			for i, name := range []string{"linux", "openssl", "nginx", "postgresql", "glibc", "systemd", "etc-resolved-conf", "unit-nginx.service"} {
				size := int64(i+1) * 1e6
				if strings.HasPrefix(version, "20260716") {
					size += 2e6
				}
				if i < 6 {
					name += "-" + version
				}
				closures[system] = append(closures[system], nix.Path{Path: "/nix/store/" + strings.Repeat("0", 32) + "-" + name, NarSize: size})
			}
		}
		return closures, nil
	}
	ended := time.Date(2026, 7, 16, 12, 0, 0, 0, time.UTC)
	r.deploy = func(_ context.Context, req runner.Request) tfhosts.Verdict {
		for _, e := range []tfhosts.Event{
			{Kind: tfhosts.EventStep, Op: "connect"},
			{Kind: tfhosts.EventStep, Op: "copy"},
			{Kind: tfhosts.EventBytes, Op: "copy", Done: 12 << 20, Total: 40 << 20, Sent: 2 << 20},
			{Kind: tfhosts.EventStep, Op: "activate.wait"},
			{Kind: tfhosts.EventNotice, Op: "activate.wait", Message: "starting the following units: nginx.service"},
			{Kind: tfhosts.EventStep, Op: "activate.confirm"},
		} {
			e.Node = req.Name
			r.onEvent(e)
		}
		v := tfhosts.Verdict{
			Node: req.Name, Status: tfhosts.Deployed, Message: "runs the new system", NewPath: req.Built,
			BytesCopied: 6 << 20, BytesArrived: 40 << 20, Started: ended.Add(-4 * time.Second), Ended: ended,
		}
		r.onEvent(tfhosts.Event{Kind: tfhosts.EventVerdict, Node: req.Name, Verdict: &v})
		return v
	}
	return r
}

func systemOfNixOS(name, version string) string {
	hash := strings.NewReplacer("e", "1", "o", "2", "t", "3", "u", "4").Replace(name) // Nix has no hash with these letters
	return storePath(hash, "nixos-system-"+name+"-"+version+".drv")
}

func (r *rig) upgrade(names ...string) {
	for _, name := range names {
		r.changeNode(name, func(n *tfhosts.SetupNode) { n.ConfigIdentity = systemOfNixOS(name, "26.05.20260716.91c3c7c") })
	}
}

// What a person sees on a terminal with 100 columns, with the real OpenTofu.
func TestTerminalGolden(t *testing.T) {
	const columns, rows = 100, 40
	r := newPersonRig(t, 2)
	golden(t, "first-apply", r.onTerminal(t, 0, columns, rows, "apply"))
	golden(t, "unchanged", r.onTerminal(t, 0, columns, rows, "plan"))
	r.upgrade("web01")
	unbuilt := r.closures
	r.closures = nil
	golden(t, "plan", r.onTerminal(t, 0, columns, rows, "plan"))
	r.closures = unbuilt
	golden(t, "apply", r.onTerminal(t, 0, columns, rows, "apply"))

	r.upgrade("web02")
	deploy := r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		v := deploy(ctx, req)
		v.Status, v.Message = tfhosts.Degraded, "the new system runs, but these units failed: nginx.service"
		v.FailedUnits, v.Log = []string{"nginx.service"}, []string{"nginx.service: bind() to 0.0.0.0:80 failed (98: Address in use)"}
		v.Hint = tfhosts.Advise("", tfhosts.Shell("ssh root@web02.test 'journalctl -u nginx.service -n 100'"))
		return v
	}
	golden(t, "failed", r.onTerminal(t, tfhosts.ExitNodesFailed, columns, rows, "apply"))

	r.changeNode("web02", func(n *tfhosts.SetupNode) { n.ConfigIdentity = systemOfNixOS("web02", "26.05.20260801.aaaaaaa") })
	r.build = func(ids []string) (map[string]nix.BuildResult, error) {
		return map[string]nix.BuildResult{ids[0]: {Err: errors.New("building \"…-web02.drv\": builder for \"…-nginx.conf.drv\" failed; the last lines of its log:\nunexpected \"}\" in line 7")}}, nil
	}
	r.deploy = func(_ context.Context, req runner.Request) tfhosts.Verdict {
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.BuildFailed, Message: strings.Split(req.BuildErr.Error(), "\n")[0]}
	}
	golden(t, "does-not-build", r.onTerminal(t, tfhosts.ExitNodesFailed, columns, rows, "apply"))
	golden(t, "destroy", r.onTerminal(t, 0, columns, rows, "destroy", "-auto-approve"))
}

func TestSlowTerminalGoldenOfManyNodes(t *testing.T) {
	const columns, rows = 100, 40
	r := newPersonRig(t, 40)
	r.onTerminal(t, 0, columns, rows, "apply")
	r.upgrade("web07", "web23", "web31")
	golden(t, "plan-40", r.onTerminal(t, 0, columns, rows, "plan"))
	golden(t, "apply-40", r.onTerminal(t, 0, columns, rows, "apply"))
}

// Other resources keep OpenTofu's own text, and errors about them are shown.
func TestSlowTerminalGoldenOfOtherResources(t *testing.T) {
	const columns, rows = 100, 40
	r := newPersonRig(t, 2)
	r.setup.Circuits = []string{filepath.Join(r.dir, "more.circuit.hcl")}
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(r.setup.Circuits[0], []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(`
resource "terraform_data" "site" { input = { name = "example.org", port = 443 } }
output "address" { value = "https://${terraform_data.site.output.name}" }
output "ports" { value = [80, 443] }
output "token" {
  value     = "secret-token"
  sensitive = true
}
`)
	golden(t, "others-plan", r.onTerminal(t, 0, columns, rows, "plan"))
	golden(t, "others-apply", r.onTerminal(t, 0, columns, rows, "apply"))
	write(`
resource "terraform_data" "site" {
  input = "x"
  provisioner "local-exec" { command = "echo this fails; exit 3" }
  triggers_replace = 1
}
`)
	r.upgrade("web01")
	deploy := r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		v := deploy(ctx, req)
		v.Status, v.Message, v.Hint = tfhosts.Unreachable, "connecting to web01.test: no route to host", tfhosts.Advise("check whether the host can be reached", tfhosts.Shell("ssh root@web01.test true"))
		return v
	}
	golden(t, "others-failed", r.onTerminal(t, tfhosts.ExitNodesFailed, columns, rows, "apply", "-auto-approve"))
}

// What the second cycle of a bootstrap did is in the summary, too.
func TestSlowSummaryAfterTwoCycles(t *testing.T) {
	r := newSelfRig(t, 1)
	r.circuits(t, `resource "terraform_data" "site" { input = 1 }`)
	r.boot = true
	if shown := r.onTerminal(t, 0, 100, 40, "apply"); !strings.Contains(shown, "1 created") {
		t.Errorf("the new resource is not in the summary:\n%s", shown)
	}
}

// Exit code 2 of a plan with a moved block means that there is something to apply.
func TestSlowPlanOfAMove(t *testing.T) {
	r := newRig(t, 1)
	r.circuits(t, `resource "terraform_data" "a" {}`)
	r.want(0, "apply")
	r.circuits(t, "resource \"terraform_data\" \"b\" {}\nmoved {\n  from = terraform_data.a\n  to   = terraform_data.b\n}\n")
	if shown := r.onTerminal(t, 2, 100, 40, "plan", "-detailed-exitcode"); !strings.Contains(shown, "address") || strings.Contains(shown, "has changed since") {
		t.Errorf("the plan does not say what changes:\n%s", shown)
	}
}

func TestSlowPlanOfAnImport(t *testing.T) {
	r := newRig(t, 1)
	r.want(0, "apply")
	r.circuits(t, "resource \"terraform_data\" \"a\" {}\nimport {\n  to = terraform_data.a\n  id = \"a\"\n}\n")
	if shown := r.onTerminal(t, 0, 100, 40, "plan"); !strings.Contains(shown, "state changes") || strings.Contains(shown, "has changed since") {
		t.Errorf("the plan does not say what changes:\n%s", shown)
	}
}

// The question contains the number of systems that do not build. The others are deployed.
func TestSomeSystemsDoNotBuild(t *testing.T) {
	r := newPersonRig(t, 3)
	build := r.build
	r.build = func(ids []string) (map[string]nix.BuildResult, error) {
		built, err := build(ids)
		for id := range built {
			if strings.Contains(id, "web02") {
				built[id] = nix.BuildResult{Err: errors.New("no space left")}
			}
		}
		return built, err
	}
	deploy := r.deploy
	r.onEvent = func(tfhosts.Event) {}
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		v := deploy(ctx, req)
		if req.BuildErr != nil {
			v.Status = tfhosts.BuildFailed
		}
		return v
	}
	var questions []string
	r.ask = func(question string) (bool, error) {
		questions = append(questions, question)
		return true, nil
	}
	r.want(tfhosts.ExitNodesFailed, "apply")
	if len(questions) != 1 || !strings.HasPrefix(questions[0], "1 system does not build") {
		t.Errorf("questions = %q", questions)
	}
	r.upgrade("web02")
	questions = nil
	serial := r.onBackend().Get("serial").Int()
	if out := r.want(tfhosts.ExitNodesFailed, "apply"); len(questions) != 0 || r.onBackend().Get("serial").Int() != serial {
		t.Errorf("an apply without a system that builds asked %q and stored a state: %v", questions, out.err)
	}
}

func TestSlowTerminalGoldenOfNarrowTerminal(t *testing.T) {
	r := newPersonRig(t, 12)
	r.onTerminal(t, 0, 40, 10, "apply")
	r.upgrade("web07")
	golden(t, "narrow", r.onTerminal(t, 0, 40, 10, "plan", "-no-color"))
}

func TestTerminalGoldenOfGroups(t *testing.T) {
	r := newPersonRig(t, 4)
	for name, group := range map[string]string{"web01": "prod", "web02": "prod", "web03": "test", "web04": "test"} {
		r.changeNode(name, func(n *tfhosts.SetupNode) { n.Group = group })
	}
	all := func(ctx context.Context, cfg Config) error { return RunGroups(ctx, cfg, nil, Run) }
	r.onTerminalBy(t, 0, 100, 40, "apply", nil, all)
	r.upgrade("web02")
	shown := strings.Split(r.onTerminalBy(t, 0, 100, 40, "apply", nil, all), "\n")
	slices.Sort(shown) // the groups run at the same time
	golden(t, "groups", strings.Join(shown, "\n"))
}

// After a destroy, the hosts still run their systems, but the state does not have the nodes.
func TestSlowTerminalGoldenAfterDestroy(t *testing.T) {
	r := newPersonRig(t, 2)
	r.onTerminal(t, 0, 100, 40, "apply")
	r.onTerminal(t, 0, 100, 40, "destroy", "-auto-approve")
	golden(t, "destroy-again", r.onTerminal(t, 0, 100, 40, "destroy", "-auto-approve"))
	r.running = map[string]string{}
	for _, name := range []string{"web01", "web02"} {
		r.running[name] = strings.TrimSuffix(systemOfNixOS(name, "26.05.20260701.4206c4c"), ".drv")
	}
	golden(t, "plan-after-destroy", r.onTerminal(t, 0, 100, 40, "plan"))
}

// A plan shows what the hosts run, also if another machine has deployed them.
func TestSlowTerminalGoldenOfSomebodyElsesNodes(t *testing.T) {
	r := newPersonRig(t, 2)
	r.onTerminal(t, 0, 100, 40, "apply")
	r.upgrade("web01", "web02")
	r.onEvent = func(tfhosts.Event) {} // for the hosts of both
	r.onMachine("other").want(0, "apply")
	for _, name := range []string{"web01", "web02"} {
		r.changeNode(name, func(n *tfhosts.SetupNode) { n.ConfigIdentity = systemOfNixOS(name, "26.05.20260701.4206c4c") })
	}
	r.running = map[string]string{"web01": strings.TrimSuffix(systemOfNixOS("web01", "26.05.20260716.91c3c7c"), ".drv")} // web02 does not answer
	golden(t, "somebody-else", r.onTerminal(t, 0, 100, 40, "plan"))
}

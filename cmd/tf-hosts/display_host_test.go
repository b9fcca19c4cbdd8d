package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/testbed/emulator"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// A managed file contains text that clears the screen and claims that there is nothing to do. The
// text appears in OpenTofu's plan, and later in the state.
func TestSlowFileCannotWriteAboveTheQuestion(t *testing.T) {
	t.Parallel()
	circuitProgram(t) // needs tofu
	r := newRig(t, nil)
	r.more = map[string]any{"circuits": []string{"web.circuit.hcl"}}
	r.writeFile("web.circuit.hcl", `
resource "terraform_data" "file" { input = file("text") }
output "text" { value = terraform_data.file.output }
`)
	const steers = "first\n\x1b[2J\x1b[H\u009b2J\x1b[8mNo changes.\rNo changes.\b\x1b]52;c;eA==\a\u202e\nlast\n"
	r.writeFile("text", steers)
	control := regexp.MustCompile("[\x00-\x08\x0b-\x1f\x7f\u0080-\u009f\u202a-\u202e\u2066-\u2069]")
	// Colours, the ends of lines, and what replaces the live lines.
	colours := regexp.MustCompile("\x1b\\[(0|1|2|4|3[1-6]|90)m|\r+\n|\r\x1b\\[1A\x1b\\[J")
	for _, row := range []struct {
		answer string
		args   []string
	}{
		{"", []string{"plan"}},
		{"no", []string{"apply", "--ask"}},
		{"yes", []string{"apply", "--ask"}},
		{"", []string{"show"}},
		{"", []string{"state-show", "terraform_data.file"}},
		{"", []string{"output"}},
		{"", []string{"output", "--", "-raw", "text"}},
		{"", []string{"state-pull"}},
		{"no", []string{"destroy"}},
	} {
		_, shown := r.onTerminal(row.answer, row.args...)
		if got := control.FindAllString(colours.ReplaceAllString(shown, "\n"), -1); len(got) > 0 || !strings.Contains(shown, "No changes.") {
			t.Errorf("%q: the terminal received %q in\n%q", row.args, got, shown)
		}
		if row.answer == "no" && !strings.Contains(shown, "\x1b[3") {
			t.Errorf("%q: OpenTofu's colours are gone:\n%q", row.args, shown)
		}
	}
	if got := r.want(0, "output", "--", "-raw", "text").stdout; got != steers {
		t.Errorf("a pipe gets %q, want every byte", got)
	}
}

// On a terminal, the steps of a plan are shown by circuit and host, and OpenTofu's text is about the other resources.
func TestPlanOfACircuitOnATerminal(t *testing.T) {
	t.Parallel()
	tofutest.Engine(t)
	r := newRig(t, nil)
	r.more = map[string]any{"circuits": []string{"circuits"}}
	if err := os.Mkdir(filepath.Join(r.dir, "circuits"), 0o700); err != nil {
		t.Fatal(err)
	}
	r.writeFile("circuits/other.tf", `resource "terraform_data" "other" {}`)
	r.writeFile("circuits/web.circuit.hcl", circuitHere(fleettest.FreePort(t), `step "one" {
    file {
      path    = "/etc/x"
      content = "x"
    }
  }`))
	for _, row := range []struct {
		args []string
		full bool
	}{{[]string{"plan"}, false}, {[]string{"plan", "--verbose"}, true}} {
		_, shown := r.onTerminal("", row.args...)
		for text, want := range map[string]bool{"+ one: file /etc/x": true, "terraform_data.other": true, "write-only attribute": row.full, "conn3x_file": row.full} {
			if strings.Contains(shown, text) != want {
				t.Errorf("%q has %q: %v, want %v:\n%s", row.args, text, !want, want, shown)
			}
		}
	}
}

// A fresh CI runner has no record of what the hosts run, so it must ask them.
func TestSlowLogsShowWhatATerminalShows(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	r := newRig(t, fleet)
	r.onHost("prod.app1", fleet.Hosts[0])
	r.system("prod.app1", fleettest.ClosureSpec{Version: "1.0"})
	applied := r.want(0, "apply")
	if !gjson.Get(applied.stdout, "nodes.value").IsObject() || strings.Contains(applied.stderr, "terraform_data") || strings.Contains(applied.stderr, "\x1b") {
		t.Errorf("want the outputs on stdout and only plain tables on stderr:\n%s\n%s", applied.stdout, applied.stderr)
	}
	r.system("prod.app1", fleettest.ClosureSpec{Version: "2.0"})
	if err := os.Remove(workdir.RecordPath(r.workDir())); err != nil {
		t.Fatal(err)
	}
	wantInOrder(t, r.want(0, "plan", "--build").stdout, "prod.app1", "1.0 → 2.0", "tf-hosts-demo", "tf-hosts-demo", "1.0 → 2.0")
	wantInOrder(t, r.want(0, "plan", "--build", "--verbose").stdout, "terraform_data.nixos", "1.0 → 2.0", "tf-hosts-demo")
	for _, args := range [][]string{{"plan", "--build"}, {"status"}} {
		code, shown := r.onTerminal("", args...)
		screen, err := emulator.Show(shown, 200, 50)
		if err != nil {
			t.Fatal(err)
		}
		logged := r.want(code, args...)
		if diff := cmp.Diff(screen.String(), logged.stderr+logged.stdout); diff != "" {
			t.Errorf("%q (-terminal +log):\n%s", args, diff)
		}
	}
}

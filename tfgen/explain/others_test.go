package explain

import (
	"bytes"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/lines"
)

// step is the text about a changed resource.
func step(address string) string {
	return "  # " + address + " will be created\n  # (a reason)\n  + resource \"x\" \"y\" {\n      + content = <<-EOT\n            a\n\n            }\n        EOT\n\n      + ssh {\n        }\n    }\n\n"
}

// drift is the text about resources that were changed outside of OpenTofu.
func drift(blocks string) string {
	return "Note: Objects have changed outside of OpenTofu\n\nOpenTofu detected the following changes made outside of OpenTofu since the\nlast \"tofu apply\" which may have affected this plan:\n\n" + blocks +
		"Unless you have made equivalent changes to your configuration, or ignored the\nrelevant attributes, the following plan may include actions to respond to\nthese changes.\n\n─────\n"
}

// The tests of package bootstrap show the output of a real OpenTofu. These are the rare cases.
func TestOthers(t *testing.T) {
	const box = "\x1b[31m╷\x1b[0m\n\x1b[31m│\x1b[0m \x1b[1mError: local-exec provisioner error\x1b[0m\n│\n│   with terraform_data.nixos[\"NODE\"],\n│ signal: killed\n╵\n"
	for name, tt := range map[string]struct{ in, want string }{
		"an interrupt": {
			"terraform_data.a: Creating...\n\nInterrupt received.\nPlease wait for OpenTofu to exit or data loss may occur.\nGracefully shutting down...\n\nStopping operation...\n" +
				"╷\n│ Error: execution halted\n│ \n╵\n",
			"terraform_data.a: Creating...\n",
		},
		"a slow state server":          {"Acquiring state lock. This may take a few moments...\nReleasing state lock. This may take a few moments...\n", "Acquiring state lock. This may take a few moments...\n"},
		"a failure that a table shows": {"a: Creating...\n" + string(bytes.ReplaceAll([]byte(box), []byte("NODE"), []byte("shown"))), "a: Creating...\n"},
		"a warning below a plan of nodes": {
			"\nOpenTofu used the selected providers to generate the following execution\nplan. Resource actions are indicated with the following symbols:\n  + create\n\n" +
				"OpenTofu will perform the following actions:\n\n  # terraform_data.nixos[\"a\"] will be created\n    }\n\nPlan: 1 to add, 0 to change, 0 to destroy.\n╷\n│ Warning: a\n╵\n",
			"╷\n│ Warning: a\n╵\n",
		},
		"another failure of a node": {
			string(bytes.ReplaceAll([]byte(box), []byte("NODE"), []byte("other"))),
			"╷\n│ Error: local-exec provisioner error\n│\n│   with terraform_data.nixos[\"other\"],\n│ signal: killed\n╵\n",
		},
		"a lock":                        {"╷\n│ Error: Error acquiring the state lock\n│ \n│ Error message: HTTP remote state already locked:\n│ ID=1\n╵\n", ""},
		"a lock that the relay refuses": {"╷\n│ Error: Error acquiring the state lock\n│ \n│ Error message: Unexpected HTTP response code 424\n╵\n", ""},
		"a state that is not stored":    {"╷\n│ Error: Failed to save state\n╵\n╷\n│ Error: Failed to persist state to backend\n│ \n│ x\n╵\n", ""},
		"an error without its end":      {"╷\n│ Error: bad\n", "╷\n│ Error: bad\n"},
		"an error comes last":           {"╷\n│ Error: bad\n╵\na: Creating...\n", "a: Creating...\n╷\n│ Error: bad\n╵\n"},
		"a node whose text has no end": {
			"  # terraform_data.nixos[\"a\"] will be created\n  + resource \"x\" {\n\n  # terraform_data.b will be created\n  + resource \"y\" {\n    }\n",
			"  # terraform_data.b will be created\n  + resource \"y\" {\n    }\n",
		},
		"a warning after the outputs": {
			"Apply complete! Resources: 1 added, 0 changed, 0 destroyed.\n\nOutputs:\n\nnodes = {\n}\n╷\n│ Warning: old\n╵\n", "╷\n│ Warning: old\n╵\n",
		},
		"steps": {
			"\nOpenTofu used the selected providers to generate the following execution\nplan.\n\nOpenTofu will perform the following actions:\n\n" +
				step("conn3x_file.web__motd[\"a\"]") + step("module.m[\"x.y\"].conn3x_file.web__motd[\"a\"]") + step("data.conn3x_command.web__disk[\"a\"]") + step("data.conn3x_logins.web") + "Plan: 2 to add.\n",
			"",
		},
		"steps, and an output": {
			"\nOpenTofu used the selected providers to generate the following execution\nplan.\n\nOpenTofu will perform the following actions:\n\n" +
				step("conn3x_file.web__motd[\"a\"]") + "Plan: 1 to add.\n\nChanges to Outputs:\n  + url = \"x\"\n",
			"Changes to Outputs:\n  + url = \"x\"\n",
		},
		"only the output of nodes changes": {
			"\nChanges to Outputs:\n  ~ nodes = {\n    }\n\nYou can apply this plan to save these new output values to the OpenTofu\nstate, without changing any real infrastructure.\n", "",
		},
		"a resource without a circuit": {step(`conn3x_file.motd`), step(`conn3x_file.motd`)[:len(step(`conn3x_file.motd`))-1]},
		"steps that have changed on their host": {
			drift(step("conn3x_file.web__motd")) + "  # terraform_data.b will be created\n", "  # terraform_data.b will be created\n",
		},
		"another resource that has changed": {drift(step("conn3x_file.motd")), drift(step("conn3x_file.motd"))},
		"a rollback":                        {"Resource instance terraform_data.nixos[\"a\"] has been marked as tainted.\n", ""},
		"something new":                     {"Deferred actions:\n  x\n", "Deferred actions:\n  x\n"},
	} {
		t.Run(name, func(t *testing.T) {
			var out bytes.Buffer
			o := NewOthers(lines.New(func(line []byte) error { out.Write(line); return nil }), false, func(node string) bool { return node == "shown" })
			o.HidesSteps = true
			if _, err := o.Write([]byte(tt.in)); err != nil {
				t.Fatal(err)
			}
			if err := o.Flush(); err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(tt.want, out.String()); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
		})
	}
}

func TestHostsWithTheSameErrorShareABox(t *testing.T) {
	box := func(host, text string) []string {
		return []string{"╷", "│ Error: step failed", `│   with conn3x_file.web__motd["` + host + `"],`, "│ " + text, "╵"}
	}
	got := strings.Join(mergeBoxes([][]string{box("b", "on 192.0.2.2: full"), box("c", "on 192.0.2.3: denied"), box("a", "on 192.0.2.1: full")}), "\n")
	if strings.Count(got, "╷") != 2 || !strings.Contains(got, " a, b.") || !strings.Contains(got, "denied") {
		t.Error(got)
	}
}

// Package tfgen creates the files for OpenTofu.
//
// Graph returns the resource for the nodes of a setup: terraform_data.nixos, with an instance for each
// node (spec 004, FR-002 and FR-003). The nodes themselves are the value of the variable "nodes", which
// package setup encodes.
//
// Circuits turns circuits into resources (spec 000 and 001).
//
// The packages of this module are not an API, and change without notice.
package tfgen

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Options are the options of Graph.
type Options struct {
	// DeployRunner is the provisioner's command with its arguments: deploy_runner from the setup, then
	// "tf-hosts run".
	DeployRunner []string
	// Bash is the absolute path of the shell that runs DeployRunner.
	Bash string
	// NoOutput leaves out the output "nodes", so that a setup without nodes adds nothing to the state of the user.
	NoOutput bool
}

// nodeFields returns the fields of a node in the variable "nodes".
func nodeFields() []string {
	return []string{"nixos_conf", "config_identity", "username", "host", "key_file", "host_key", "ssh_opts"}
}

// runFields returns the fields that "tf-hosts run" gets as environment variables (FR-003), besides the name of the
// node.
func runFields() []string {
	return []string{"nixos_conf", "username", "host", "key_file", "host_key", "ssh_opts"}
}

// Graph returns the content of a .tf.json file. It is the same for equal options.
func Graph(o Options) ([]byte, error) {
	if len(o.DeployRunner) == 0 || o.DeployRunner[0] == "" {
		return nil, errors.New("writing the graph: the command of the provisioner is empty")
	}
	if !strings.HasPrefix(o.Bash, "/") {
		return nil, fmt.Errorf("writing the graph: the shell must be an absolute path, not %q", o.Bash)
	}
	for _, word := range append([]string{o.Bash}, o.DeployRunner...) {
		if strings.ContainsRune(word, 0) {
			return nil, fmt.Errorf("writing the graph: %q contains a NUL byte", word)
		}
	}
	all := graph(o)
	if o.NoOutput {
		delete(all, "output")
	}
	var b bytes.Buffer
	if err := tfhosts.WriteJSON(&b, all, "  "); err != nil {
		return nil, fmt.Errorf("writing the graph: %w", err)
	}
	return b.Bytes(), nil
}

func graph(o Options) map[string]any {
	var types, triggers []string
	for _, f := range nodeFields() {
		types = append(types, f+" = string")
	}
	for _, f := range new(tfhosts.Node).Triggers() {
		triggers = append(triggers, eachValue(f.Name))
	}
	environment := map[string]string{"node": "${each.key}"}
	for _, f := range runFields() {
		environment[f] = eachValue(f)
	}
	return map[string]any{
		"terraform": map[string]any{
			"backend": map[string]any{"http": map[string]any{}},
		},
		"variable": map[string]any{
			"nodes": map[string]any{
				"type":     "map(object({" + strings.Join(types, ", ") + "}))",
				"nullable": false,
			},
		},
		"resource": map[string]any{
			"terraform_data": map[string]any{
				"nixos": map[string]any{
					"for_each":         "${var.nodes}",
					"triggers_replace": triggers,
					"provisioner": map[string]any{
						"local-exec": map[string]any{
							// With exec, signals reach the command and not only the shell.
							"command":     literal("exec " + shellescape.QuoteCommand(o.DeployRunner)),
							"interpreter": []string{literal(o.Bash), "-c"},
							"environment": environment,
							// Do not print the command, which is the same for every node.
							"quiet": true,
						},
					},
				},
			},
		},
		"output": map[string]any{
			// Use the resource instead of var.nodes, because a run with -target plans only some
			// instances.
			"nodes": map[string]any{"value": outputNodes()},
		},
	}
}

func eachValue(field string) string { return "${each.value." + field + "}" }

func outputNodes() string {
	var fields []string
	for i, f := range new(tfhosts.Node).Triggers()[:3] { // not the host key and the SSH options
		fields = append(fields, fmt.Sprintf("%s = node.triggers_replace[%d]", f.Name, i))
	}
	return "${{ for name, node in terraform_data.nixos : name => { " + strings.Join(fields, ", ") + " } }}"
}

// literal escapes a string for an HCL template. Each string in a .tf.json file is a template.
func literal(s string) string {
	return strings.NewReplacer("${", "$${", "%{", "%%{").Replace(s)
}

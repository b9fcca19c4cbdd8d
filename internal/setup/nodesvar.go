package setup

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const (
	// NodesFile is a name that OpenTofu reads automatically.
	NodesFile     = "nodes.auto.tfvars.json"
	nodesVariable = "TF_VAR_nodes="
	// maxEnvironment limits the size of the variable. Linux does not start a program with a
	// string of more than 128 KiB in its environment (MAX_ARG_STRLEN).
	maxEnvironment = 100 << 10
)

// EncodeNodes returns the value of the OpenTofu variable "nodes" as JSON. It is the same for
// equal nodes.
func EncodeNodes(nodes map[string]tfhosts.Node) []byte {
	if nodes == nil {
		nodes = map[string]tfhosts.Node{}
	}
	return marshal(nodes, "", "")
}

// NodesVariable sets the OpenTofu variable "nodes" for a run in dir. It returns an environment
// variable, or writes a file to dir if the value is too long. It removes the file of an earlier
// run, because OpenTofu would prefer it.
func NodesVariable(dir string, nodes map[string]tfhosts.Node) (env []string, file string, err error) {
	file = filepath.Join(dir, NodesFile)
	if value := nodesVariable + hclExpression(EncodeNodes(nodes)); len(value) <= maxEnvironment {
		if err := os.Remove(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, "", fmt.Errorf("removing the nodes file of an earlier run: %w", err)
		}
		return []string{value}, "", nil
	}
	data := append(marshal(map[string]json.RawMessage{"nodes": EncodeNodes(nodes)}, "", ""), '\n')
	if err := durable.Replace(file, data, 0o600, "nodes", nil); err != nil {
		return nil, "", fmt.Errorf("writing the nodes file: %w", err)
	}
	return nil, file, nil
}

// hclExpression turns JSON into HCL, because OpenTofu expects HCL in environment variables. HCL
// does not know the escapes \b and \f, and treats ${ and %{ as templates.
func hclExpression(text []byte) string {
	return strings.NewReplacer(
		`\\`, `\\`, // so that the pairs below do not match its second half
		`\b`, `\u0008`,
		`\f`, `\u000c`,
		`${`, `\u0024{`,
		`%{`, `\u0025{`,
	).Replace(string(text))
}

package host

import (
	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// SSH returns a line that the operator can paste to run a command on the host of a node.
func SSH(n tfhosts.Node, command string) string {
	argv := []string{"ssh"}
	if n.KeyFile != "" {
		argv = append(argv, "-i", n.KeyFile)
	}
	options, _ := n.Options() // Connect reports the error
	for _, option := range options {
		argv = append(argv, "-o", option)
	}
	return shellescape.QuoteCommand(append(argv, n.Destination(), command))
}

// SSHRoot is SSH for a command that needs root.
func SSHRoot(n tfhosts.Node, command string) string {
	if n.Username != "" && n.Username != "root" {
		command = "sudo " + command
	}
	return SSH(n, command)
}

// SSH is the function SSH for this host.
func (h *Host) SSH(command string) string { return SSH(h.Node, command) }

// SSHRoot is the function SSHRoot for this host.
func (h *Host) SSHRoot(command string) string { return SSHRoot(h.Node, command) }

package host

import (
	"al.essio.dev/pkg/shellescape"
)

// SSH returns a line that the operator can paste to run a command on the host.
func (c *Config) SSH(command string) string {
	if c.Settings.Local {
		return command
	}
	argv := []string{"ssh"}
	if c.Node.KeyFile != "" {
		argv = append(argv, "-i", c.Node.KeyFile)
	}
	options, _ := c.Node.Options() // Connect reports the error
	for _, option := range options {
		argv = append(argv, "-o", option)
	}
	return shellescape.QuoteCommand(append(argv, c.Node.Destination(), command))
}

// SSHRoot is SSH for a command that needs root.
func (c *Config) SSHRoot(command string) string {
	if c.Node.Username != "" && c.Node.Username != "root" {
		command = "sudo " + command
	}
	return c.SSH(command)
}

// Journal returns the command that shows why some units have failed. "systemctl status" would have only the ten lines that we show too.
func (h *Host) Journal(units ...string) string {
	words := []string{"journalctl"}
	for _, unit := range units {
		words = append(words, "-u", unit)
	}
	return h.SSHRoot(shellescape.QuoteCommand(words) + " -n 100")
}

package host

import (
	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// SSH returns a line that the operator can paste to run a command on the host.
func (c *Config) SSH(command string) tfhosts.Command {
	if c.Settings.Local {
		return tfhosts.Shell(command)
	}
	argv := []string{"ssh"}
	if c.Node.KeyFile != "" {
		argv = append(argv, "-i", c.Node.KeyFile)
	}
	options, _ := c.Node.Options() // Connect reports the error
	for _, option := range options {
		argv = append(argv, "-o", option)
	}
	return tfhosts.Shell(shellescape.QuoteCommand(append(argv, c.Node.Destination(), command)))
}

// SSHRoot returns a line that the operator can paste to run a command as root on the host.
func (c *Config) SSHRoot(command string) tfhosts.Command {
	become := "sudo"
	if len(c.Settings.Become) > 0 {
		become = shellescape.QuoteCommand(c.Settings.Become)
	}
	if c.Node.Username != "" && c.Node.Username != "root" {
		command = become + " " + command
	}
	return c.SSH(command)
}

// Exec returns the command with which the operator changes the host as root. In a merged hint, it covers all hosts.
func (c *Config) Exec(argv ...string) tfhosts.Command {
	if c.HintFlags.NoSetup {
		return c.SSHRoot(shellescape.QuoteCommand(argv))
	}
	return tfhosts.Cmd("exec", append([]string{"--on", c.Name, "--sudo", "--"}, argv...)...)
}

// Journal returns the command that shows why some units have failed. "systemctl status" would have only the ten lines that we show too.
func (h *Host) Journal(units ...string) tfhosts.Command {
	words := []string{"journalctl"}
	for _, unit := range tfhosts.UnitPatterns(units) {
		words = append(words, "-u", unit)
	}
	return h.SSHRoot(shellescape.QuoteCommand(words) + " -n 100")
}

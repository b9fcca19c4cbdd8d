package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newSSHCommand(p *program) *cobra.Command {
	c := &cobra.Command{
		Use:   "ssh NODE [-- COMMAND...]",
		Short: "log in to a host",
		Long: `Runs ssh with the settings of a node: username, key_file, host_key and
ssh_opts. If host_key is set, ssh accepts only that key. Otherwise, it accepts
the keys in your known_hosts and those that tf-hosts has stored, and stores the
key of a new host. It never accepts a changed key.

As always with ssh, the login shell of the host parses COMMAND, so you may need
extra quotes. "tf-hosts exec" does not use a shell.

ssh uses key_file only for the node, not for jump hosts. Set their keys in your
OpenSSH configuration. (A deploy also tries key_file if that configuration has
no key.)

The exit code is that of ssh.`,
		Example: "  tf-hosts ssh prod.app1\n  tf-hosts ssh prod.app1 -- 'journalctl --follow --unit nginx | grep error'",
		Args:    cobra.ArbitraryArgs, ValidArgsFunction: p.completeNodes,
		RunE: func(c *cobra.Command, args []string) error { return runSSH(c.Context(), p, args) },
	}
	c.Flags().SetInterspersed(false) // what follows the node is the command's
	return c
}

func runSSH(ctx context.Context, p *program, args []string) error {
	if len(args) == 0 {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("ssh", "NODE")), errors.New("the name of the node is missing"))
	}
	name, command := args[0], args[1:]
	if len(command) > 0 && command[0] == "--" { // pflag keeps it after an operand
		command = command[1:]
	}
	s, err := p.loadWithoutSecrets(ctx, setup.Need{On: []string{name}})
	if err != nil {
		return err
	}
	node, err := bootstrap.NodeNamed(s, name)
	if err != nil {
		return err
	}
	target, err := node.Target()
	if err != nil {
		return err
	}
	settings, err := remote.Resolve(target, remote.Config{})
	if err != nil {
		return tfhosts.WithExit(tfhosts.ExitUsage, "correct ssh_opts in the setup file, or the OpenSSH configuration", err)
	}
	ssh, err := exec.LookPath("ssh")
	if err != nil {
		return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("install the OpenSSH client, or run a command without it", tfhosts.Cmd("exec", "--on", name, "--", "COMMAND")),
			fmt.Errorf("logging in to %q: ssh is not in PATH", name))
	}
	workDir, err := workDirOf(p.env, s)
	if err != nil {
		return err
	}
	trusted := append([]string{workdir.KnownHosts(workDir)}, settings.UserKnownHostsFiles...)
	pins := filepath.Join(workDir, "pins")
	if err := workdir.MakePrivate(pins); err != nil {
		return err
	}
	if target.HostKey != "" {
		trusted = []string{filepath.Join(pins, name)}
		lines, err := remote.KnownHostsLines(name, target.HostKey)
		if err != nil {
			return err
		}
		// The file stays, because ssh replaces this process.
		if err := durable.Replace(trusted[0], []byte(lines), 0o600, "pins", nil); err != nil {
			return err
		}
	}
	argv := sshArgv(target, settings.StrictHostKeyChecking, trusted, command)
	if err := syscall.Exec(ssh, argv, os.Environ()); err != nil {
		return fmt.Errorf("starting %q: %w", ssh, err)
	}
	return nil
}

// sshArgv returns the command line of ssh, which trusts the host keys in the files of trusted.
// For ssh, the first value of an option wins, also over ssh_opts and the configuration.
func sshArgv(t remote.Target, strict bool, trusted, command []string) []string {
	argv := []string{"ssh"}
	option := func(name, value string) { argv = append(argv, "-o", name+"="+value) }
	files := make([]string, len(trusted))
	for i, file := range trusted {
		files[i] = remote.QuotePath(file)
	}
	option("UserKnownHostsFile", strings.Join(files, " "))
	switch {
	case t.HostKey != "":
		option("GlobalKnownHostsFile", "none")
		option("HostKeyAlias", t.Name)
		option("StrictHostKeyChecking", "yes")
		option("UpdateHostKeys", "no")
		option("VerifyHostKeyDNS", "no")
	case strict:
		option("StrictHostKeyChecking", "yes")
	default:
		option("StrictHostKeyChecking", "accept-new")
	}
	if t.KeyFile != "" {
		option("IdentityFile", remote.QuotePath(t.KeyFile))
		option("IdentitiesOnly", "yes")
	}
	for _, opt := range t.Options {
		argv = append(argv, "-o", opt)
	}
	if t.User != "" {
		argv = append(argv, "-l", t.User)
	}
	host := strings.TrimSuffix(strings.TrimPrefix(t.Host, "["), "]")
	return append(append(argv, "--", host), command...)
}

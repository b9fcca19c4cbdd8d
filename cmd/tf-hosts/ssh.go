package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"al.essio.dev/pkg/shellescape"
	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newSSHCommand(p *program) *cobra.Command {
	var variables []string
	c := &cobra.Command{
		Use:   "ssh HOST [-- COMMAND...]",
		Short: "log in to a host",
		Long: `Runs ssh with the settings of a node: username, key_file, host_key and
ssh_opts. If host_key is set, ssh accepts only that key. Otherwise, it accepts
the keys in your known_hosts and those that tf-hosts has stored, and stores the
key of a new host. It never accepts a changed key.

For a host of a circuit, ssh gets the settings of the ssh block. As in an apply,
the key of the host must be known, and your OpenSSH configuration is only read
if ssh_config_file names it.

As always with ssh, the login shell of the host parses COMMAND, so you may need
extra quotes. "tf-hosts exec" does not use a shell.

Jump hosts get the same logins and host keys as in an apply.

The exit code is that of ssh.`,
		Example: "  tf-hosts ssh prod.app1\n  tf-hosts ssh prod.app1 -- 'journalctl --follow --unit nginx | grep error'",
		Args:    cobra.ArbitraryArgs, ValidArgsFunction: p.completeHosts,
		RunE: func(c *cobra.Command, args []string) error { return runSSH(c.Context(), p, args, variables) },
	}
	addTofuVariables(c, &variables, "the hosts of circuits")
	c.Flags().SetInterspersed(false) // what follows the host is the command's
	return c
}

func runSSH(ctx context.Context, p *program, args, variables []string) error {
	if len(args) == 0 {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("ssh", "HOST")), errors.New("the name of the host is missing"))
	}
	name, command := args[0], args[1:]
	if len(command) > 0 && command[0] == "--" { // pflag keeps it after an operand
		command = command[1:]
	}
	var argv []string
	err := p.withLogins(ctx, []string{name}, variables, func(s *tfhosts.Setup, logins []login) error {
		if len(logins) > 1 {
			return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("name one, or run a command on all of them", tfhosts.Cmd("exec", "--on", name, "--", "COMMAND")),
				fmt.Errorf("%q selects %d hosts", name, len(logins)))
		}
		if target := logins[0].target; target.Local {
			argv = shellArgv(p.env.Getenv("SHELL"), command)
			return nil
		} else if tfhosts.IsNoAddress(target.Host) {
			return tfhosts.WithExit(tfhosts.ExitUsage, `set its "host" in the setup file`, fmt.Errorf("logging in to %q: it has no address", name))
		}
		workDir, err := workDirOf(p.env, s)
		if err = cmp.Or(logins[0].err, err); err == nil {
			argv, err = prepareSSH(ctx, logins[0], workDir, command)
		}
		return err
	})
	if err != nil {
		return err
	}
	ssh, err := exec.LookPath(argv[0])
	if err != nil {
		return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("install the OpenSSH client, or run a command without it", tfhosts.Cmd("exec", "--on", name, "--", "COMMAND")),
			fmt.Errorf("logging in to %q: %s is not in PATH", name, argv[0]))
	}
	if err := syscall.Exec(ssh, argv, os.Environ()); err != nil {
		return fmt.Errorf("starting %q: %w", ssh, err)
	}
	return nil
}

// shellArgv returns the command line with which sshd would start the shell of a user. shell may be "".
func shellArgv(shell string, command []string) []string {
	if shell = cmp.Or(shell, "/bin/sh"); len(command) == 0 {
		return []string{shell, "-l"}
	}
	return []string{shell, "-c", strings.Join(command, " ")}
}

// prepareSSH returns the command line of ssh for a login, and writes the files that it names. They stay, because ssh replaces
// this process.
func prepareSSH(ctx context.Context, l login, workDir string, command []string) ([]string, error) {
	legs, err := l.pool.Legs(ctx, l.target)
	if errors.As(err, new(*remote.OptionError)) {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "correct the SSH settings of the host, or the OpenSSH configuration", err)
	}
	if err != nil {
		return nil, err
	}
	// ssh does not pass its options on to the hosts of ProxyJump, so each jump host is the ProxyCommand of the next host.
	var argv []string
	for _, leg := range legs {
		if len(leg.Settings.Jumps) > 0 {
			address := net.JoinHostPort(leg.Settings.HostName, strconv.Itoa(leg.Settings.Port))
			proxy := shellescape.QuoteCommand(slices.Insert(argv, 1, "-W", address))
			leg.Target.Options = append([]string{"ProxyCommand=" + strings.ReplaceAll(proxy, "%", "%%")}, leg.Target.Options...)
		} else if leg.Settings.ProxyCommand == "" { // its ProxyJump may begin with the node itself
			leg.Target.Options = append([]string{"ProxyCommand=none"}, leg.Target.Options...)
		}
		if argv, err = prepareLeg(leg, l.pool.Config(), workDir); err != nil {
			return nil, err
		}
	}
	return append(argv, command...), nil
}

// prepareLeg returns the command line of ssh for one host, and writes its pinned key to a file.
func prepareLeg(leg remote.Leg, cfg remote.Config, workDir string) ([]string, error) {
	target, settings := leg.Target, leg.Settings
	target.Name = url.QueryEscape(target.Name) // the key of a host in a circuit can be any text
	pin := filepath.Join(workDir, "pins", target.Name)
	if err := workdir.MakePrivate(filepath.Dir(pin)); err != nil {
		return nil, err
	}
	trusted := append([]string{cfg.KnownHosts}, settings.UserKnownHostsFiles...)
	if target.HostKey != "" {
		trusted = []string{pin}
		lines, err := remote.KnownHostsLines(target.Name, target.HostKey)
		if err != nil {
			return nil, err
		}
		if err := durable.Replace(pin, []byte(lines), 0o600, "pins", nil); err != nil {
			return nil, err
		}
	}
	if len(leg.SpareKeys) > 0 {
		for _, key := range slices.Concat(leg.SpareKeys, settings.IdentityFiles) {
			if _, err := os.Stat(key); err == nil { // most of the default keys do not exist
				target.Options = append(slices.Clip(target.Options), "IdentityFile="+remote.QuotePath(key))
			}
		}
	}
	argv := sshArgv(target, settings.StrictHostKeyChecking || cfg.OnlyKnownHosts, trusted)
	if leg.ConfigFile == "" { // a node
		return argv, nil
	}
	return slices.Insert(argv, 1, "-F", leg.ConfigFile), nil
}

func quotePaths(files []string) string {
	quoted := make([]string, len(files))
	for i, file := range files {
		quoted[i] = remote.QuotePath(file)
	}
	return strings.Join(quoted, " ")
}

// sshArgv returns the command line of ssh, which trusts the host keys in the files of trusted.
// For ssh, the first value of an option wins, also over ssh_opts and the configuration.
func sshArgv(t remote.Target, strict bool, trusted []string) []string {
	argv := []string{"ssh"}
	option := func(name, value string) { argv = append(argv, "-o", name+"="+value) }
	option("UserKnownHostsFile", quotePaths(trusted))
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
	return append(argv, "--", host)
}

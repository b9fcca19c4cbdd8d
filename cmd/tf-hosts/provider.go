package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newProviderCommand(p *program) *cobra.Command {
	return newParentCommand("provider", "use the steps of circuits in your own OpenTofu project", &cobra.Command{
		Use:   "install DIR",
		Short: "install the provider into a filesystem mirror",
		Long: `This command is experimental, and may change or go away.

Installs this program as the provider ` + provider.Source + `
into the filesystem mirror DIR, and prints the lines that your OpenTofu
configuration (~/.tofurc) needs for it. Without a configuration, OpenTofu looks
in ~/.terraform.d/plugins.

You do not need this for tf-hosts, which includes the provider.`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 {
				return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("provider install", "DIR")), errors.New("provider install needs one directory"))
			}
			return nil
		},
		RunE: func(_ *cobra.Command, args []string) error { return installProvider(p, args[0]) },
	})
}

func installProvider(p *program, dir string) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("finding this program: %w", err)
	}
	dir, err = filepath.Abs(dir)
	if err != nil {
		return err
	}
	plugin, v, err := provider.Install(dir, self, programVersion())
	if err != nil {
		return tfhosts.WithExit(tfhosts.ExitFailed, "use a directory that you can write to", err)
	}
	p.log.Notice(fmt.Sprintf("installed version %s at %s", v, plugin))
	p.log.Notice(`if "tofu init" reports a wrong checksum, remove the entry of this provider from .terraform.lock.hcl and run it again`)
	_, err = fmt.Fprint(p.stdout, provider.CLIConfig(dir))
	return err
}

// servePlugin runs this program as a plugin of OpenTofu.
func servePlugin() int {
	if err := provider.ServePlugin(provider.NewRuntime(provider.RuntimeConfig{})); err != nil {
		fmt.Fprintln(os.Stderr, "tf-hosts: error: "+err.Error())
		return tfhosts.ExitFailed
	}
	return tfhosts.ExitOK
}

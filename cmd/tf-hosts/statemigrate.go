package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newStateMigrateCommand(p *program, each func(flow) flow) *cobra.Command {
	return &cobra.Command{
		Use:   "migrate [ADDRESS]",
		Short: "move the state from this machine to a state server",
		Long: `Moves the state that tf-hosts keeps on this machine to the state server in the
setup file, or at ADDRESS. The state keeps its lineage, so the next plan shows
no changes. If the command is interrupted, run it again.

It also moves the state if you have moved or renamed the setup file.`,
		Args: cobra.ArbitraryArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 1 {
				return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("state migrate", args[0])), errors.New("state migrate accepts only one address"))
			}
			if len(args) == 1 {
				if err := c.Flags().Set("http-address", args[0]); err != nil {
					return tfhosts.WithExit(tfhosts.ExitUsage, "", fmt.Errorf("reading the address of the state server: %w", err))
				}
			}
			err := runGraph(c.Context(), p, bootstrap.VerbMigrate(), setup.Need{On: []string{"*"}}, nil, each(bootstrap.Migrate))
			if err == nil && len(args) == 1 {
				p.log.Notice(fmt.Sprintf(`now name the server in the setup file, unless you have done so: "http_backend": { "address": %q }`, args[0]))
			}
			return err
		},
	}
}

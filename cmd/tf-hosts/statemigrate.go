package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newStateMigrateCommand(p *program, each func(flow) flow) *cobra.Command {
	from := ""
	c := &cobra.Command{
		Use:   "migrate [ADDRESS]",
		Short: "move the state to another place",
		Long: `Moves the state from the place in the setup file to ADDRESS. If you have already
changed the setup file, leave out ADDRESS: the state then comes from this
machine, or from --from. An address is a URL that begins with https://, s3://
or postgres://, or "local" for this machine.

The state keeps its lineage, so the next plan shows no changes. The old copy
stays, but tf-hosts refuses to use it. If the command is interrupted, run it
again. It also moves the state if you have moved or renamed the setup file.`,
		Example: "  tf-hosts state migrate s3://states/prod/fleet.tfstate\n  tf-hosts state migrate --from https://states.example.org/state/prod/fleet",
		Args:    cobra.ArbitraryArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 1 {
				return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("state migrate", args[0])), errors.New("state migrate accepts only one address"))
			}
			err := runGraph(c.Context(), p, bootstrap.VerbMigrate(), setup.Need{On: []string{"*"}}, nil, func(ctx context.Context, cfg bootstrap.Config) error {
				if err := setMove(&cfg, from, args); err != nil {
					return err
				}
				return each(bootstrap.Migrate)(ctx, cfg)
			})
			if err == nil && len(args) == 1 {
				p.log.Notice("now, unless you have done so, " + state.SetupAdvice(args[0]))
			}
			return err
		},
	}
	c.Flags().StringVar(&from, "from", "", "move the state from this `ADDRESS`")
	return c
}

// setMove sets the old and the new address of the state. Each of them may be missing, and is then the setup's.
func setMove(cfg *bootstrap.Config, from string, to []string) (err error) {
	s := cfg.Setup
	if len(to) > 0 {
		if cfg.Setup, err = setup.At(s, "ADDRESS", to[0]); err != nil {
			return err
		}
		if cfg.Setup != s && !s.IsLocal() && (!s.Backend.Unconfigured || s.Self != nil) {
			cfg.MoveFrom, cfg.SelfBackend = s, false
		}
	}
	if from != "" {
		cfg.MoveFrom, err = setup.At(s, "--from", from)
	}
	return err
}

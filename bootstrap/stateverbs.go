package bootstrap

import (
	"context"
	"errors"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// VerbMigrate is the verb "state-migrate". It does not run OpenTofu.
func VerbMigrate() tfhosts.Verb { return tfhosts.Verb{Name: "state-migrate", Writes: true} }

// Migrate moves the state from Config.MoveFrom to the address in the setup.
func Migrate(ctx context.Context, cfg Config) (err error) {
	cfg.Verb = VerbMigrate()
	cfg.Deployment = ""
	if cfg.MoveFrom != nil && cfg.Setup.Group != "" {
		if cfg.MoveFrom, err = setup.ForGroup(cfg.MoveFrom, cfg.Setup.Group); err != nil {
			return err
		}
	}
	r, err := open(ctx, cfg)
	if err != nil {
		return err
	}
	return errors.Join(state.Migrate(ctx, r.dir, r.stateConfig(), cfg.MoveFrom), r.close())
}

// VerbRestore is the verb "state-restore". It does not run OpenTofu.
func VerbRestore() tfhosts.Verb { return tfhosts.Verb{Name: "state-restore", Writes: true} }

// Restore stores the last known state on the empty backend. With local it becomes the state in the
// working directory instead, for a backend whose machine is gone.
func Restore(ctx context.Context, cfg Config, local bool) error {
	cfg.Verb = VerbRestore()
	cfg.Deployment = ""
	r, err := open(ctx, cfg)
	if err != nil {
		return err
	}
	return errors.Join(state.Restore(ctx, r.dir, r.stateConfig(), local), r.close())
}

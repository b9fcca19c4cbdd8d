package bootstrap

import (
	"context"
	"errors"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// VerbMigrate is the verb "state-migrate". It does not run OpenTofu.
func VerbMigrate() tfhosts.Verb { return tfhosts.Verb{Name: "state-migrate", Writes: true} }

// Migrate moves the state that this machine keeps for the setup to the state server of the setup.
func Migrate(ctx context.Context, cfg Config) error {
	cfg.Verb, cfg.Deployment = VerbMigrate(), ""
	s, err := prepare(ctx, &cfg)
	if err != nil {
		return err
	}
	return errors.Join(state.Migrate(ctx, s.dir, s.stateConfig()), s.close())
}

// VerbRestore is the verb "state-restore". It does not run OpenTofu.
func VerbRestore() tfhosts.Verb { return tfhosts.Verb{Name: "state-restore", Writes: true} }

// Restore stores the last known state on the empty backend. With local it becomes the state in the
// working directory instead, for a backend whose machine is gone.
func Restore(ctx context.Context, cfg Config, local bool) error {
	cfg.Verb, cfg.Deployment = VerbRestore(), ""
	s, err := prepare(ctx, &cfg)
	if err != nil {
		return err
	}
	return errors.Join(state.Restore(ctx, s.dir, s.stateConfig(), local), s.close())
}

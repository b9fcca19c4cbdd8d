package bootstrap

import (
	"context"
	"errors"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// VerbMigrate is the verb "state-migrate". It needs OpenTofu only to compare encrypted states.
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
	return errors.Join(state.Migrate(ctx, r.dir, cfg.withTofuOnDemand(r.stateConfig()), cfg.MoveFrom), r.close())
}

// VerbRestore is the verb "state-restore". It needs OpenTofu only to compare encrypted states.
func VerbRestore() tfhosts.Verb { return tfhosts.Verb{Name: "state-restore", Writes: true} }

// Restore gives the backend what only this machine has. With local, the last known state becomes the state in the
// working directory instead, for a backend whose machine is gone.
func Restore(ctx context.Context, cfg Config, local bool) error {
	cfg.Verb = VerbRestore()
	cfg.Deployment = ""
	r, err := open(ctx, cfg)
	if err != nil {
		return err
	}
	return errors.Join(state.Restore(ctx, r.dir, cfg.withTofuOnDemand(r.stateConfig()), local), r.close())
}

// withTofuOnDemand lets a verb without OpenTofu start one for an encrypted state.
func (c *Config) withTofuOnDemand(cfg state.Config) state.Config {
	cfg.Readable = c.Readable
	cfg.Encrypt = func(ctx context.Context, body, stored []byte) ([]byte, error) {
		if !tofudir.NeedsTofu(c.Setup, c.Environ, stored) {
			return body, nil
		}
		return c.withTofu(ctx, func(w *tofudir.Dir) ([]byte, error) { return w.Encrypt(ctx, body, stored) })
	}
	return cfg
}

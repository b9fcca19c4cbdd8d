package main

import (
	"context"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newPlanCommand(p *program, verb tfhosts.Verb, run flow) *cobra.Command {
	var planning planningOptions
	build := false
	c := newTofuCommand(p, verb, func(ctx context.Context, cfg bootstrap.Config) error {
		planning.set(&cfg)
		cfg.BuildPlan = build
		return run(ctx, cfg)
	})
	c.Long = `Compares your setup with the state, and shows what apply would do. For circuits,
it also reads the hosts. It changes nothing on your hosts. You can run it during
an apply.

For systems that are not built yet, --build shows which packages change.`
	c.Flags().BoolVar(&build, "build", false, "build the new systems, to show which packages change")
	planning.addFlags(c, "restarts nothing")
	addVerbose(c, &p.verbose)
	return c
}

// planningOptions are those of plan and apply.
type planningOptions struct{ whatRestarts, skipUnreachable, onFailed bool }

func (o *planningOptions) addFlags(c *cobra.Command, afterList string) {
	c.Flags().BoolVar(&o.whatRestarts, "what-restarts", false, "copy the new systems to their hosts, and list the units that would restart; "+afterList)
	c.Flags().BoolVar(&o.skipUnreachable, "skip-unreachable", false, "run circuits without the hosts that do not answer; apply then exits with 6")
	c.Flags().BoolVar(&o.onFailed, "on-failed", false, "select the nodes whose last deploy failed")
}

func (o *planningOptions) set(cfg *bootstrap.Config) {
	cfg.WhatRestarts, cfg.SkipUnreachable, cfg.OnFailed = o.whatRestarts, o.skipUnreachable, o.onFailed
}

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/cli/terminal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newPlanCommand(p *program, verb tfhosts.Verb, run flow) *cobra.Command {
	var planning planningOptions
	build, markdown := false, ""
	c := newTofuCommand(p, verb, func(ctx context.Context, cfg bootstrap.Config) error {
		if err := planning.set(&cfg.Request); err != nil {
			return err
		}
		cfg.BuildPlan = build
		cfg.ShowEdits = build && p.verbose
		if markdown == "" {
			return run(ctx, cfg)
		}
		file, err := os.Create(markdown)
		if err != nil {
			return tfhosts.WithExit(tfhosts.ExitUsage, "", fmt.Errorf("creating the file of --markdown: %w", err))
		}
		cfg.Display = withMarkdown{cfg.Display, file}
		var mu sync.Mutex // groups run at the same time
		var notes []string
		events := cfg.Events
		cfg.Events = func(e tfhosts.Event) {
			if e.Kind == tfhosts.EventWarning && e.Op == "build" && e.Node != "" {
				mu.Lock()
				notes = append(notes, e.Node+": "+e.Message)
				mu.Unlock()
			}
			events.Send(e)
		}
		err = run(ctx, cfg)
		if err != nil && tfhosts.ExitCodeOf(err) != tfhosts.ExitChanges {
			first, _, _ := strings.Cut(err.Error(), "\n")
			notes = append(notes, "The plan has failed: "+first)
		}
		_, unwritten := file.WriteString(terminal.CodeBlock(notes))
		return errors.Join(err, unwritten, file.Close())
	})
	c.Long = `Compares your setup with the state, and shows what apply would do. For circuits,
it also reads the hosts. It changes nothing on your hosts. You can run it during
an apply.

For systems that are not built yet, --build shows which packages change. It also
builds the systems of hosts that are off, and fails if one does not build. To
compare an unchanged node with what its host runs, add --redeploy.

With --build --verbose, it also shows the changed lines of units, their scripts
and small files of /etc. These can contain secrets, so --markdown lacks them.

It takes the flags of apply that change what happens, such as --goal and
--batch-size. A plan that you save with -out keeps them.`
	c.Flags().BoolVar(&build, "build", false, "build the new systems, to show which packages change")
	c.Flags().StringVar(&markdown, "markdown", "", "also write the table to `FILE` as Markdown, for a pull request")
	planning.addFlags(c, "restarts nothing")
	addVerbose(c, &p.verbose)
	return c
}

// withMarkdown is a display that also writes plans to a file.
type withMarkdown struct {
	bootstrap.Display
	file *os.File
}

func (d withMarkdown) Plan(w io.Writer, plan tfhosts.Plan) error {
	return errors.Join(d.Display.Plan(w, plan), terminal.Markdown(d.file, plan))
}

// planningOptions are those of plan and apply.
type planningOptions struct {
	whatRestarts, skipUnreachable, onFailed, reboot bool
	install, redeploy                               []string
	goal, healthCheck                               string
	healthTimeout                                   time.Duration
	rollout                                         tfhosts.Rollout
}

func (o *planningOptions) addFlags(c *cobra.Command, afterList string) {
	c.Flags().BoolVar(&o.whatRestarts, "what-restarts", false, "copy the new systems to their hosts, and list the units that would restart; "+afterList)
	c.Flags().BoolVar(&o.skipUnreachable, "skip-unreachable", false, "leave out the hosts that do not answer; apply then exits with 6")
	c.Flags().StringSliceVar(&o.install, "install", nil, "erase the disks of `NODE` and install NixOS, unless it is installed already")
	c.Flags().StringSliceVar(&o.redeploy, "redeploy", nil, "deploy `NODE` even if it has not changed; \"drifted\" selects all nodes whose hosts have drifted")
	c.Flags().BoolVar(&o.onFailed, "on-failed", false, "select the hosts whose last deploy failed")
	c.Flags().BoolVar(&o.reboot, "reboot", false, "reboot all selected nodes, even unchanged ones; the default goal is then boot")
	c.Flags().StringVar(&o.goal, "goal", "", "deploy with this `GOAL`, switch or boot, instead of the one in the setup file")
	c.Flags().StringVar((*string)(&o.rollout.BatchSize), "batch-size", "", "change only `N` hosts at a time, or a percentage such as 20%")
	c.Flags().StringVar((*string)(&o.rollout.MaxFailures), "max-failures", "", "accept `N` failed hosts; by default, no further node, wave or batch begins after the first")
	c.Flags().StringVar(&o.rollout.Strategy, "strategy", "", "with the `NAME` per_host, the other hosts of a circuit finish when one fails; with lockstep, they stop")
	c.Flags().StringVar(&o.healthCheck, "health-check", "", "after the handlers, wait on each host of a circuit until `CHECK` succeeds: a command, or a URL; it checks no node")
	c.Flags().DurationVar(&o.healthTimeout, "health-timeout", 0, "wait this `DURATION` for --health-check (default 5m)")
}

func (o *planningOptions) set(req *bootstrap.Request) error {
	if o.goal != "" && o.goal != "switch" && o.goal != "boot" {
		return tfhosts.WithExit(tfhosts.ExitUsage, bootstrap.GoalHint(o.goal, req.On), fmt.Errorf("invalid goal %q: must be switch or boot", o.goal))
	}
	req.WhatRestarts = o.whatRestarts
	req.SkipUnreachable = o.skipUnreachable
	req.OnFailed = o.onFailed
	req.Install = o.install
	req.Reboot = o.reboot
	req.Redeploy = o.redeploy
	req.Goal = o.goal
	req.Rollout = o.rollout
	req.HealthCheck = o.healthCheck
	req.HealthTimeout = o.healthTimeout
	return nil
}

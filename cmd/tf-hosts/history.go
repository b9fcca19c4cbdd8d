package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newHistoryCommand(p *program) *cobra.Command {
	var variables []string
	c := &cobra.Command{
		Use:   "history [HOST...]",
		Short: "show who deployed what, and when",
		Long: `Shows the history that each host keeps, oldest entry first. It changes
nothing, and needs the state only if the login of a host depends on a resource.
HOST selects nodes and hosts of circuits, as --on does. The default is all.

A node has an entry for each deploy, rollback and change of its keys. A host of
a circuit has one for each apply or destroy that changed it. TIME is by the
host's own clock. A * after the commit means that files had uncommitted changes.
The row of a rollback has the commit from which its system was deployed.

RUN is the same on all hosts of an apply, for "tf-hosts rollback --before".
GEN is the generation that has the system, for "tf-hosts rollback --to". The
host runs the one with a <. Generations of other tools have a row without BY.

RESULT is a verdict, or
  incomplete   the apply of the steps failed or was interrupted
  recovered    it was degraded, but the next deploy found its units well
  unknown      a newer version of tf-hosts has written the entry
  unfinished   the run is still going on, or was killed

The exit code is 6 if a host could not be asked.`,
		Example:           "  tf-hosts history\n  tf-hosts history web1 --json",
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: p.completeHosts,
		RunE: func(c *cobra.Command, args []string) error {
			return runHistory(c.Context(), p, strings.Join(args, ","), variables)
		},
	}
	addTofuVariables(c, &variables, "the hosts of circuits")
	return c
}

func runHistory(ctx context.Context, p *program, host string, variables []string) error {
	s, err := p.loadWithoutSecrets(ctx, setup.Need{On: []string{"*"}})
	if err != nil {
		return err
	}
	conns, err := p.newReadOnlyConnections(s, nil)
	if err != nil {
		return err
	}
	cfg, err := p.lookConfig(s, conns, variables)
	if err != nil {
		return errors.Join(err, conns.close())
	}
	out := p.stdout
	if !p.json {
		out = p.brief()
	}
	all, err := bootstrap.History(ctx, cfg, host, p.setupForState(ctx))
	if err = errors.Join(err, conns.close()); err != nil && len(all) == 0 {
		return err
	}
	var unread []string
	for i, h := range all {
		all[i].Entries = append([]tfhosts.HistoryEntry{}, h.Entries...) // not null in JSON
		if h.Error != "" {
			p.log.Event(tfhosts.Event{Kind: tfhosts.EventWarning, Op: "ask", Node: h.Host, Message: tfhosts.Printable(h.Error)})
			unread = append(unread, h.Host)
		}
	}
	if len(unread) > 0 {
		err = errors.Join(err, tfhosts.WithExit(tfhosts.ExitNodesFailed, "", fmt.Errorf("could not read the history of %s", tfhosts.ListHosts(unread))))
	}
	if p.json {
		return errors.Join(printJSON(out, "the history", map[string]any{"hosts": all}), err)
	}
	return errors.Join(p.tables(p.stdout).History(out, all), err)
}

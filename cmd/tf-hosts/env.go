package main

import (
	"context"
	"fmt"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newEnvCommand(p *program) *cobra.Command {
	return &cobra.Command{
		Use:   "env",
		Short: "list the environment variables, their values and flags",
		Args:  noArguments,
		RunE:  func(c *cobra.Command, _ []string) error { return runEnv(c.Context(), p) },
	}
}

func runEnv(ctx context.Context, p *program) error {
	origins, err := setup.Origins(ctx, setup.Options{Env: p.env})
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil { // the other variables can still be printed
		p.log.Event(tfhosts.Event{Kind: tfhosts.EventWarning, Message: "ignoring the setup file: " + err.Error()})
	}
	t := tabwriter.NewWriter(p.stdout, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprintln(t, "VARIABLE\tVALUE\tORIGIN\tFLAG") // tabwriter keeps the error for Flush
	for _, o := range origins {
		_, _ = fmt.Fprintf(t, "%s\t%s\t%s\t--%s\n", o.Name, o.Value, o.From, o.Flag) // as above
	}
	if err := t.Flush(); err != nil {
		return fmt.Errorf("printing the variables: %w", err)
	}
	return nil
}

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newCircuitFmtCommand(p *program) *cobra.Command {
	check := false
	c := &cobra.Command{
		Use:     "fmt [PATH]...",
		Short:   "format circuits",
		Long:    "Formats circuits as \"tofu fmt\" does, and prints the names of the files that it\nchanges." + circuitPaths,
		Example: "  tf-hosts circuit fmt --check",
		RunE:    func(c *cobra.Command, args []string) error { return runCircuitFmt(c.Context(), p, check, args) },
	}
	c.Flags().BoolVar(&check, "check", false, "change nothing; exit with 2 if a file is not formatted")
	return c
}

func runCircuitFmt(ctx context.Context, p *program, check bool, args []string) error {
	sources, err := circuitSources(ctx, p, args)
	if err != nil {
		return err
	}
	var wrong language.Diagnostics
	var result error
	for _, s := range sources {
		if strings.HasSuffix(s.Name, ".json") {
			continue
		}
		text, err := language.Format(s)
		if problems, ok := errors.AsType[language.Diagnostics](err); ok {
			wrong = append(wrong, problems...)
			continue
		}
		if err != nil {
			return err
		}
		if bytes.Equal(text, s.Text) {
			continue
		}
		if check {
			result = tfhosts.Exit(tfhosts.ExitChanges)
		} else if err := rewrite(s.Name, text); err != nil {
			return err
		}
		if _, err := fmt.Fprintln(p.stdout, s.Name); err != nil {
			return err
		}
	}
	if len(wrong) > 0 {
		return wrong
	}
	return result
}

// rewrite replaces a user's file and keeps its mode. If the name is a link, it replaces the target.
func rewrite(file string, text []byte) error {
	target, err := filepath.EvalSymlinks(file)
	if err != nil {
		return err
	}
	info, err := os.Stat(target)
	if err != nil {
		return err
	}
	err = durable.Replace(target, text, info.Mode().Perm(), "circuit.fmt", nil)
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("formatting %q: %w", file, err)
	}
	return err
}

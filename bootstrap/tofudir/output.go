package tofudir

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/tfgen/explain"
)

// Output describes how the text of OpenTofu is passed on.
type Output struct {
	// Stderr receives errors and warnings, and the progress of an apply.
	Stderr io.Writer
	// Color keeps the colours, and Verbose the text about nodes and steps.
	Color, Verbose bool
	// Failed reports whether the deploy of a node has failed. Its verdict then replaces OpenTofu's error.
	Failed func(node string) bool
}

// flusher is a writer that may hold text back until Flush.
type flusher interface {
	io.Writer
	Flush() error
}

// isBrief reports whether the text of a command about nodes and steps is left out.
func (w *Dir) isBrief(name string) bool {
	return !w.cfg.Verbose && (name == "plan" || name == "apply" || name == "taint") // a failed reboot taints its node
}

// explained returns a writer to out for the output of a command of OpenTofu. It replaces places in
// generated files with places in the circuits. If paths is not nil, it translates the other paths in a message.
func (w *Dir) explained(ctx context.Context, name string, flags []string, out io.Writer, paths func(message string) string) flusher {
	generated := w.tree.Generated
	if paths == nil && (name == "output" || name == "state pull") { // values must not change
		generated = nil
	}
	text := explain.Output(cmp.Or(out, io.Discard), w.tree.Files(), generated, paths)
	if !w.isBrief(name) {
		return text
	}
	// After an interrupt, OpenTofu kills its provisioners, but the deploys still get their verdicts.
	others := explain.NewOthers(text, w.cfg.Color, func(node string) bool { return ctx.Err() != nil || w.cfg.Failed(node) })
	// ShowCircuits describes the steps, but not what a refresh-only plan has found.
	others.HidesSteps = w.circuits != nil && !slices.Contains(flags, "-refresh-only")
	return others
}

// ShowCircuits prints what a plan changes, in terms of the circuits.
func (w *Dir) ShowCircuits(out io.Writer, planned *tofu.Planned) error {
	if w.circuits == nil {
		return nil
	}
	text := explain.Plan(w.tree.Modules, planned, steps.ResourcePrefix, w.cfg.Verbose)
	if len(text) == 0 {
		return nil
	}
	_, err := fmt.Fprintln(out, tfhosts.Printable("\n"+strings.Join(text, "\n")))
	return err
}

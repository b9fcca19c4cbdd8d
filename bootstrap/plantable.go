package bootstrap

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// unchangedShown is how many unchanged nodes have a line of their own in a plan.
const unchangedShown = 5

// show reports what a plan changes on the nodes. A person sees a table. Logs and --verbose get the events, for which
// internal/terminal/diff.go lists the packages. flags are those of the plan.
func (f *fleet) show(ctx context.Context, planned *tofu.Planned, flags []string) error {
	diffs := f.diffs(ctx, planned.Nodes)
	for _, c := range planned.Nodes {
		d, deploys := diffs[c.Name]
		switch {
		case deploys:
			message := fmt.Sprintf("%s -> %s", orUnknown(d.Old), orUnknown(d.New))
			if c.Reason != "" {
				message += " (" + c.Reason + ")"
			}
			f.Events.Send(tfhosts.Event{Kind: tfhosts.EventDiff, Node: c.Name, Op: "plan", Message: message, Diff: &d})
		case c.Leaves && f.Width == nil:
			f.Events.Send(tfhosts.Event{Kind: tfhosts.EventNotice, Node: c.Name, Op: "plan", Message: "will be removed from the state; the host keeps running"})
		}
	}
	if f.Width != nil {
		if err := f.writePlan(planned, diffs, flags); err != nil {
			return err
		}
	}
	return f.showRestarts(ctx, planned.Nodes)
}

func orUnknown(path string) string {
	return cmp.Or(shortPath(path), "unknown")
}

// writePlan shows a person what a plan changes: a line for each node that changes, then the unchanged
// ones, then a summary of the other resources. diffs are those of the nodes that are deployed, and flags
// those of the plan.
func (f *fleet) writePlan(planned *tofu.Planned, diffs map[string]tfhosts.Diff, flags []string) error {
	changes, unchanged := planned.Nodes, f.unchanged(planned.Nodes, flags)
	var rows [][]cell
	if planned.ChangesOthers() { // OpenTofu's text about them is above
		rows = append(rows, nil)
	}
	for _, c := range changes {
		if c.Leaves {
			rows = append(rows, []cell{{c.Name, bold}, {"will be removed from the state; the host keeps running", yellow}})
			continue
		}
		rows = append(rows, planRow(c, diffs[c.Name]))
	}
	switch {
	case len(changes)+len(rows) == 0:
		text := "No resource has changed since the last apply." // an output may have changed
		switch {
		case f.Verb.Name == "destroy" && slices.ContainsFunc(flags, narrows):
			text = "There is nothing to remove."
		case f.Verb.Name == "destroy":
			text = "There is nothing to remove: the state is empty."
		case slices.ContainsFunc(planned.Others, func(c tofu.Change) bool { return c.Was != "" }):
			text = "Only addresses in the state change. Your hosts stay as they are."
		case slices.ContainsFunc(planned.Others, func(c tofu.Change) bool { return c.Imported }):
			text = "Only the state changes. Your hosts stay as they are."
		case len(f.nodes) > 0: // OpenTofu does not contact the nodes
			text = "No node has changed since the last apply. To look at the hosts: tf-hosts status"
		}
		rows, unchanged = append(rows, []cell{{text, ""}}), nil
	case len(unchanged) > unchangedShown || len(changes) == 0 && len(unchanged) > 0:
		rows = append(rows, []cell{{english.Plural(len(unchanged), "node", "") + " unchanged", dim}})
		unchanged = nil
	}
	for _, name := range unchanged {
		rows = append(rows, []cell{{name, ""}, {"unchanged", dim}})
	}
	if err := f.writeRows(f.Stderr, rows); err != nil {
		return err
	}
	for _, note := range f.planNotes(planned, diffs) {
		if _, err := fmt.Fprintln(f.Stderr, tfhosts.Printable(note)); err != nil {
			return fmt.Errorf("printing the plan: %w", err)
		}
	}
	return nil
}

// planNotes explains why systems do not build, which commands show more, and what happens to the other
// resources.
func (f *fleet) planNotes(planned *tofu.Planned, diffs map[string]tfhosts.Diff) (notes []string) {
	unbuilt, unknown := false, ""
	for _, c := range planned.Nodes {
		d := diffs[c.Name]
		switch {
		case d.Unavailable == notBuilt:
			unbuilt = true
		case d.Unavailable != "" && d.Old == "" && unknown == "":
			unknown = c.Name
		}
		if d.Unavailable == failsToBuild {
			first, log, _ := strings.Cut(f.built[c.After.ConfigIdentity].Err.Error(), "\n")
			notes = append(notes, tfhosts.Wrap(c.Name+" does not build: "+first, f.Width()))
			for line := range strings.Lines(log) {
				notes = append(notes, "  | "+strings.TrimRight(line, "\n"))
			}
		}
	}
	if unbuilt {
		notes = append(notes, "To see which packages change: tf-hosts plan --build")
	}
	if unknown != "" {
		notes = append(notes, "To compare with what the host runs now: tf-hosts diff "+unknown)
	}
	if others := countOthers(planned.Others, false); others != "" {
		notes = append(notes, "Other resources: "+others)
	}
	return notes
}

// unchanged returns the nodes that a plan with these flags does not change. It returns none if the flags
// limit the plan to something else than nodes.
func (f *fleet) unchanged(changes []tofu.NodeChange, flags []string) []string {
	var targets []string
	for _, flag := range flags {
		address, ok := strings.CutPrefix(flag, "-target=")
		switch {
		case ok:
			targets = append(targets, tfhosts.NodeOf(address))
		case narrows(flag):
			return nil
		}
	}
	return slices.DeleteFunc(tfhosts.SortedNames(f.nodes), func(name string) bool {
		return targets != nil && !slices.Contains(targets, name) ||
			slices.ContainsFunc(changes, func(c tofu.NodeChange) bool { return c.Name == name })
	})
}

// planRow describes a node that is deployed: its versions, and how many and which packages change.
func planRow(c tofu.NodeChange, d tfhosts.Diff) []cell {
	row := []cell{{c.Name, bold}, {versions(c, d), yellow}}
	switch {
	case d.Unavailable == failsToBuild:
		return append(row, cell{"does not build", red})
	case d.Unavailable != "" || d.Old == d.New:
		return row
	}
	var counts []string
	for _, c := range []struct {
		n    int
		what string
	}{{len(d.Changed), "changed"}, {len(d.Added), "added"}, {len(d.Removed), "removed"}} {
		if c.n > 0 {
			counts = append(counts, fmt.Sprintf("%d %s", c.n, c.what))
		}
	}
	if len(counts) == 0 {
		counts = []string{fmt.Sprintf("%d rebuilt", d.Rebuilt)}
	}
	// Configuration files have no version, and are less interesting than packages.
	var packages, files []string
	for _, p := range slices.Concat(d.Changed, d.Added, d.Removed) {
		switch {
		case strings.HasPrefix(p.Name, "nixos-system-"):
		case len(p.Old)+len(p.New) > 0:
			packages = append(packages, p.Name)
		default:
			files = append(files, p.Name)
		}
	}
	return append(row, cell{strings.Join(counts, ", "), ""}, cell{nix.SizeDelta(d.SizeDelta), ""},
		cell{strings.Join(append(packages, files...), ", "), ""})
}

// versions describes the change of a system by the versions in its name.
func versions(c tofu.NodeChange, d tfhosts.Diff) string {
	from, to := versionOf(d.Old), versionOf(d.New)
	again := map[string]string{
		"failed":      "because the last deploy or rollback failed",
		"rolled_back": "because you rolled back",
		"interrupted": "because the last apply was interrupted",
		"tainted":     "because it is marked as tainted",
		"requested":   "as requested",
	}
	switch {
	case d.Old == "":
		return "→ " + to
	case from != to:
		return from + " → " + to
	case d.Old == d.New && c.Before.Host == "":
		return "not in the state; the host already runs " + to
	case d.Old == d.New && again[d.Reason] != "":
		return to + " (again, " + again[d.Reason] + ")"
	case d.Old == d.New:
		return to + ", " + strings.Join(newSettings(c), ", ")
	}
	return to + ", new configuration"
}

// newSettings names the settings of a node that have changed, besides its system.
func newSettings(c tofu.NodeChange) []string {
	var changed []string
	if c.Before.Host != c.After.Host {
		changed = append(changed, c.Before.Host+" → "+c.After.Host)
	}
	if c.Before.HostKey != c.After.HostKey {
		changed = append(changed, "new host key")
	}
	if c.Before.SSHOpts != c.After.SSHOpts {
		changed = append(changed, "new SSH options")
	}
	if changed == nil {
		changed = []string{"new nixos_conf"}
	}
	return changed
}

var (
	systemVersion = regexp.MustCompile(`^(?:.*-)?([0-9][^-]*(?:-git)?)$`)
	revision      = regexp.MustCompile(`^([0-9]+\.[0-9]+\.[0-9]{8})\.[0-9a-z]+$`)
)

// versionOf returns the version in the name of a system's store path or derivation. The name is
// nixos-system-HOST-VERSION, and VERSION often ends with a revision of nixpkgs, which is left out.
func versionOf(path string) string {
	_, name, _ := strings.Cut(strings.TrimSuffix(filepath.Base(path), ".drv"), "-")
	if m := systemVersion.FindStringSubmatch(name); m != nil {
		return revision.ReplaceAllString(m[1], "$1")
	}
	return name
}

// isStep reports whether a change is about a step or a handler.
func isStep(c tofu.Change) bool { return strings.HasPrefix(c.Resource, steps.ResourcePrefix) }

// countOthers describes the planned changes of resources that are not nodes, as in "2 to create, 1 to
// update", or after the apply "2 created, 1 updated".
func countOthers(others []tofu.Change, applied bool) string {
	counts := map[string]int{}
	for _, c := range others {
		if !isStep(c) {
			counts[c.Action]++
		}
	}
	var parts []string
	for _, w := range []struct{ action, planned, applied string }{
		{"create", "to create", "created"},
		{"update", "to update", "updated"},
		{"replace", "to replace", "replaced"},
		{"delete", "to delete", "deleted"},
		{"forget", "to remove from the state", "removed from the state"},
	} {
		word := w.planned
		if applied {
			word = w.applied
		}
		if n := counts[w.action]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, word))
		}
	}
	return strings.Join(parts, ", ")
}

package terminal

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// unchangedShown is how many unchanged nodes have a line of their own in a plan.
const unchangedShown = 5

// diffShown is how many packages a plan lists without --verbose.
const diffShown = 16

// Plan prints a line for each node that changes, then the unchanged nodes, the new versions of packages, and a summary of
// the other resources.
func (t Tables) Plan(w io.Writer, plan tfhosts.Plan) error {
	t = t.inGroup(plan.Group)
	if len(plan.Nodes) == 0 && !plan.ChangesOthers {
		return t.write(w, nil, t.hint(plan.IfEmpty))
	}
	var rows [][]cell
	if plan.ChangesOthers { // OpenTofu's text about them is above
		rows = append(rows, nil)
	}
	rows = append(rows, t.planRows(plan.Nodes)...)
	areMany := len(plan.Unchanged) > unchangedShown && !t.Verbose
	areAll := len(plan.Unchanged) > 0 && len(plan.Nodes) == 0
	if areMany || areAll {
		rows = append(rows, cells(dim, english.Plural(len(plan.Unchanged), "node", "")+" unchanged"))
	} else {
		for _, name := range plan.Unchanged {
			rows = append(rows, []cell{{name, ""}, {"unchanged", dim}})
		}
	}
	return errors.Join(t.write(w, rows), t.write(w, versionRows(plan.Nodes)), t.write(w, fileRows(plan.Nodes)),
		t.writeEdits(w, plan), t.write(w, nil, t.planNotes(plan)...))
}

// planRows returns a row for each change. In a large fleet, those that need attention come last.
func (t Tables) planRows(nodes []tfhosts.PlannedNode) (rows [][]cell) {
	var names []string
	byName := map[string]tfhosts.PlannedNode{}
	for _, n := range nodes {
		names = append(names, n.Name)
		byName[n.Name] = n
	}
	rowOf := func(name string) []cell {
		row := planRow(byName[name])
		if byName[name].Local {
			row[0].text += " (this machine)"
		}
		return row
	}
	isGrave := func(n tfhosts.PlannedNode) bool { return n.Installs || n.LosesMachine }
	change := func(name string) string {
		if n := byName[name]; n.Local || isGrave(n) { // nobody should approve these without their names
			return name
		}
		row := rowOf(name)
		if len(row) > sizeColumn {
			row[sizeColumn].text = ""
		}
		return fmt.Sprint(row[1:])
	}
	var urgent [][]cell
	for _, same := range t.byRow(names, change) {
		n := byName[same[0]]
		if needsAttention := isGrave(n) || n.BuildErr != nil; needsAttention && len(names) > tfhosts.SmallFleet {
			urgent = append(urgent, shared(same, rowOf))
		} else {
			rows = append(rows, shared(same, rowOf))
		}
	}
	return append(rows, urgent...)
}

// sizeColumn is the cell of planRow with the difference of the sizes.
const sizeColumn = 3

// versionRows returns a row for each change of a package's version.
func versionRows(nodes []tfhosts.PlannedNode) [][]cell {
	return sharedRows("Package versions:", nodes, func(d tfhosts.Diff) (changes []string) {
		for _, p := range slices.Concat(d.Changed, d.Added, d.Removed) {
			if !slices.Equal(p.Old, p.New) && !strings.HasPrefix(p.Name, "nixos-system-") {
				changes = append(changes, p.Name+"\t"+versions(p.Old)+" → "+versions(p.New))
			}
		}
		slices.Sort(changes)
		return changes
	})
}

// massRebuild is the number of changed units and files above which their names tell nothing. A new libc changes some hundred.
const massRebuild = 100

// fileRows returns a row for each unit and configuration file that changes.
func fileRows(nodes []tfhosts.PlannedNode) [][]cell {
	return sharedRows("Units and files:", nodes, func(d tfhosts.Diff) []string {
		if len(d.Files) > massRebuild {
			return []string{"most are rebuilt; with --verbose, any changed lines follow"}
		}
		return d.Files
	})
}

// writeEdits prints the changed lines of files. Nodes with the same edit share it.
func (t Tables) writeEdits(w io.Writer, plan tfhosts.Plan) error {
	var rows [][]cell
	for _, same := range tfhosts.GroupBy(plan.Edits, func(e tfhosts.Edit) string { return fmt.Sprint(e.File, e.Lines) }) {
		var names []string
		for _, e := range same {
			names = append(names, e.Node)
		}
		title := same[0].File
		if names = slices.Compact(names); len(names) < len(plan.Nodes) {
			title += " on " + t.list(names)
		}
		rows = append(rows, cells(bold, title+":"))
		for _, line := range same[0].Lines {
			rows = append(rows, cells(map[byte]string{'+': green, '-': red}[line[0]], "  "+line))
		}
	}
	return t.write(w, rows)
}

// sharedRows lists changes below a title, with their nodes unless all have them. Nodes share most changes, so each is listed once. A
// tab separates the name of a change from its details.
func sharedRows(title string, nodes []tfhosts.PlannedNode, changesOf func(tfhosts.Diff) []string) (rows [][]cell) {
	var changes []string
	on := map[string][]string{}
	for _, n := range nodes {
		for _, change := range changesOf(n.Diff) {
			if on[change] = append(on[change], n.Name); len(on[change]) == 1 {
				changes = append(changes, change)
			}
		}
	}
	for i, change := range changes {
		switch i {
		case 0:
			rows = append(rows, cells(dim, title))
		case diffShown:
			return append(rows, cells(dim, fmt.Sprintf("  and %d more; --verbose lists all", len(changes)-i)))
		}
		name, details, hasDetails := strings.Cut(change, "\t")
		row := []cell{{"  " + name, ""}}
		if hasDetails {
			row = append(row, cell{details, yellow})
		}
		if len(on[change]) < len(nodes) {
			row = append(row, cell{tfhosts.SomeOf(on[change]), dim})
		}
		rows = append(rows, row)
	}
	return rows
}

// planNotes explains why systems do not build or list no packages, which commands show more, and what happens to the other
// resources.
func (t Tables) planNotes(plan tfhosts.Plan) (notes []string) {
	unbuilt := false
	var erased []string
	var keys, builds []remark
	unlisted, reboots := map[string][]string{}, map[string][]string{} // nodes by the reason
	for _, n := range plan.Nodes {
		if n.Reboot != "" && !n.OnlyReboot {
			reboots[n.Reboot] = append(reboots[n.Reboot], n.Name)
		}
		if n.Installs {
			erased = append(erased, n.Name)
		}
		switch {
		case n.Unbuilt:
			unbuilt = true
		case n.Diff.Unavailable == "" || n.BuildErr != nil || n.Machine != "" || n.Installs:
		default:
			unlisted[n.Diff.Unavailable] = append(unlisted[n.Diff.Unavailable], n.Name)
		}
		if n.Machine != "" {
			notes = append(notes, tfhosts.Wrap(tfhosts.Printable("The machine of "+n.Name+" "+n.Machine), t.Width()))
		}
		for _, line := range n.Keys {
			keys = append(keys, remark{n.Name, line})
		}
		if n.BuildErr != nil {
			builds = append(builds, remark{n.Name, n.BuildErr.Error()})
		}
	}
	for _, r := range t.merged(keys) {
		notes = append(notes, tfhosts.Wrap(r.host+": "+r.text, t.Width()))
	}
	if len(erased) > 0 {
		notes = append(notes, tfhosts.Wrap(strings.Join(erased, ", ")+": will ERASE THE DISKS and install NixOS, unless NixOS is already installed", t.Width()))
	}
	for _, why := range tfhosts.SortedNames(reboots) {
		notes = append(notes, tfhosts.Wrap(t.list(reboots[why])+": will reboot "+why, t.Width()))
	}
	for _, why := range tfhosts.SortedNames(unlisted) {
		notes = append(notes, tfhosts.Wrap("Cannot list the packages of "+t.list(unlisted[why])+": "+why, t.Width()))
	}
	if slices.ContainsFunc(plan.Nodes, func(n tfhosts.PlannedNode) bool { return n.Machine != "" }) {
		notes = append(notes, tfhosts.Wrap("After the machines, every system that changes with their new values is deployed.", t.Width()))
	}
	if unbuilt {
		notes = append(notes, t.hint(tfhosts.Advise("To see which packages change", tfhosts.Cmd("plan", "--build"))))
	}
	if plan.Others != "" {
		notes = append(notes, "Other resources: "+plan.Others)
	}
	for _, r := range t.merged(builds) {
		first, log, _ := strings.Cut(r.text, "\n")
		notes = append(notes, tfhosts.Wrap("The system of "+r.host+" does not build: "+first, t.Width()))
		for line := range strings.Lines(log) {
			notes = append(notes, "  | "+strings.TrimRight(line, "\n"))
		}
	}
	return notes
}

// planRow describes the change of a node: its versions, and how many and which packages change.
func planRow(c tfhosts.PlannedNode) []cell {
	if c.Leaves && c.LosesMachine {
		return []cell{{c.Name, bold}, {"will be removed, and its machine will be destroyed", yellow}}
	}
	if c.Leaves {
		return []cell{{c.Name, bold}, {"will be removed from the state; the host keeps running", yellow}}
	}
	if c.AfterMachines {
		return []cell{{c.Name, bold}, {"is planned after the machines have changed", yellow}}
	}
	if c.Skipped {
		return []cell{{c.Name, bold}, {"is skipped; its new system stays pending", yellow}}
	}
	if c.Returns {
		return []cell{{c.Name, bold}, {versionOf(c.Diff.Old) + " → " + otherVersion(c.Diff.New, c.Diff.Old), yellow}, {"the system that it ran before", ""}}
	}
	if c.OnlyKeys {
		return []cell{{c.Name, bold}, {"only its keys", yellow}}
	}
	if c.OnlyReboot {
		return []cell{{c.Name, bold}, {"reboots " + c.Reboot, yellow}}
	}
	d := c.Diff
	row := []cell{{c.Name, bold}, {versionChange(c), yellow}}
	if c.Machine != "" {
		row[1].text += ", after its machine"
	}
	if c.Installs {
		row[1] = cell{"erase and install " + versionOf(d.New), red}
	}
	switch {
	case c.BuildErr != nil:
		return append(row, cell{"does not build", red})
	case d.Unavailable != "" || d.Old == d.New:
		return row
	}
	var counts []string
	for _, c := range []struct {
		n    int
		what string
	}{{len(d.Changed), "changed"}, {len(d.Added), "added"}, {len(d.Removed), "removed"}, {d.Rebuilt, "rebuilt"}} {
		if c.n > 0 {
			counts = append(counts, fmt.Sprintf("%d %s", c.n, c.what))
		}
	}
	var names []string
	for _, p := range slices.Concat(d.Changed, d.Added, d.Removed) {
		if len(p.Old)+len(p.New) > 0 && !strings.HasPrefix(p.Name, "nixos-system-") {
			names = append(names, p.Name)
		}
	}
	if len(names) > diffShown {
		names = append(names[:diffShown], "…")
	}
	return append(row, cell{strings.Join(counts, ", "), ""}, cell{nix.SizeDelta(d.SizeDelta), ""}, cell{strings.Join(names, ", "), ""})
}

// versionChange describes the change of a system by the versions in its name.
func versionChange(c tfhosts.PlannedNode) string {
	d := c.Diff
	from, to := versionOf(d.Old), versionOf(d.New)
	again := map[string]string{
		"failed":      "because the last deploy or rollback failed",
		"restored":    "because you restored an earlier system",
		"interrupted": "because the last apply was interrupted",
		"tainted":     "because it is marked as tainted",
		"requested":   "as requested",
	}
	switch {
	case d.Old == "":
		return "→ " + to
	case d.Reason == "drifted" && from != to:
		return from + " → " + to + ", drifted"
	case d.Reason == "drifted":
		return to + ", drifted"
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
func newSettings(c tfhosts.PlannedNode) []string {
	if c.Unknown {
		return []string{"address not known yet"}
	}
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
	if changed == nil && c.Before.NixosConf == c.After.NixosConf {
		return []string{"which the host already runs"}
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

// otherVersion is versionOf for a system that is shown beside the running one. Between two updates of nixpkgs, all systems have the same version.
func otherVersion(system, running string) string {
	if system != running && versionOf(system) == versionOf(running) {
		return "another build of " + versionOf(system)
	}
	return versionOf(system)
}

// versionOf returns the version in the name of a system's store path or derivation. The name is
// nixos-system-HOST-VERSION, and VERSION often ends with a revision of nixpkgs, which is left out.
func versionOf(path string) string {
	_, name, _ := strings.Cut(strings.TrimSuffix(filepath.Base(path), ".drv"), "-")
	if m := systemVersion.FindStringSubmatch(name); m != nil {
		return revision.ReplaceAllString(m[1], "$1")
	}
	return name
}

package systems

import (
	"context"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// Reader reads the system that a host runs, for a machine that has not built it.
type Reader interface {
	Running(ctx context.Context, req runner.Request) (system string, closure []nix.Path, err error)
	Texts(ctx context.Context, req runner.Request, roots []string) (nix.Texts, error)
}

// Edits returns the changed lines for the rows of a plan that list packages. It warns about a node whose files cannot be read.
func (s *Systems) Edits(ctx context.Context, set nodes.Set, rows []tfhosts.PlannedNode, hosts Reader) []tfhosts.Edit {
	rows = slices.DeleteFunc(slices.Clone(rows), func(n tfhosts.PlannedNode) bool { return n.Diff.Unavailable != "" || n.Diff.Old == n.Diff.New })
	var paths []string
	for _, n := range rows {
		paths = append(paths, n.Diff.Old, n.Diff.New)
	}
	closures, err := s.nix.Closures(ctx, paths)
	if err != nil {
		s.warn("plan", err)
		return nil
	}
	found := make([][]tfhosts.Edit, len(rows))
	tfhosts.All(len(rows), func(i int) {
		var err error
		if found[i], err = editsOf(ctx, set[rows[i].Name], rows[i].Diff, closures, hosts); err != nil {
			s.events.WarnAbout(rows[i].Name, "cannot show the changed lines: "+err.Error(), nil)
		}
	})
	return slices.Concat(found...)
}

// editsOf compares the two systems of a node. closures has those of this machine.
func editsOf(ctx context.Context, node nodes.Node, d tfhosts.Diff, closures map[string][]nix.Path, hosts Reader) ([]tfhosts.Edit, error) {
	old := closures[d.Old]
	readOld := nix.ReadTexts
	if old == nil {
		req, err := node.Request()
		if err != nil {
			return nil, err
		}
		if d.Old, old, err = hosts.Running(ctx, req); err != nil {
			return nil, err
		}
		readOld = func(roots []string) (nix.Texts, error) { return hosts.Texts(ctx, req, roots) }
	}
	before, err := readOld(nix.OwnFiles(d.Old, old, closures[d.New]))
	if err != nil {
		return nil, err
	}
	after, err := nix.ReadTexts(nix.OwnFiles(d.New, closures[d.New], old))
	if err != nil {
		return nil, err
	}
	edits := nix.Edits(before, after)
	for i := range edits {
		edits[i].Node = node.Name
	}
	return edits, nil
}

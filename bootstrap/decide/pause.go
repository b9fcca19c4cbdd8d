package decide

import (
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Pause returns a need for each node that is paused. Only a person knows whether a changed system has the fix, so no change of the setup
// ends a pause, except a revert. The nodes of one rollback share their reason.
func Pause(decisions ...Decision) (needs []consent.Need) {
	paused := slices.DeleteFunc(slices.Clone(decisions), func(d Decision) bool { return !d.Paused })
	for _, same := range tfhosts.GroupBy(paused, func(d Decision) string { return d.Rollback.Run }) {
		var names []string
		for _, d := range same {
			names = append(names, d.Node)
		}
		why := fmt.Sprintf("deploys are paused, because %s rolled back %s on %s", DescribeRun(same[0].Rollback), describeUndone(same[0]), tfhosts.ListHosts(names))
		for _, d := range same {
			needs = append(needs, consent.Need{Kind: consent.Resume, Host: d.Node, Why: why, Objects: []string{d.Rollback.Run}})
		}
	}
	return needs
}

// describeUndone returns the release that a rollback has taken from a node.
func describeUndone(d Decision) string {
	undone := d.Rollback.Before
	wasStaged := undone == d.Rollback.System
	deploy := tfhosts.LastEntry(tfhosts.EntriesBefore(d.History, d.Rollback), func(e tfhosts.HistoryEntry) bool {
		return e.Is(tfhosts.EntryDeploy) && (e.System == undone || wasStaged)
	})
	switch {
	case deploy == nil:
		return tfhosts.ShortPath(undone)
	case deploy.Commit == "":
		return tfhosts.ShortPath(deploy.System)
	}
	return fmt.Sprintf("commit %.8s", deploy.Commit)
}

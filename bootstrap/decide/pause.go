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
		why := fmt.Sprintf("deploys are paused, because %s rolled back %s", DescribeRun(same[0].Rollback), tfhosts.ListHosts(names))
		for _, d := range same {
			needs = append(needs, consent.Need{Kind: consent.Resume, Host: d.Node, Why: why, Objects: []string{d.Rollback.Run}})
		}
	}
	return needs
}

package decide

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestPauseNamesTheUndoneCommit(t *testing.T) {
	for name, ran := range map[string]string{"a running release": "v2", "a staged release": "v1"} {
		seen := tfhosts.Observed{Running: "v1", Profile: "v1", History: []tfhosts.HistoryEntry{
			{Kind: tfhosts.EntryDeploy, System: "v1", Origin: tfhosts.Origin{Commit: "good"}},
			{Kind: tfhosts.EntryDeploy, System: "v2", Origin: tfhosts.Origin{Commit: "bad"}},
			{Kind: tfhosts.EntryRollback, System: "v1", Before: ran},
		}}
		needs := Pause(Host(Wanted{Identity: "v2.drv", System: "v2"}, Stored{}, Facts{Asked: true, Observed: seen}, Request{}))
		if len(needs) != 1 || !strings.Contains(needs[0].Why, "commit bad") {
			t.Errorf("%s: %+v", name, needs)
		}
	}
}

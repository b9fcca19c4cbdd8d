package terminal

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestNarrowHistoryHasEveryGeneration(t *testing.T) {
	t.Parallel()
	const byHand, deployed = "/nix/store/a-nixos-system-web-26.11.20260715.abc", "/nix/store/b-nixos-system-web-26.11.20260715.abc"
	at := time.Unix(1e9, 0)
	var b strings.Builder
	err := Tables{Columns: func() int { return 80 }}.History(&b, []tfhosts.HostHistory{{
		Host:        "web",
		Entries:     []tfhosts.HistoryEntry{{Time: at.Add(time.Hour), Kind: tfhosts.EntryDeploy, System: deployed, Verdict: tfhosts.Deployed, Origin: tfhosts.Origin{Who: "ann@desk", Commit: "0123456789"}}},
		Generations: tfhosts.Generations{Running: deployed, Current: 8, List: []tfhosts.Generation{{Number: 7, System: byHand, Time: at}, {Number: 8, System: deployed, Time: at.Add(time.Hour)}}},
	}})
	if want := regexp.MustCompile(`\nweb .* 7 +- .*\nweb .* 8 < +deployed +26.11.20260715 +01234567 +ann@desk\n`); err != nil || !want.MatchString(b.String()) {
		t.Errorf("%v\n%s", err, &b)
	}
}

func TestRestoredSystemHasTheCommitOfItsDeploy(t *testing.T) {
	t.Parallel()
	good, bad := tfhosts.Origin{Commit: "good"}, tfhosts.Origin{Commit: "bad"}
	earlier := []tfhosts.HistoryEntry{
		{System: "1", Origin: good, Kind: tfhosts.EntryDeploy},
		{System: "1", Origin: bad, Kind: tfhosts.EntryReboot},
		{System: "1", Origin: bad, Kind: tfhosts.EntryKeys},
		{System: "2", Origin: bad, Kind: tfhosts.EntryDeploy},
		{System: "1", Origin: bad, Kind: tfhosts.EntryRollback},
	}
	for system, want := range map[string]string{"1": "good", "2": "bad", "of another tool": "-"} {
		restored := tfhosts.HistoryEntry{System: system, Origin: tfhosts.Origin{Commit: "checkout", Who: "ann"}, Kind: tfhosts.EntryRollback}
		var b strings.Builder
		err := Tables{}.History(&b, []tfhosts.HostHistory{{Host: "web", Entries: append(slices.Clip(earlier), restored)}})
		if row := regexp.MustCompile(" " + want + " +ann\n$"); err != nil || !row.MatchString(b.String()) {
			t.Errorf("the system %s is not from %q (%v):\n%s", system, want, err, &b)
		}
	}
}

package decide

import (
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestUndo(t *testing.T) {
	commits := Commits{"ours": {Contained: true}, "newer": {InClone: true, Newer: true}, "branch": {InClone: true}, "foreign": {}, "shallow": {Unknown: true}}
	// Each entry is COMMIT, followed by words for how it differs from a deploy of a node with our state.
	for history, want := range map[string]string{
		"ours":                             "",
		"ours dirty":                       "warning",
		"ours, newer":                      "need",
		"ours, branch":                     "need diverged",
		"ours, foreign":                    "need alone diverged",
		"ours, shallow":                    "warning",
		"ours, newer undone":               "",
		"newer, ours reboot":               "need",
		"newer, ours rollback":             "need",
		"ours, branch unchanged":           "",
		"foreign theirs":                   "need alone",
		"ours steps, foreign steps theirs": "warning",
		"foreign steps, ours steps theirs": "need",
		"newer steps theirs":               "need",
	} {
		h := History{IsNode: !strings.Contains(history, "steps")}
		for text := range strings.SplitSeq(history, ", ") {
			words := strings.Fields(text)
			has := func(word string) bool { return slices.Contains(words, word) }
			e := tfhosts.HistoryEntry{Verdict: tfhosts.Deployed, Kind: tfhosts.EntryDeploy}
			if has("reboot") || has("rollback") || has("steps") {
				e.Kind = tfhosts.EntryKind(words[1])
			}
			e.Origin = tfhosts.Origin{Who: "ann", Commit: words[0], Dirty: has("dirty")}
			if h.IsNode {
				e.System = "1"
			}
			switch {
			case has("theirs"):
				e.State = "theirs"
			case has("undone"):
				e.Verdict = tfhosts.RolledBack
			case has("unchanged"):
				e.Verdict = tfhosts.Unchanged
			}
			h.Entries = append(h.Entries, e)
		}
		needs, warnings := StaleCheckout(h, commits, tfhosts.Origin{})
		got := strings.Repeat("warning ", len(warnings)) + strings.Repeat("need ", len(needs))
		if len(needs) > 0 && needs[0].Alone {
			got += "alone "
		}
		if HasDiverged(h, commits, "") {
			got += "diverged"
		}
		if strings.TrimSpace(got) != want {
			t.Errorf("after %s: %q, want %q", history, got, want)
		}
	}
}

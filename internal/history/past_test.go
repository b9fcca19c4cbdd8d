package history

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// entriesOf returns an entry for each word KIND or KIND:VERDICT. Its time is its number, from 1 on. A "!" at the end means that it was tolerated.
func entriesOf(story string) (all []tfhosts.HistoryEntry) {
	for i, word := range strings.Fields(story) {
		word, isTolerated := strings.CutSuffix(word, "!")
		parts := strings.Split(word+":deployed", ":")
		e := tfhosts.HistoryEntry{Kind: tfhosts.EntryKind(parts[0]), Verdict: tfhosts.Status(parts[1]), Time: time.Unix(int64(i+1), 0)}
		e.System = "new"
		e.Tolerated = isTolerated
		all = append(all, e)
	}
	return all
}

func describePast(p Past) string {
	var parts []string
	if p.Kept.Kind != "" {
		parts = append(parts, fmt.Sprint("kept ", p.Kept.Time.Unix()))
	}
	if f := p.Failure; f != nil {
		parts = append(parts, fmt.Sprint(map[bool]string{false: "failed ", true: "undone "}[f.Undone], f.Entry.Time.Unix()))
		if !f.Since.Equal(f.Entry.Time) {
			parts = append(parts, fmt.Sprint("since ", f.Since.Unix()))
		}
	}
	if p.Rollback != nil {
		parts = append(parts, fmt.Sprint("rollback ", p.Rollback.Time.Unix()))
	}
	if p.LastBoot != nil {
		parts = append(parts, fmt.Sprint("boot ", p.LastBoot.Entry.Time.Unix()))
	}
	return strings.Join(parts, ", ")
}

func TestPast(t *testing.T) {
	for story, want := range map[string]string{
		"":                                      "",
		"deploy deploy:check_refused":           "kept 1",
		"deploy:degraded":                       "kept 1, failed 1",
		"deploy:":                               "kept 1, failed 1",
		"deploy:degraded!":                      "kept 1",
		"deploy:recovered":                      "kept 1",
		"deploy:soft_rebooted":                  "kept 1",
		"deploy deploy:rolled_back":             "kept 1, undone 2",
		"deploy:rolled_back deploy:rolled_back": "undone 2, since 1",
		"deploy:rolled_back deploy:degraded":    "kept 2, failed 2, since 1",
		"deploy:degraded deploy:degraded":       "kept 2, failed 2, since 1",
		"deploy:degraded deploy:rolled_back":    "kept 1, failed 1",
		"deploy:degraded deploy:unchanged":      "kept 2",
		"deploy:degraded keys":                  "kept 2, failed 1",
		"deploy:degraded keys:degraded":         "kept 2, failed 1",
		"deploy:degraded test":                  "kept 2, failed 1",
		"deploy:degraded reboot":                "kept 1",
		"deploy:rolled_back reboot":             "undone 1",

		"deploy:degraded rollback":    "kept 2, undone 1, rollback 2",
		"deploy rollback:degraded":    "kept 2, failed 2, rollback 2",
		"deploy rollback:rolled_back": "kept 1",
		"rollback deploy":             "kept 2",
		"rollback deploy:degraded":    "kept 2, failed 2",
		"rollback deploy:rolled_back": "kept 1, undone 2, rollback 1",

		"deploy reboot:degraded":    "kept 1, failed 2, boot 2",
		"deploy reboot:rolled_back": "kept 1, undone 2, boot 2",
		"reboot:rolled_back reboot": "",
		"reboot:degraded deploy":    "kept 2, boot 1",

		"keys:degraded keys":               "kept 2",
		"keys:rolled_back keys:unchanged":  "kept 2",
		"keys:degraded rollback":           "kept 2, failed 1, rollback 2",
		"keys:degraded deploy:rolled_back": "kept 1, failed 2, since 1",

		"steps:incomplete":       "kept 1, failed 1",
		"steps:degraded steps":   "kept 2",
		"steps: steps:unchanged": "kept 2",
	} {
		if got := describePast(Read(entriesOf(story))); got != want {
			t.Errorf("after %q: %q, want %q", story, got, want)
		}
	}
}

func TestOtherProjectsCloseNoFailureOfSteps(t *testing.T) {
	entries := entriesOf("steps:incomplete steps steps")
	entries[1].State = "theirs"
	entries[2].Stateless = true
	if got := describePast(ReadSteps(entries, "")); got != "kept 1, failed 1" {
		t.Error(got)
	}
}

package tfhosts_test

import (
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestGenerations(t *testing.T) {
	t.Parallel()
	at := func(minute int64) time.Time { return time.Unix(60*minute, 0) }
	all := tfhosts.Generations{Running: "a", Current: 3, List: []tfhosts.Generation{
		{Number: 1, System: "a", Time: at(1)}, {Number: 2, System: "b", Time: at(10)}, {Number: 3, System: "a", Time: at(20)}, {Number: 5, System: "c", Time: at(30)},
	}}
	if all.Earlier() != "b" || all.System(5) != "c" || all.System(4) != "" {
		t.Errorf("Earlier() = %q, System(5) = %q, System(4) = %q", all.Earlier(), all.System(5), all.System(4))
	}
	for want, e := range map[int]tfhosts.HistoryEntry{1: {System: "a", Time: at(2)}, 3: {System: "a", Time: at(19)}, 2: {System: "b"}, 0: {System: "collected"}} {
		if got := all.Of(e); got != want {
			t.Errorf("Of(%+v) = %d, want %d", e, got, want)
		}
	}
}

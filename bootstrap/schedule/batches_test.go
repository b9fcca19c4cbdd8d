package schedule

import (
	"fmt"
	"strings"
	"testing"
)

func TestHostsThatAreDownGetABatchOfTheirOwn(t *testing.T) {
	ranks := map[string]rank{"once": rankOnce, "once+down": rankOnceAndDown, "down": rankDown, "failed": rankFailed, "well": rankWell}
	for _, row := range []struct {
		hosts string
		size  int
		want  string
	}{
		{"well well well", 2, "[[well well] [well]]"},
		{"down well well", 2, "[[down] [well well]]"},
		{"down down down well", 1, "[[down down down] [well]]"},
		{"failed failed", 1, "[[failed] [failed]]"},
		{"once down down well", 2, "[[once] [down down] [well]]"},
		{"once+down down well", 1, "[[once+down down] [well]]"},
		{"down well", 0, "[[down well]]"},
	} {
		if got := fmt.Sprint(inBatches(strings.Fields(row.hosts), row.size, func(host string) rank { return ranks[host] })); got != row.want {
			t.Errorf("%s in batches of %d: %s, want %s", row.hosts, row.size, got, row.want)
		}
	}
}

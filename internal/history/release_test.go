package history

import (
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/formats"
)

func TestReadsFirstRelease(t *testing.T) {
	printed := strings.ReplaceAll(formats.Read(t, "history"), "\n", "\nhistory ")
	shown := gjson.Get(formats.Read(t, "history.json"), "hosts.#.entries").Array()
	formats.WantKept(t, shown[0].Raw, OfSystem(printed))
	formats.WantKept(t, shown[1].Raw, OfSteps(printed))
	for _, e := range Parse(printed) {
		if e.IsUnknown() {
			t.Errorf("unknown: %+v", e)
		}
	}

	const others = `{"kind":"deploy","state":"s3://bucket/fleet","group":"web","tolerated":true}` // the recorded runs had none of these
	formats.WantKept(t, others, Parse("history id degraded 1 - - " + others)[0])
}

package proposal

import (
	"encoding/json"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/formats"
)

func TestReadsFirstRelease(t *testing.T) {
	var note Note
	recorded := formats.Read(t, "plan-note.json")
	if err := json.Unmarshal([]byte(recorded), &note); err != nil {
		t.Fatal(err)
	}
	formats.WantKept(t, recorded, note)
	for version, want := range map[string]bool{"0.1.0-rc1": true, "0.1.0": false, "0.0.9": false} {
		if err := note.CheckVersion(version); (err == nil) != want {
			t.Errorf("applied by %s: %v", version, err)
		}
	}
}

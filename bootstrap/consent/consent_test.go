package consent

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestAllowed(t *testing.T) {
	if none, err := ParseAllowed(""); err != nil || len(none) > 0 {
		t.Errorf("without a value: %q, %v", none, err)
	}
	allowed, err := ParseAllowed("stale-checkout:web1, change-machine")
	if err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]bool{
		"stale-checkout web1": true, "stale-checkout web2": false, "rename web1": false, "change-machine db": true, "destroy-machine db": false, "destroy": false,
	} {
		kind, host, _ := strings.Cut(text, " ")
		need := Need{Kind: Kind(kind), Host: host}
		if got := len(allowed.Missing([]Need{need})) == 0; got != want {
			t.Errorf("%+v is allowed: %t, want %t", need, got, want)
		}
		if again, err := ParseAllowed(allowed.With([]Need{need}).String()); err != nil || !again.Has(need.Kind, need.Host) {
			t.Errorf("the hint for %+v gives %q, %v", need, again, err)
		}
	}
	for _, text := range []string{"all", "stale-checkout:", "destroy:db", "web1"} {
		if _, err := ParseAllowed(text); tfhosts.ExitCodeOf(err) != tfhosts.ExitUsage {
			t.Errorf("%q: %v, want a usage error", text, err)
		}
	}
}

package session

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A decoder reads 512 bytes at a time, so it may leave the newline after a node.
func TestHandOverOfEachLength(t *testing.T) {
	h, err := listenForDeploys(t.Context(), func(ctx context.Context, _ string, n tfhosts.Node) tfhosts.Verdict {
		select {
		case <-ctx.Done():
			return tfhosts.Verdict{Status: tfhosts.NotStarted}
		case <-time.After(50 * time.Millisecond):
			return tfhosts.Verdict{Node: n.Host, Status: tfhosts.Deployed}
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	text, err := json.Marshal(request{"web1", tfhosts.Node{Host: "h"}})
	if err != nil {
		t.Fatal(err)
	}
	for length := 510; length <= 514; length++ {
		node := tfhosts.Node{Host: "h" + strings.Repeat("x", length-len(text))}
		if v, err := HandOver(t.Context(), h.path, "web1", node); err != nil || v.Status != tfhosts.Deployed {
			t.Errorf("%d bytes: %s, %v", length, v.Status, err)
		}
	}
}

package remote

import (
	"context"
	"strings"
	"testing"
)

func TestEndlessBannersAreNotKept(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context()) // so that nothing is shown
	cancel()
	var b banner
	defer b.clear()
	for range 100 {
		b.add(ended, nil, "web1", strings.Repeat("more ", 1000))
	}
	if len(b.text) > 10_000 {
		t.Errorf("%d bytes are kept", len(b.text))
	}
}

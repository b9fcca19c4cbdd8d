package bootstrap

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// With circuits alone, no step about the configuration of nodes is shown.
func TestNoNodesToIdentify(t *testing.T) {
	cfg := &Config{Setup: &tfhosts.Setup{}, Hosts: &modelHosts{}, Events: func(e tfhosts.Event) { t.Errorf("event %+v", e) }}
	if err := newSystems(&graph{Config: cfg}).identify(t.Context(), nil, nil); err != nil {
		t.Error(err)
	}
}

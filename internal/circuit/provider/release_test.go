package provider

import (
	"encoding/json"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/formats"
)

func TestReadsFirstRelease(t *testing.T) {
	p := newProtocol(NewRuntime(RuntimeConfig{}))
	for _, resource := range formats.Steps(t) {
		r := p.resources[resource.Get("type").Str]
		if r == nil {
			t.Fatalf("the type %s is gone", resource.Get("type"))
		}
		recorded := resource.Get("instances.0.attributes").Raw
		upgraded, err := r.upgraded([]byte(recorded))
		if err != nil {
			t.Fatalf("%s: %v", resource.Get("name"), err)
		}
		formats.WantKept(t, recorded, json.RawMessage(upgraded))
	}
}

package machines

import (
	"slices"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

func TestMachineIsReplacedAlthoughAnotherResourceWithItsIDStays(t *testing.T) {
	id := map[string]any{"id": float64(12345678)}
	k := Known{Setup: &tfhosts.Setup{Machines: map[string]tfhosts.Machine{"a": {ID: "12345678"}}}, Notes: &workdir.Machines{}}
	changes, err := k.Compare(&tofu.Planned{Machines: tofu.Output{Unknown: true}, Others: []tofu.Change{
		{Address: "cloud_server.a", Action: "replace", Before: id}, {Address: "cloud_power.a", Action: "update", Before: id},
	}})
	if c := changes["a"]; err != nil || c.Action != Replaced || !slices.Equal(c.Loses, []string{"cloud_server.a"}) {
		t.Errorf("got %#v, %v", c, err)
	}
}

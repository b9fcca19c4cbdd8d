package provider

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"fediversity.eu/tf-hosts/internal/steps"
)

// Hosts change the unit of a serial step one after the other, and no more after a failure.
func TestSerialActions(t *testing.T) { synctest.Test(t, testSerialActions) }

func testSerialActions(t *testing.T) {
	h := NewHosts(HostsConfig{Home: t.TempDir()})
	kind, err := steps.Lookup("service_action")
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		serial, fails bool
		runs, atOnce  int32
	}{
		{serial: true, runs: 5, atOnce: 1},
		{serial: true, fails: true, runs: 1, atOnce: 1},
		{serial: false, fails: true, runs: 5, atOnce: 5},
		{serial: true, runs: 5, atOnce: 1}, // in another walk
	} {
		h.beginWalk()
		var runs, now, most atomic.Int32
		var all sync.WaitGroup
		for i := range 5 {
			at := instance{login: login{values: steps.Values{"host": fmt.Sprint("web", i)}}}
			at.step = &steps.Step{Type: kind, Args: steps.Values{"name": []string{"nginx", "nginx.service"}[i%2], "serial": row.serial}}
			all.Go(func() {
				res := h.units.inTurn(t.Context(), at, func() (res steps.Result) {
					runs.Add(1)
					most.Store(max(most.Load(), now.Add(1)))
					time.Sleep(time.Second) // until all others have begun, or wait
					now.Add(-1)
					res.Began = true
					if row.fails {
						res.Err = errors.New("the unit failed")
					}
					return res
				})
				if row.fails != (res.Err != nil) {
					t.Errorf("%+v on web%d: %v", row, i, res.Err)
				} else if res.Err != nil && !res.Began && !strings.Contains(res.Err.Error(), "web") {
					t.Errorf("%v does not name the host that failed", res.Err)
				}
			})
		}
		all.Wait()
		if runs.Load() != row.runs || most.Load() != row.atOnce {
			t.Errorf("%+v: %d hosts ran the action, %d at once", row, runs.Load(), most.Load())
		}
	}
}

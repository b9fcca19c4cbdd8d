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

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

// Hosts change the unit of a serial step one after the other, and no more after a failure.
func TestSerialActions(t *testing.T) { synctest.Test(t, testSerialActions) }

func testSerialActions(t *testing.T) {
	h := NewRuntime(RuntimeConfig{Home: t.TempDir()})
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

// Hosts take their turns in the given order, although they start in the opposite one. They wait for an absent host only for a
// while, and other steps do not wait for them.
func TestSerialOrder(t *testing.T) { synctest.Test(t, testSerialOrder) }

func testSerialOrder(t *testing.T) {
	h := NewRuntime(RuntimeConfig{Home: t.TempDir()})
	var queue []map[string]any
	for _, host := range []string{"a", "b", "absent", "c", "d"} {
		queue = append(queue, map[string]any{"name": "nginx", "serial": true, "ssh": map[string]any{"host": host}})
	}
	h.SetStage(Stage{Serial: [][]map[string]any{queue}, AtOnce: 1})
	var ran []string // the limit of 1 protects it
	var all sync.WaitGroup
	for _, host := range []string{"d", "c", "b", "other", "a"} {
		all.Go(func() {
			leave, err := h.order.await(t.Context(), turn{"nginx.service", login{values: steps.Values{"host": host}}.endpoint()})
			if err != nil {
				t.Error(err)
				return
			}
			defer leave()
			time.Sleep(3 * absentAfter) // a slow host is not absent
			ran = append(ran, host)
		})
		time.Sleep(time.Second)
	}
	all.Wait()
	if got, want := strings.Join(ran, " "), "other a b c d"; got != want {
		t.Errorf("the order was %s, want %s", got, want)
	}
}

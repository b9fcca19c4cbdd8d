package survey

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// slowHosts answer after the time in their address, unless the limit comes first.
type slowHosts struct{ Observer }

func (slowHosts) Observe(_ context.Context, req runner.Request) tfhosts.Observed {
	needs, _ := time.ParseDuration(req.Node.Host)
	limit := cmp.Or(time.Duration(req.Settings.Limits.Connect)*time.Second, remote.DialTimeout)
	time.Sleep(min(needs, limit))
	if needs > limit {
		return tfhosts.Observed{Status: tfhosts.Unreachable, NoAnswer: true, IsSilent: true}
	}
	return tfhosts.Observed{}
}

func (slowHosts) ReadKeys(context.Context, nodes.Node) []tfhosts.KeyFile { return nil }

// The clock of this test is not real.
func TestDeadHostsCostOneTimeOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		setup := &tfhosts.Setup{Nodes: map[string]tfhosts.SetupNode{"slow": {Node: tfhosts.Node{Host: "8s"}}}}
		for i := range 30 {
			setup.Nodes[fmt.Sprint("dead", i)] = tfhosts.SetupNode{Node: tfhosts.Node{Host: "1h"}, Keys: map[string]tfhosts.Key{"k": {}}}
		}
		set := nodes.Of(setup)
		s := New(slowHosts{}, nil)
		defer s.Stop()
		began := time.Now()
		if err := errors.Join(s.Ask(t.Context(), set), s.CompareKeys(t.Context(), set)); err != nil {
			t.Fatal(err)
		}
		s.AskAgain(t.Context(), set, false)
		for name, node := range set {
			if getsItsTurn := s.Silence(t.Context(), node) == nil; getsItsTurn != (name == "slow") {
				t.Errorf("%s is deployed: %v", name, getsItsTurn)
			}
		}
		if spent := time.Since(began); spent != remote.DialTimeout {
			t.Errorf("waited %s", spent)
		}
	})
}

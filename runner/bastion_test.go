package runner_test

import (
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// Hosts behind a bastion are deployed at the same time with one login on the bastion. Then the bastion
// is deployed together with them. Its switch takes its network down for a while, so all connections
// are lost and have to be replaced.
func TestSlowNodesBehindABastion(t *testing.T) {
	t.Parallel()
	beds := newBeds(t, fleettest.HostConfig{NetAdmin: true}, fleettest.HostConfig{}, fleettest.HostConfig{})
	bastion, behind := beds[0], beds[1:]
	through := `["ProxyJump=root@` + bastion.host.Addr() + `"]`

	deploy := func(wg *sync.WaitGroup, b *bed, opts string, spec fleettest.ClosureSpec) {
		c := b.closure(spec)
		node := b.node("")
		node.SSHOpts = opts
		wg.Go(func() {
			v := b.deploy(runner.Request{Name: "prod." + b.host.Name, Node: node, Built: c.Out, Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Guard: 60}}})
			b.want(v, tfhosts.Deployed, c.Out)
		})
	}

	var wg sync.WaitGroup
	for _, b := range behind {
		deploy(&wg, b, through, fleettest.ClosureSpec{Name: "one"})
	}
	wg.Wait()
	if n := bastion.accepted(); n != 1 {
		t.Errorf("the bastion accepted %d logins, want one for all", n)
	}
	for _, b := range behind {
		if n := b.accepted(); n != 2 {
			t.Errorf("%s accepted %d logins, want one for the deploy and one to confirm it", b.host.Name, n)
		}
	}

	for _, b := range behind {
		deploy(&wg, b, through, fleettest.ClosureSpec{Name: "two", Behaviour: map[string]fleettest.Behaviour{"activate": {SleepSeconds: 6}}})
	}
	deploy(&wg, bastion, "[]", fleettest.ClosureSpec{Name: "bastion", Behaviour: map[string]fleettest.Behaviour{
		"activate": {Shell: "ip link set eth0 down; sleep 8; ip link set eth0 up"},
	}})
	wg.Wait()
	if n := bastion.accepted(); n < 4 {
		t.Errorf("the bastion accepted %d logins, want new ones for those that were lost", n)
	}
}

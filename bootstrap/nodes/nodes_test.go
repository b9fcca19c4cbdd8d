package nodes

import (
	"errors"
	"slices"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

func oneNode() Set {
	return Of(&tfhosts.Setup{Nodes: map[string]tfhosts.SetupNode{"a": {Node: tfhosts.Node{
		NixosConf: ".#a", ConfigIdentity: "one", Username: "deploy", KeyFile: "/key", Host: "setup.test", HostKey: "key 1", SSHOpts: "[]",
	}}}})
}

func deploys(triggers ...any) []tofu.NodeChange {
	after, complete := tfhosts.FromTriggers(triggers)
	return []tofu.NodeChange{{Name: "a", Deploys: true, After: after, Unknown: !complete}}
}

func TestPlanReplacesTheAddressButNotTheLogin(t *testing.T) {
	set := oneNode()
	set.FollowPlan(deploys(".#a", "plan.test", "two", "key 2", `["Port=2"]`))
	got, err := set["a"].Target()
	if err != nil || got.Host != "plan.test" || got.HostKey != "key 2" || !slices.Equal(got.Options, []string{"Port=2"}) || got.User != "deploy" || got.KeyFile != "/key" {
		t.Errorf("target = %+v, %v", got, err)
	}
}

func TestAddressThatIsNotKnownYet(t *testing.T) {
	for name, changes := range map[string][]tofu.NodeChange{
		"host":     deploys(".#a", nil, "two", "key 2", "[]"),
		"host key": deploys(".#a", "plan.test", "two", nil, "[]"),
		"options":  deploys(".#a", "plan.test", "two", "key 2", nil),
	} {
		t.Run(name, func(t *testing.T) {
			set := oneNode()
			set.FollowPlan(changes)
			_, target := set["a"].Target()
			_, request := set["a"].Request()
			_, entries := set.Entries()
			_, circuits := set.ForCircuits()
			for i, err := range []error{target, request, entries, circuits} {
				if !errors.Is(err, ErrNotKnownYet) {
					t.Errorf("error %d = %v", i, err)
				}
			}
			req, err := set["a"].With(tfhosts.Node{Host: "new.test"}).Request()
			if err != nil || req.Node.Host != "new.test" || req.Node.ConfigIdentity != "two" {
				t.Errorf("after the handover: %+v, %v; want the new host and the system of the plan", req.Node, err)
			}
		})
	}
}

func TestAddressInTheStateIsOnlyShown(t *testing.T) {
	set, changes := oneNode(), []tofu.NodeChange{{Name: "a", Deploys: true}}
	err := set.Complete(changes, []byte(`{"resources":[{"type":"terraform_data","name":"nixos","instances":[
		{"index_key":"a","attributes":{"triggers_replace":{"value":[".#a","forged.test","one","","[]"]}}}]}]}`))
	if err != nil {
		t.Fatal(err)
	}
	set.FollowPlan(changes)
	if got, err := set["a"].Target(); err != nil || got.Host != "setup.test" || changes[0].Before.Host != "forged.test" {
		t.Errorf("target = %+v, %v; change = %+v", got, err, changes[0])
	}
}

func TestAnotherAddressInAPlanIsNotThisMachine(t *testing.T) {
	own := tfhosts.Node{Host: tfhosts.NoAddress("a"), SSHOpts: "[]"}
	for _, planned := range []tfhosts.Node{own, {Host: "server.test", SSHOpts: "[]"}, {Host: own.Host, HostKey: "key", SSHOpts: "[]"}} {
		set := Of(&tfhosts.Setup{Nodes: map[string]tfhosts.SetupNode{"a": {Node: own, Runner: tfhosts.NodeSettings{Local: true}}}})
		handedOver := set["a"].With(planned)
		set.FollowPlan([]tofu.NodeChange{{Name: "a", Deploys: true, After: planned}})
		for _, node := range []Node{handedOver, set["a"]} {
			if target, err := node.Target(); err != nil || target.Local != (planned == own) {
				t.Errorf("target = %+v, %v", target, err)
			}
		}
	}
}

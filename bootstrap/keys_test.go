package bootstrap

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// keyHosts are model hosts with one key each.
type keyHosts struct {
	r   *rig
	has sync.Map // the content by node
	mu  sync.Mutex
	// read are the nodes whose sources the last run has read.
	read []string
}

func withKeys(r *rig) *keyHosts {
	k, deploy := &keyHosts{r: r}, r.deploy
	k.rotate("1", tfhosts.SortedNames(r.setup.Nodes)...)
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		v := deploy(ctx, req)
		if v.OnlyKeys = req.OnlyKeys; !v.IsError() {
			k.has.Store(req.Name, string(req.Keys[0].Content))
		}
		return v
	}
	r.configure = func(cfg *Config) {
		k.read = nil
		cfg.Driver.(*modelHosts).observe = func(req runner.Request) (seen tfhosts.Observed) {
			if len(req.Keys) == 0 {
				return r.observe(req)
			}
			if has, ok := k.has.Load(req.Name); !ok {
				seen.Keys = []tfhosts.KeyChange{{Name: "k", Change: tfhosts.KeyMissing}}
			} else if has != string(req.Keys[0].Content) {
				seen.Keys = []tfhosts.KeyChange{{Name: "k", Change: tfhosts.KeyContent}}
			}
			return seen
		}
	}
	return k
}

func (k *keyHosts) rotate(content string, nodes ...string) {
	for _, name := range nodes {
		k.r.changeNode(name, func(n *tfhosts.SetupNode) {
			n.Keys = map[string]tfhosts.Key{"k": {Path: "/k", Text: func(context.Context) ([]byte, error) {
				k.mu.Lock()
				defer k.mu.Unlock()
				k.read = append(k.read, name)
				return []byte(content), nil
			}}}
		})
	}
}

// want runs a verb, and compares the nodes that it has deployed.
func (k *keyHosts) want(deployed []string, code int, verb string, args ...string) outcome {
	k.r.tb.Helper()
	o := k.r.want(code, verb, args...)
	if diff := cmp.Diff(append([]string{}, deployed...), o.deployed); diff != "" {
		k.r.tb.Fatalf("%s %q has deployed (-want +got):\n%s", verb, args, diff)
	}
	return o
}

func TestKeysFollowThePlan(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	const a, b = "prod.app0", "prod.app1"
	k := withKeys(r)
	r.want(0, "apply")
	resources := r.onBackend().Get("resources").Raw

	k.rotate("2", a, b)
	k.want(nil, 0, "apply", "-refresh-only")
	k.want([]string{b}, 0, "apply", "-exclude="+tfhosts.NodeAddress(a))
	if slices.Contains(k.read, a) {
		t.Error("the source of a node that is not in the plan was read")
	}
	r.ask = func(string) (bool, error) { return false, nil }
	k.want(nil, tfhosts.ExitFailed, "apply")
	r.ask = nil

	// The keys of a wave wait for those of the wave before.
	k.rotate("3", a, b)
	r.setup.Runner.Waves = [][]string{{b}}
	deploy := r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		v := deploy(ctx, req)
		v.Status = tfhosts.Degraded
		return v
	}
	k.want([]string{b}, tfhosts.ExitNodesFailed, "apply")
	r.deploy = deploy
	r.work = "fresh" // only the host knows that the key has failed
	k.want([]string{b, a}, 0, "apply")
	if now := r.onBackend().Get("resources").Raw; now != resources {
		t.Errorf("keys have changed the resources of the state:\n%s\nwere\n%s", now, resources)
	}

	// The keys of a node whose settings were not read are unknown, and not gone.
	k.rotate("4", a)
	r.want(0, "plan", "-out=plan")
	r.changeNode(a, func(n *tfhosts.SetupNode) { n.Keys, n.Unread = nil, errors.New("typo") })
	k.want(nil, tfhosts.ExitFailed, "apply", "plan")
	r.changeNode(a, func(n *tfhosts.SetupNode) { n.Unread = nil })
	k.rotate("4", b)
	if k.want(nil, 0, "destroy"); len(k.read) > 0 {
		t.Errorf("destroy has read the keys of %q", k.read)
	}
}

func TestSlowKeysInASavedPlan(t *testing.T) {
	t.Parallel()
	for name, environ := range map[string][]string{"plain": nil, "encrypted": {encryption(rightPassphrase)}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, 1)
			r.environ = environ
			const a = "prod.app0"
			k := withKeys(r)
			r.want(0, "apply")

			k.want(nil, 0, "plan", "-detailed-exitcode", "-out=plan")
			k.has.Store(a, "from a colleague")
			k.want(nil, tfhosts.ExitFailed, "apply", "plan")
			k.has.Delete(a) // by a reboot
			k.want([]string{a}, 0, "apply", "plan")

			k.rotate("2", a)
			k.want(nil, tfhosts.ExitChanges, "plan", "-detailed-exitcode", "-out=plan")
			k.rotate("3", a)
			k.want(nil, tfhosts.ExitFailed, "apply", "plan")
			k.rotate("2", a)
			k.want([]string{a}, 0, "apply", "plan")

			if environ != nil { // only OpenTofu can see that an encrypted plan is stale
				k.rotate("3", a)
				r.want(0, "plan", "-out=plan")
				r.want(0, "taint", tfhosts.NodeAddress(a))
				k.want(nil, tfhosts.ExitFailed, "apply", "plan")
			}
		})
	}
}

func TestSlowKeysInABootstrap(t *testing.T) {
	t.Parallel()
	r := newSelfRig(t, 1)
	k := withKeys(r)
	r.boot = true
	k.want([]string{"prod.state", "prod.app0"}, 0, "apply")
	r.boot = false
	k.want(nil, 0, "plan", "-detailed-exitcode")
}

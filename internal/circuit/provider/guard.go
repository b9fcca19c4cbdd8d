package provider

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// NewStep is a step that a plan creates.
type NewStep struct {
	// Type is the resource type, and Attributes are as in the JSON of the plan.
	Type       string
	Attributes map[string]any
	// Unknown is not nil or false for the attributes that are only known after the apply.
	Unknown map[string]any
	// Replaces is the id of the step that it replaces, or "".
	Replaces string
}

// Confirm logs in again on each host that an apply has changed; see steps.Guard. isComplete reports whether all steps and
// handlers have run at an endpoint. It returns a verdict for each host that has rolled back or refuses the login.
func (c *Connections) Confirm(ctx context.Context, isComplete func(machine string) bool) []tfhosts.Verdict {
	c.mu.Lock()
	guards, hosts := maps.Clone(c.guards), slices.Collect(maps.Values(c.hosts))
	c.mu.Unlock()
	logins := map[guardKey][]*steps.Host{} // root can lock out all configured logins of its machine
	for _, one := range hosts {
		isConfigured := slices.ContainsFunc(c.configured.loginsOf(one.login), func(l login) bool { return l.key() == one.login.key() })
		if root := (guardKey{machine: one.login.endpoint()}); isConfigured && one.login.values["guard"] != false {
			logins[root] = append(logins[root], one.Host)
		}
	}
	var verdicts []tfhosts.Verdict
	for _, asRoot := range []bool{true, false} {
		keys := slices.DeleteFunc(slices.Collect(maps.Keys(guards)), func(k guardKey) bool { return (k.user == "") != asRoot })
		tfhosts.Each(len(keys), len(keys), func(i int) { // all at once, because they wait for their deadlines
			if lockout := guards[keys[i]].Confirm(ctx, isComplete(keys[i].machine), logins[keys[i]]...); lockout != nil {
				c.mu.Lock()
				defer c.mu.Unlock()
				verdicts = append(verdicts, lockout.Verdict)
			}
		})
	}
	endEntries(ctx, hosts, isComplete, verdicts)
	return verdicts
}

// guardKey is equal for the logins that share a guard: see machine and actsAs.
type guardKey struct{ machine, user string }

// endpoint identifies the host of a login. Networks behind different jump hosts can use the same addresses.
func (l login) endpoint() string {
	return l.address() + login{}.with(l, "jump_hosts", "proxy_command", "ssh_config_file").key()
}

// guard adds the guard to the configuration of a host. The caller holds c.mu.
func (c *Connections) guard(cfg *steps.Config, l login) {
	if cfg.Events = c.cfg.Events; cfg.Events == nil {
		cfg.Events = c.warnings.keep
	}
	if l.values["guard"] == false {
		cfg.Unguarded = "the ssh block has guard = false"
		return
	}
	key := guardKey{l.endpoint(), l.actsAs()}
	if c.guards[key] == nil {
		c.guards[key] = steps.NewGuard()
	}
	cfg.Guard, cfg.LogIn = c.guards[key], func() *steps.Host { return c.nextLogin(l) }
	own, _ := time.ParseDuration(l.values.Text("confirm_after")) // 0 if it is not set
	cfg.ConfirmAfter = cmp.Or(own, c.cfg.ConfirmAfter)
}

// actsAs returns the user whose scripts a login runs, or "" for root and for a user that the ssh block does not name.
func (l login) actsAs() string {
	if user := l.values.Text("user"); !l.become() && user != "root" {
		return user
	}
	return ""
}

// nextLogin returns a Host that logs in as the next run will. A removal may use a stored user or port that it removes.
func (c *Connections) nextLogin(l login) *steps.Host {
	if named := c.configured.loginsOf(l); len(named) > 0 {
		if best := closest(named, l); best.actsAs() == l.actsAs() && (samePort(best, l) || c.mayBeSame(best, l)) {
			l = best
		}
	}
	pool, target := c.reach(l)
	target.RetryRefused = true
	return steps.NewHost(steps.Config{
		Name: l.address(), Become: l.become(), Fault: c.cfg.Fault,
		Dial: func(ctx context.Context) (*remote.Conn, error) { return pool.Dial(ctx, target) },
	})
}

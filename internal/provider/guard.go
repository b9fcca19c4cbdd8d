package provider

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/steps"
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
// handlers have run on a result of Machine. It returns a verdict for each host that has rolled back or refuses the login.
func (h *Hosts) Confirm(ctx context.Context, isComplete func(machine string) bool) []tfhosts.Verdict {
	h.mu.Lock()
	guards, hosts := maps.Clone(h.guards), slices.Collect(maps.Values(h.hosts))
	h.mu.Unlock()
	logins := map[guardKey][]*steps.Host{} // root can lock out all configured logins of its machine
	for _, one := range hosts {
		isConfigured := slices.ContainsFunc(h.configured.loginsOf(one.login), func(l login) bool { return l.key() == one.login.key() })
		if root := (guardKey{machine: one.login.machine()}); isConfigured && one.login.values["guard"] != false {
			logins[root] = append(logins[root], one.Host)
		}
	}
	var verdicts []tfhosts.Verdict
	for _, asRoot := range []bool{true, false} {
		keys := slices.DeleteFunc(slices.Collect(maps.Keys(guards)), func(k guardKey) bool { return (k.user == "") != asRoot })
		tfhosts.Each(len(keys), len(keys), func(i int) { // all at once, because they wait for their deadlines
			if lockout := guards[keys[i]].Confirm(ctx, isComplete(keys[i].machine), logins[keys[i]]...); lockout != nil {
				h.mu.Lock()
				defer h.mu.Unlock()
				verdicts = append(verdicts, lockout.Verdict)
			}
		})
	}
	endEntries(ctx, hosts, isComplete, verdicts)
	return verdicts
}

// guardKey is equal for the logins that share a guard: see machine and actsAs.
type guardKey struct{ machine, user string }

// machine identifies the host of a login. Networks behind different jump hosts can use the same addresses.
func (l login) machine() string {
	return l.address() + login{}.with(l, "jump_hosts", "proxy_command", "ssh_config_file").key()
}

// guard adds the guard to the configuration of a host. The caller holds h.mu.
func (h *Hosts) guard(cfg *steps.Config, l login) {
	if cfg.Events = h.cfg.Events; cfg.Events == nil {
		cfg.Events = h.keepWarning
	}
	if l.values["guard"] == false {
		cfg.Unguarded = "the ssh block has guard = false"
		return
	}
	key := guardKey{l.machine(), l.actsAs()}
	if h.guards[key] == nil {
		h.guards[key] = steps.NewGuard()
	}
	cfg.Guard, cfg.LogIn = h.guards[key], func() *steps.Host { return h.nextLogin(l) }
	cfg.ConfirmAfter, _ = time.ParseDuration(l.values.Text("confirm_after")) // 0 if it is not set
}

// actsAs returns the user whose scripts a login runs, or "" for root and for a user that the ssh block does not name.
func (l login) actsAs() string {
	if user := l.values.Text("user"); !l.become() && user != "root" {
		return user
	}
	return ""
}

// nextLogin returns a Host that logs in as the next run will. A removal may use a stored user or port that it removes.
func (h *Hosts) nextLogin(l login) *steps.Host {
	if named := h.configured.loginsOf(l); len(named) > 0 {
		if best := closest(named, l); best.actsAs() == l.actsAs() && (samePort(best, l) || h.mayBeSame(best, l)) {
			l = best
		}
	}
	h.mu.Lock()
	pool, target := h.reach(l)
	h.mu.Unlock()
	target.RetryRefused = true
	return steps.NewHost(steps.Config{
		Name: l.address(), Become: l.become(), Fault: h.cfg.Fault,
		Dial: func(ctx context.Context) (*remote.Conn, error) { return pool.Dial(ctx, target) },
	})
}

// successors returns the arguments of the step that replaces a removed one, or else of all new steps of its type on its
// host.
func (h *Hosts) successors(removed instance, id string) (all []steps.Values) {
	kind := removed.step.Type
	for _, s := range h.stage.get().Created {
		isUnknown := func(a steps.Attribute) bool { return !a.Computed && s.Unknown[a.Name] == true }
		if s.Type != steps.ResourcePrefix+kind.Name || s.Attributes[attrSkipped] != false ||
			jsonLogin(s.Attributes[attrSSH]).address() != removed.login.address() || slices.ContainsFunc(kind.Attributes, isUnknown) {
			continue
		}
		if all = append(all, jsonValues(s.Attributes, kind)); s.Replaces == id {
			return all[len(all)-1:]
		}
	}
	return all
}

// keepWarning keeps a warning for takeWarnings, because a plugin cannot print.
func (h *Hosts) keepWarning(e tfhosts.Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if e.Kind == tfhosts.EventWarning {
		summary, detail, _ := strings.Cut(e.Message, "; ")
		h.warnings.warn(summary, detail)
	}
}

func (h *Hosts) takeWarnings() (diags diagnostics) {
	h.mu.Lock()
	defer h.mu.Unlock()
	diags, h.warnings = h.warnings, nil
	return diags
}

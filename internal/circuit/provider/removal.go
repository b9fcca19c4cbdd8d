package provider

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Removals reaches the hosts that have left the configuration or have a new address.
type Removals struct {
	conns      *Connections
	configured *configured
	stage      *stage
	warnings   *warnings

	found          sync.Map     // by stored login, in this walk: see newAddresses
	same           sync.Map     // by stored and planned login, in this walk: see isSameMachine
	left, unproven atomic.Int64 // removed steps whose targets stay, and those of them without a receipt

	mu sync.Mutex
	// checks are by login.machine. The map is nil unless EndPlan will be called.
	checks map[string]map[string]removalCheck
	// shown has the host keys that stored steps have seen, by login.
	shown sync.Map
}

// removalCheck returns an error if steps cannot be removed from the host at an address.
type removalCheck struct {
	address string
	run     func(context.Context) error
}

// BeginPlan puts off the checks of removals until EndPlan. OpenTofu plans a removal at once, but can name the login for it
// later, when it reads a data source.
func (r *Removals) BeginPlan() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.checks = map[string]map[string]removalCheck{}
}

func (r *Removals) isPlanning() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.checks != nil
}

// EndPlan returns an error for each host on which the apply could not remove its steps. It checks nothing if the plan
// has failed. lostHosts has the addresses whose machines the run destroys.
func (r *Removals) EndPlan(ctx context.Context, failed error, lostHosts map[string]bool) error {
	r.mu.Lock()
	checks := r.checks
	r.checks = nil
	r.mu.Unlock()
	if failed != nil {
		return failed
	}
	machines := tfhosts.SortedNames(checks)
	errs := make([]error, len(machines))
	tfhosts.All(len(machines), func(i int) {
		for _, check := range checks[machines[i]] {
			if lostHosts[check.address] {
				return
			}
			if errs[i] = check.run(ctx); errs[i] != nil {
				return
			}
		}
	})
	return cmp.Or(tfhosts.Interrupted(ctx, "while connecting to removed hosts"), errors.Join(errs...))
}

// putOff leaves a check to EndPlan, in place of an earlier one with the same name. It returns false if nobody is going to call that.
func (r *Removals) putOff(l login, name string, check func(context.Context) error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.checks == nil {
		return false
	}
	if r.checks[l.endpoint()] == nil {
		r.checks[l.endpoint()] = map[string]removalCheck{}
	}
	r.checks[l.endpoint()][name] = removalCheck{l.address(), check}
	return true
}

// putOffRefusal leaves a refused login to EndPlan if the host is the machine with this name, and reports whether it has done so. Only
// the whole plan shows whether that machine is replaced, so that its login no longer matters.
func (r *Removals) putOffRefusal(l login, name string, err error) bool {
	return remote.Refused(err) && name != "" && r.putOff(l, "refusal", func(context.Context) error {
		hint := tfhosts.Say("correct the ssh block, repair the login on the host, or leave it out with --skip-unreachable")
		if errors.As(err, new(*remote.HostKeyError)) {
			hint = tfhosts.Say(fmt.Sprintf(`if it was reinstalled, correct the host_key of %q in the file of the machines, and in the output "machines" if that has one`, name))
		}
		return tfhosts.WithExit(tfhosts.ExitFailed, hint, fmt.Errorf("cannot log in to host %s: %w", l.address(), err))
	})
}

// require fails the plan if a check of a login fails, with one error for each host.
func (r *Removals) require(ctx context.Context, l login, check func(context.Context) error) (diags diagnostics) {
	if r.stage.maySkip(l) {
		return nil
	}
	if r.putOff(l, l.key(), check) || r.configured.late.Load() || !r.warnings.isFirst("check "+l.key()) {
		return nil
	}
	if err := check(ctx); err != nil && r.warnings.isFirst("failed "+l.endpoint()) {
		diags.fail(err.Error(), "Without tf-hosts, add the host to logins of the provider, or remove its steps from the state with tofu state rm.")
	}
	return diags
}

// removes reports whether the removal of a stored step changes its host.
func (o object) removes() bool {
	how := o.text("on_remove")
	return how != "" && how != steps.ForgetTarget && !o.neverRan()
}

// planRemoval checks that a stored step can be removed, if the configuration no longer has its host. A configured host
// that does not answer is reported by the refresh.
func (r *Removals) planRemoval(ctx context.Context, state object, p private) diagnostics {
	stored, err := readLogin(state)
	if err != nil || !state.removes() {
		return nil
	}
	r.noteHostKey(stored, p)
	return r.require(ctx, stored, func(ctx context.Context) error {
		if r.configured.hasAddress(stored) {
			return nil
		}
		if err := r.forRemoval(ctx, stored, func(one *host) error { return one.CheckLogin(ctx) }); err != nil {
			return tfhosts.WithExit(tfhosts.ExitFailed, waysOut(stored, err),
				fmt.Errorf("host %s is no longer in the configuration, and its steps cannot be removed from it: %w", stored.address(), err))
		}
		return nil
	})
}

// waysOut returns the hint for a host on which no removal can run.
func waysOut(stored login, err error) tfhosts.Hint {
	const putBack = "put the host back into its circuit, remove its steps and apply, then remove the host"
	hint := tfhosts.Say("if the host is only down, try again later, or leave it out with --skip-unreachable")
	switch {
	case errors.Is(err, remote.ErrBecome):
		hint = tfhosts.Say("a password is sent only to hosts of the configuration: " + putBack)
	case errors.As(err, new(*remote.HostKeyError)):
		hint = tfhosts.Say("if it is still the same machine, add its key to ~/.ssh/known_hosts, or " + putBack)
	case remote.Refused(err):
		hint = tfhosts.Say("load its key with ssh-add, or name the key in ~/.ssh/config, or " + putBack)
	}
	// Without its jump host, the address can be silent, refuse the login, or belong to another machine.
	if !errors.Is(err, remote.ErrBecome) && slices.ContainsFunc([]string{"jump_hosts", "proxy_command", "ssh_config_file"}, stored.values.Has) {
		hint = hint.Say("if no circuit has its jump host or proxy any more, add that to ~/.ssh/config")
	}
	return hint.Advise("if the host is gone for good, or should stay as it is", tfhosts.Cmd("forget", tfhosts.PlainAddress(stored.address())))
}

// forRemoval calls do with the logins that can reach the host of a stored step, until one works. do must not read or
// change anything without a receipt that has the stored revision. Only this state and the host know that revision, so a
// forged state cannot reach the steps of other projects.
func (r *Removals) forRemoval(ctx context.Context, stored login, do func(*host) error) error {
	err := r.conns.withLogin(ctx, stored, do)
	if !errors.Is(err, errNoLogin) && (!isUnreachable(err) || r.configured.hasAddress(stored)) {
		return err
	}
	candidates := r.newAddresses(ctx, stored)
	moved := len(candidates)
	if len(r.configured.loginsOf(stored)) == 0 {
		candidates = append(candidates, r.configured.departed(stored, r.conns.cfg.Nodes)...)
	}
	for i, l := range candidates {
		if shown, ok := r.shown.Load(stored.key()); ok && i >= moved && len(r.conns.recordedKeys(ctx, l)) == 0 {
			l.values["host_key"] = shown // a fresh machine has no known_hosts
		}
		next := do(r.conns.host(l))
		isElsewhere := i < moved && errors.Is(next, steps.ErrNotOurs) // machines from one image can share a host key
		if !isUnreachable(next) && !isElsewhere {
			return next
		}
		if !errors.Is(err, steps.ErrNotOurs) && !errors.Is(err, remote.ErrBecome) {
			err = next
		}
		if i >= moved && !errors.Is(next, remote.ErrAuth) && !errors.As(next, new(*remote.HostKeyError)) {
			break // another key would not help
		}
	}
	return err
}

func (r *Removals) noteHostKey(stored login, p private) {
	if p.hostKey != "" {
		r.shown.Store(stored.key(), p.hostKey)
	}
}

// newAddresses returns the configured login at another address that has the host key of a stored one, if there is any.
func (r *Removals) newAddresses(ctx context.Context, stored login) []login {
	found, _ := r.found.LoadOrStore(stored.key(), sync.OnceValue(func() []login {
		old := r.storedKeys(ctx, stored)
		return slices.DeleteFunc(r.configured.allLogins(), func(l login) bool {
			return l.address() == stored.address() || l.actsAs() != stored.actsAs() || !shareAny(old, r.conns.recordedKeys(ctx, l))
		})
	}))
	if all := found.(func() []login)(); len(all) > 0 {
		return []login{closest(all, stored)}
	}
	return nil
}

// storedKeys returns the fingerprints of the host of a stored login: the one that it has shown, and the recorded ones.
func (r *Removals) storedKeys(ctx context.Context, stored login) []string {
	keys := r.conns.recordedKeys(ctx, r.configured.departed(stored, nil)[0])
	if shown, ok := r.shown.Load(stored.key()); ok {
		keys = append(keys, remote.Fingerprints(shown.(string))...)
	}
	return keys
}

func shareAny(a, b []string) bool {
	return slices.ContainsFunc(a, func(key string) bool { return slices.Contains(b, key) })
}

// hasAddress reports whether the configuration or the setup has the host and port of a login.
func (c *configured) hasAddress(l login) bool {
	return c.isNode(l) || slices.ContainsFunc(c.loginsOf(l), func(named login) bool { return samePort(named, l) })
}

// allLogins returns the logins of all hosts, in a fixed order.
func (c *configured) allLogins() (all []login) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, host := range slices.Sorted(maps.Keys(c.logins)) {
		all = append(all, c.logins[host]...)
	}
	return all
}

// Connect connects to a host by the ssh block of a plan or a state in JSON, and
// returns its address.
func (r *Removals) Connect(ctx context.Context, ssh any) (address string, err error) {
	l := jsonLogin(ssh)
	return l.address(), r.forRemoval(ctx, l, func(one *host) error { return one.CheckLogin(ctx) })
}

// LeftOnHosts returns how many removals have left their target on the host, because it is not the step's own. For some of them,
// that is only assumed: the host has no receipt.
func (r *Removals) LeftOnHosts() (all, withoutReceipt int) {
	return int(r.left.Load()), int(r.unproven.Load())
}

// isSameMachine reports whether a planned login leads to the host key of a stored one. It connects only if no key is
// recorded, as for a host with a certificate.
func (r *Removals) isSameMachine(ctx context.Context, planned, stored login) bool {
	compare := func() bool {
		old, keys := r.storedKeys(ctx, stored), r.conns.recordedKeys(ctx, planned)
		if one := r.conns.host(planned); len(old) > 0 && len(keys) == 0 && !r.stage.isLeftOut(planned) && one.Connect(ctx) == nil {
			keys = remote.Fingerprints(one.HostKey())
		}
		return shareAny(old, keys)
	}
	once, _ := r.same.LoadOrStore(stored.key()+planned.key(), sync.OnceValue(compare))
	return once.(func() bool)()
}

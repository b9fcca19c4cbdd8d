package provider

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// create applies a new step. A step that fails is not stored: OpenTofu would mark it as tainted, and its
// replacement would first remove what is on the host.
func (r *resource) create(ctx context.Context, config, planned object, p *private) (object, diagnostics) {
	if result, diags, moved := r.createMoved(ctx, config, planned, p); moved {
		return result, diags
	}
	p.receipt = newRevision()
	result, _, diags := r.converge(ctx, config, planned, nil, *p)
	if diags.failed() {
		return nil, diags
	}
	return result, diags
}

// update applies a changed step. If the plan knows the revision, the target stays as
// it is. After a failure that may have changed the host, what is there now is stored with a
// new revision, so that handlers and triggers run.
func (r *resource) update(ctx context.Context, config, planned, state object, p *private) (object, diagnostics) {
	if !planned.isUnknown(attrRevision) {
		return r.record(ctx, config, planned, state, p.receipt)
	}
	if p.receipt == "" {
		p.receipt = newRevision()
	}
	result, touched, diags := r.converge(ctx, config, planned, state, *p)
	if diags.failed() && (!touched || r.kind.Acts) {
		return state, diags // a command only runs again if it differs from its stored state
	}
	return result, diags
}

// record stores arguments that change nothing on the host. It connects only if the receipt has to change: for another
// on_remove, or for another account.
func (r *resource) record(ctx context.Context, config, planned, state object, receipt string) (_ object, diags diagnostics) {
	at, err := r.configuredInstance(config, planned, state, receipt)
	was, errWas := readLogin(state)
	how := planned.text("on_remove")
	if err = errors.Join(err, errWas); err != nil {
		diags.fail("reading a "+r.kind.Name, err.Error())
		return state, diags
	}
	if r.kind.OnlyNew || how == state.text("on_remove") && at.login.account() == was.account() {
		return planned, nil
	}
	switch err := r.hosts.Conns.host(at.login).Record(ctx, at.step); {
	case err == nil:
	case isUnreachable(err) && (how == "" || how == steps.ForgetTarget): // this is how you give up a host
		diags.warn(at.title()+": its receipt on the host was not updated", err.Error())
	default:
		diags.fail(at.title()+": updating its receipt", err.Error())
		return state, diags
	}
	return planned, diags
}

// converge runs a step on its host, and returns the instance to store. touched reports whether the host may
// have changed.
func (r *resource) converge(ctx context.Context, config, planned, state object, p private) (result object, touched bool, diags diagnostics) {
	at, err := r.configuredInstance(config, planned, state, p.receipt)
	if err != nil {
		diags.fail("reading a "+r.kind.Name, err.Error())
		return nil, false, diags
	}
	revision := newRevision()
	at.step.Revision, at.step.Triggered = revision, triggered(r.kind, planned, state)
	_, disturbed := r.hosts.Verifier.disturbed.Load(at.login.address())
	at.step.Reviewed = state != nil && !p.unread && !disturbed && sameHost(planned, state) && sameSSH(planned, state, "ssh_config_file")
	if state == nil && r.hosts.stage.isNewHost(at.login) {
		r.hosts.Conns.expectNew(at.login)
	}
	r.hosts.Conns.host(at.login).changing.Store(true)
	res := r.hosts.units.inTurn(ctx, at, func() steps.Result { return r.hosts.converge(ctx, at) })
	if res.Began && r.kind.ChangesOtherTargets() {
		r.hosts.Verifier.disturbed.Store(at.login.address(), true)
	}
	if err = res.Err; errors.Is(err, steps.ErrUnplanned) {
		r.updateFrom(state, res.After, nil) // so that the next plan has the change even without a refresh
	}
	touched = res.After.Revision == revision || res.Began && (isUnreachable(err) || res.After.Revision == "")
	result = r.resultOf(planned, state, res.After, err != nil)
	result[attrRevision] = text(revision)
	if err == nil {
		err = r.setHMAC(result, at.step.Args)
	}
	if err != nil {
		diags.fail(at.title(), err.Error())
		return result, touched && !errors.Is(err, steps.ErrLockedOut), diags
	}
	if at.step.IsConditional() {
		r.hosts.Verifier.ran.Store(at.condition(), res.Began)
		if !res.Began && at.step.Triggered && !state.is(attrSkipped, true) {
			diags.warn(at.title()+" has not run, so its new secret or triggers were not used",
				"Its condition is met. To run a command for each new secret or trigger, put it into a step without creates, removes and unless.")
		}
	}
	for _, name := range result.unread(res.After) {
		diags.warn(fmt.Sprintf("%s: %s cannot be read", at.title(), name), "The value was set, but tf-hosts cannot read it back, so it cannot detect drift.")
	}
	return result, res.Began, diags
}

// resultOf returns an instance after an apply: what was planned, and for unknown values what is on the host.
// After a failure, it is what is on the host, as far as that is known.
func (r *resource) resultOf(planned, state object, after steps.Reading, failed bool) object {
	result := maps.Clone(planned)
	if failed {
		r.updateFrom(result, after, nil)
	}
	for _, a := range r.kind.Attributes {
		if !result.isUnknown(a.Name) {
			continue
		}
		read, ok := after.Values[a.Name]
		switch {
		case a.Name == attrUnobservable:
			result[a.Name] = wireValue(append([]string{}, after.Unobservable...), a.Type)
		case !ok && failed && state != nil:
			result[a.Name] = state[a.Name]
		default:
			result[a.Name] = wireValue(read, a.Type)
		}
	}
	return result
}

// setHMAC sets the HMACs of the write-only arguments after an apply.
func (r *resource) setHMAC(result object, args steps.Values) error {
	for _, a := range r.kind.Attributes {
		switch {
		case a.HMACOf == "":
		case !args.Has(a.HMACOf):
			result[a.Name] = wireValue(nil, steps.String)
		default:
			key, err := r.hosts.keys.loadOrCreate("")
			if err != nil {
				return err
			}
			result[a.Name] = text(key.mac(r.kind.Subject(args), []byte(args.Text(a.HMACOf))))
		}
	}
	return nil
}

// delete removes a step according to its on_remove. It returns the state that is left.
func (r *resource) delete(ctx context.Context, state object, p private) (left object, diags diagnostics) {
	if p.movedTo != "" {
		r.hosts.moves.noteDeleted(&movedStep{r.kind, state, p})
		return nil, nil
	}
	if !state.removes() || r.hosts.stage.isTakenOver(r.kind, state.text(attrID)) {
		return nil, nil // without a connection
	}
	at, err := r.storedInstance(state, p)
	if err != nil {
		diags.fail("reading the state of a "+r.kind.Name, err.Error())
		return state, diags
	}
	if err = r.kind.CheckStored(at.step.Args); err != nil {
		err = fmt.Errorf("%w: %w", errNoName, err)
	} else {
		at.step.Successors = r.hosts.stage.successors(at, state.text(attrID))
		r.hosts.Removals.noteHostKey(at.login, p)
		err = r.hosts.Removals.forRemoval(ctx, at.login, func(one *host) error { return one.Remove(ctx, at.step) })
	}
	title := at.title() + ": not removed"
	isDoomed := r.hosts.stage.get().LostHosts[at.login.address()]
	switch {
	case err == nil, isDoomed && (isUnreachable(err) || errors.Is(err, errNoLogin)): // it goes with its machine
		return nil, nil
	case errors.Is(err, steps.ErrNotOurs), errors.Is(err, errNoName): // no step of tf-hosts has such a name
		r.hosts.Removals.left.Add(1)
		if errors.Is(err, steps.ErrNoReceipt) {
			r.hosts.Removals.unproven.Add(1)
		}
		diags.warn(title, "The host was not changed: "+err.Error()+"\n\nThe step leaves the state, and what it managed stays on the host. "+
			`To remove that, use a step with state = "absent", or a command.`)
		return nil, diags
	case errors.Is(err, steps.ErrLockedOut):
		diags.fail(title, err.Error())
	case isUnreachable(err):
		diags.fail(title, err.Error()+"\n\nIf the host is gone for good, run: "+tfhosts.Cmd("forget", tfhosts.PlainAddress(at.login.address())).String())
	default:
		diags.fail(title, err.Error()+"\n\nFix the problem on the host, then apply again. To leave the host as it is instead, remove the step from the state with state rm.")
	}
	return state, diags
}

// instance is a step on its host.
type instance struct {
	login login
	step  *steps.Step
}

// instance returns the step of an object. args are the arguments that the step wants, or the stored attributes
// of a step that is only read.
func (r *resource) instance(o object, args steps.Values) (instance, error) {
	l, err := readLogin(o)
	step := r.kind.New(args)
	step.ConfirmLater = r.hosts.stage.get().ConfirmsLater
	if r.kind.OnlyNew {
		step.Triggers = o["triggers"].GoString()
	}
	return instance{login: l, step: step}, err
}

// configuredInstance returns the step of a configuration. It has the stored revision.
func (r *resource) configuredInstance(config, planned, state object, receipt string) (instance, error) {
	args, err := r.wanted(config)
	if err != nil {
		return instance{}, err
	}
	at, err := r.instance(planned, args)
	at.step.Key, at.step.Shared = receipt, r.hosts.configured.sharing(at.login, at.step)
	at.step.Commit = onlyHex(planned.text("commit"))
	if err == nil && state != nil && !state.neverRan() {
		at.step.Prior, err = state.values(r.kind)
		at.step.Revision = onlyHex(state.text(attrRevision))
		at.step.PriorRevision = at.step.Revision
	}
	return at, err
}

// onlyHex returns a stored revision or key, or "" if it is not valid. A line break in it would forge a receipt.
func onlyHex(stored string) string {
	if strings.Trim(stored, "0123456789abcdef") != "" {
		return ""
	}
	return stored
}

// storedInstance returns the step of a state, to read or to remove it.
func (r *resource) storedInstance(state object, p private) (instance, error) {
	args, err := state.values(r.kind)
	if err != nil {
		return instance{}, err
	}
	at, err := r.instance(state, args)
	at.step.Revision, at.step.Key, at.step.Outdated = state.text(attrRevision), p.receipt, state.is(attrSkipped, true)
	return at, err
}

// title starts a message about the instance, such as: package "nginx" on 203.0.113.10.
func (i instance) title() string {
	return i.step.Title() + " on " + i.login.address()
}

// private is what an instance stores besides its attributes. It is part of the state, so it never permits anything.
type private struct {
	// receipt names the receipt on the host of a step without a target of its own.
	receipt string
	// unread is set if the last refresh could not compare the step, although its host answered: see planUnread.
	unread bool
	// hostKey and machineID are those that the host has shown in the last apply.
	hostKey, machineID string
	// movedTo is set by a plan that replaces the step only because its machine has this new address: see moves.
	movedTo string
}

// storedPrivate is private in the state. Each value is JSON, encoded in base64.
type storedPrivate struct {
	Unread    []byte `json:"unread,omitempty"`
	Receipt   []byte `json:"receipt,omitempty"`
	HostKey   []byte `json:"host_key,omitempty"`
	MachineID []byte `json:"machine_id,omitempty"`
	MovedTo   []byte `json:"moved_to,omitempty"`
}

func readPrivate(text []byte) (p private) {
	var stored storedPrivate
	if json.Unmarshal(text, &stored) != nil || json.Unmarshal(stored.Receipt, &p.receipt) != nil {
		p.receipt = ""
	}
	p.receipt, p.unread = onlyHex(p.receipt), stored.Unread != nil
	_ = json.Unmarshal(stored.HostKey, &p.hostKey) // these are optional
	_ = json.Unmarshal(stored.MachineID, &p.machineID)
	_ = json.Unmarshal(stored.MovedTo, &p.movedTo)
	return p
}

func (p private) bytes() []byte {
	if p == (private{}) {
		return nil
	}
	var stored storedPrivate
	for to, value := range map[*[]byte]string{&stored.Receipt: p.receipt, &stored.HostKey: p.hostKey, &stored.MachineID: p.machineID, &stored.MovedTo: p.movedTo} {
		if value != "" {
			*to, _ = json.Marshal(value) // never fails for a string
		}
	}
	if p.unread {
		stored.Unread = []byte("true")
	}
	text, _ := json.Marshal(stored) // never fails for bytes
	return text
}

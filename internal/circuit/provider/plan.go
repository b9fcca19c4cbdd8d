package provider

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"github.com/zclconf/go-cty/cty"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

// plan returns what an apply would make of an instance, and which attributes replace it. It reads only the
// configuration, the state, and the local files that the configuration names: the apply calls it again, and
// must get the same answer.
func (r *resource) plan(config, proposed, state object) (planned object, replace []*tftypes.AttributePath, diags diagnostics) {
	planned = proposed
	args, err := r.wanted(config)
	if err != nil {
		diags.fail("reading the arguments", err.Error())
		return nil, nil, diags
	}
	if diags = r.wrongArguments(args); diags.failed() {
		return nil, nil, diags
	}
	if r.losesSecret(config, state) {
		diags.fail(attrSecret+" is not set", "But the file contains a secret. Perhaps a variable has no value. Without content_wo, the state would get the hash of the secret. "+
			"Set content_wo, content or source. To manage only the mode and owner of the file from now on, remove the step, apply, and add it again.", attrSecret)
		return nil, nil, diags
	}
	for _, a := range r.kind.Attributes {
		switch {
		case a.WriteOnly:
			planned[a.Name] = wireValue(nil, a.Type)
		case !a.Computed && a.Type != steps.Any && config.isNull(a.Name):
			planned[a.Name] = wireValue(args[a.Name], a.Type) // the default, or null
		}
	}
	for _, a := range r.kind.Attributes {
		if a.HMACOf == "" {
			continue
		}
		if planned[a.Name], err = r.planHMAC(a, config, state, args); err != nil {
			diags.fail("changes of "+a.HMACOf+" cannot be detected", err.Error(), a.HMACOf)
			return nil, nil, diags
		}
	}
	if err := r.planComputed(planned, state, args); err != nil {
		diags.fail("planning "+r.kind.New(args).Title(), err.Error())
		return nil, nil, diags
	}
	planned[attrID] = r.planID(planned, state, args)
	r.planRevision(planned, state)
	return planned, r.replacedBy(planned, state), nil
}

// planUnread plans a change for a step that the refresh has not read, unless the host has it as configured.
func (r *resource) planUnread(ctx context.Context, config, planned, state object, p private) (diags diagnostics) {
	if !p.unread || planned.isUnknown(attrRevision) || config.is(attrOnlyIf, false) {
		return nil
	}
	at, err := r.configuredInstance(config, planned, state, p.receipt)
	if err == nil {
		why := errors.New("its arguments are not known yet")
		if config.value(r.wire).IsWhollyKnown() {
			why = r.recheck(ctx, at)
		}
		if why == nil {
			return nil
		}
		diags.warn(at.title()+" will be applied again", why.Error())
		err = r.planComputed(planned, nil, at.step.Args)
		r.planRevision(planned, nil)
	}
	if err != nil {
		diags.fail("planning a "+r.kind.Name, err.Error())
	}
	return diags
}

// refuseRebootOfNode refuses a reboot step that is due on a node. It would bypass the boot guard, and lose the keys in /run.
func (r *resource) refuseRebootOfNode(planned object) (diags diagnostics) {
	if r.kind.Name != "reboot" || !planned.isUnknown(attrRevision) || planned.is(attrSkipped, true) {
		return nil
	}
	if l, err := readLogin(planned); err == nil && r.hosts.configured.nodeOf(l) != "" {
		diags.fail(fmt.Sprintf("a step cannot reboot the node %q", r.hosts.configured.nodeOf(l)), "The host could not roll back a boot that fails, and would lose its keys. "+
			"Leave this host out of the step with when, and set reboot_if_needed in the runner of the node, or run tf-hosts reboot.")
	}
	return diags
}

// wanted returns the arguments as they are configured, with defaults and write-only values.
func (r *resource) wanted(config object) (steps.Values, error) {
	configured, err := config.values(r.kind)
	if err != nil {
		return nil, err
	}
	args := r.kind.Defaults(configured)
	for _, a := range r.kind.Attributes {
		switch {
		case a.Computed:
			delete(args, a.Name)
		case a.Local && args.Has(a.Name):
			args[a.Name] = r.hosts.stage.inTofuDir(args.Text(a.Name))
		}
	}
	return args, nil
}

// planComputed sets the computed attributes, as far as they are known before the apply.
func (r *resource) planComputed(planned, state object, args steps.Values) error {
	var prior steps.Values
	if state != nil && !state.is(attrSkipped, true) {
		var err error
		if prior, err = state.values(r.kind); err != nil {
			return err
		}
	}
	computed, err := r.kind.Predict(args, prior, triggered(r.kind, planned, state) || r.sourceChanges(planned, state))
	if err != nil {
		return err
	}
	for _, a := range r.kind.Attributes {
		if a.Computed && a.HMACOf == "" {
			planned[a.Name] = wireValue(computed[a.Name], a.Type)
		}
	}
	if planned.isUnknown(attrHMAC) { // the secret can have another length in the apply, see planHMAC
		planned[attrSize] = wireValue(steps.Unknown{}, steps.Int)
	}
	return nil
}

// noteWritten records the file that a planned step will write, for sourceChanges.
func (r *resource) noteWritten(planned object) {
	if path := cmp.Or(planned.text(attrPath), planned.text("dest")); path != "" && !r.kind.Acts && planned.isUnknown(attrRevision) {
		if r.kind.Name == "git" {
			path += "/" // any file below it
		}
		if l, err := readLogin(planned); err == nil {
			r.hosts.written.Store(l.address()+path, planned.text(attrSHA256))
		}
	}
}

// sourceChanges reports whether an earlier step will change the file that this one copies or unpacks. OpenTofu plans steps in
// their order, also during the apply.
func (r *resource) sourceChanges(planned, state object) bool {
	if state.isNull(attrSourceSum) {
		return false
	}
	l, err := readLogin(planned)
	source := cmp.Or(planned.text(attrSourcePath), planned.text("src"))
	sum, written := r.hosts.written.Load(l.address() + source)
	for i := 0; i < len(source) && !written; i++ {
		if source[i] == '/' {
			sum, written = r.hosts.written.Load(l.address() + source[:i+1])
		}
	}
	return err == nil && written && !strings.EqualFold(sum.(string), state.text(attrSourceSum))
}

// losesSecret reports whether the stored file has a secret content, and the configuration has no content.
func (r *resource) losesSecret(config, state object) bool {
	return !state.isNull(attrHMAC) && config.text("state") != "absent" && !slices.ContainsFunc([]string{attrSecret, attrContent, attrBase64, attrSource, attrSourcePath}, func(name string) bool { return !config.isNull(name) })
}

// triggered reports whether a value changed that steps.Values does not contain: a trigger of any type, or a
// secret. A step whose last change was skipped still has to make it.
func triggered(t *steps.Type, planned, state object) bool {
	return state.is(attrSkipped, true) || state != nil && slices.ContainsFunc(t.Attributes, func(a steps.Attribute) bool {
		return (a.Type == steps.Any || a.HMACOf != "") && !sameValue(a, planned[a.Name], state[a.Name])
	})
}

// planHMAC returns the HMAC of a write-only argument. If it differs from the stored one, it is unknown: OpenTofu
// reads an ephemeral value again for the apply, and the secret can be another one by then.
func (r *resource) planHMAC(a steps.Attribute, config, state object, args steps.Values) (cty.Value, error) {
	unknown := wireValue(steps.Unknown{}, steps.String)
	switch {
	case config.isNull(a.HMACOf):
		return wireValue(nil, steps.String), nil
	case config.isUnknown(a.HMACOf), hasUnknown(r.kind, args):
		return unknown, nil
	}
	key, err := r.hosts.keys.loadOrCreate(state.text(a.Name))
	if err != nil {
		return unknown, err
	}
	sum := text(key.mac(r.kind.Subject(args), []byte(args.Text(a.HMACOf))))
	if state.isNull(a.Name) || !sameValue(a, sum, state[a.Name]) {
		return unknown, nil
	}
	return sum, nil
}

// planID returns the id. The stored one stays as long as it means the same target, whatever its form.
func (r *resource) planID(planned, state object, args steps.Values) cty.Value {
	l, err := readLogin(planned)
	if err != nil || l.values.IsUnknown("host") || l.values.IsUnknown("port") || hasUnknown(r.kind, args) {
		return wireValue(steps.Unknown{}, steps.String)
	}
	if !state.isNull(attrID) && sameHost(planned, state) {
		if prior, err := state.values(r.kind); err == nil && r.kind.Subject(prior) == r.kind.Subject(args) {
			return state[attrID]
		}
	}
	return text(l.address() + ":" + r.kind.Subject(args))
}

// hasUnknown reports whether an argument that can be part of a subject is unknown.
func hasUnknown(t *steps.Type, args steps.Values) bool {
	return slices.ContainsFunc(t.Attributes, func(a steps.Attribute) bool {
		return (a.Identity || a.Required || t.OnlyNew) && args.IsUnknown(a.Name)
	})
}

// replacedBy returns the changed attributes that mean another target, and so another instance.
func (r *resource) replacedBy(planned, state object) (paths []*tftypes.AttributePath) {
	if state == nil {
		return nil
	}
	for _, a := range r.kind.Attributes {
		if a.Identity && !sameValue(a, planned[a.Name], state[a.Name]) {
			paths = append(paths, pathTo(a.Name))
		}
	}
	if !sameSSH(planned, state, "host") {
		paths = append(paths, pathTo(attrSSH, "host"))
	}
	a, errA := readLogin(planned)
	b, errB := readLogin(state)
	if errA == nil && errB == nil && (a.values.IsUnknown("port") || !samePort(a, b) && !r.hosts.Conns.mayBeSame(a, b)) {
		paths = append(paths, pathTo(attrSSH, "port"))
	}
	return paths
}

// planRevision keeps the stored revision if the apply changes nothing on the host. Otherwise the revision
// is unknown.
func (r *resource) planRevision(planned, state object) {
	_, listsUnobservable := r.kind.Attribute(attrUnobservable)
	if changesHost(r.kind, planned, state) {
		planned[attrRevision] = wireValue(steps.Unknown{}, steps.String)
		if listsUnobservable {
			planned[attrUnobservable] = wireValue(steps.Unknown{}, steps.StringList)
		}
		return
	}
	planned[attrRevision] = state[attrRevision]
	if listsUnobservable {
		planned[attrUnobservable] = state[attrUnobservable]
	}
}

// newRevision returns 16 random hexadecimal digits (spec 000).
func newRevision() string {
	b := make([]byte, 8)
	_, _ = rand.Read(b) // never fails (crypto/rand)
	return hex.EncodeToString(b)
}

// changesHost reports whether an apply of the plan changes something on the host, as spec 000 defines it:
// an attribute differs that is not inert. Values are compared by what they mean: the mode "640" is "0640",
// and the port null is 22.
//
// A stored revision that is null counts as a change: the apply makes one, and OpenTofu does not accept that
// if null was planned. If the last change was skipped, nobody knows what is on the host.
func changesHost(t *steps.Type, planned, state object) bool {
	if state.is(attrSkipped, true) {
		return true
	}
	if t.OnlyNew {
		return state == nil
	}
	if state == nil || state.isNull(attrRevision) {
		return true
	}
	for _, a := range t.Attributes {
		if !a.Inert && a.Name != attrUnobservable && !sameValue(a, planned[a.Name], state[a.Name]) {
			return true
		}
	}
	return !sameHost(planned, state) || !sameSSH(planned, state, "ssh_config_file") || !planned[attrID].RawEquals(state[attrID])
}

// attrUnobservable lists what could not be read. That depends on the login, and does not count as a change of the host.
const attrUnobservable = "unobservable"

// sameValue reports whether the stored value of an attribute is what the plan wants. An unknown value equals nothing.
func sameValue(a steps.Attribute, planned, stored cty.Value) bool {
	if !planned.IsWhollyKnown() || !stored.IsWhollyKnown() {
		return false
	}
	if planned.RawEquals(stored) {
		return true
	}
	if a.Type == steps.Any {
		return sameAny(planned, stored)
	}
	if planned.IsNull() || stored.IsNull() {
		return false
	}
	want, err := stepValue(planned, a.Type)
	got, err2 := stepValue(stored, a.Type)
	return err == nil && err2 == nil && a.Same(want, got)
}

// sameAny compares values of any type by what they contain. A list and a tuple can be the same, and so can a map
// and an object.
func sameAny(x, y cty.Value) bool {
	switch {
	case x.IsNull(), y.IsNull():
		return x.IsNull() && y.IsNull()
	case isSequence(x) && isSequence(y):
		return slices.EqualFunc(x.AsValueSlice(), y.AsValueSlice(), sameAny)
	case isMapping(x) && isMapping(y):
		return maps.EqualFunc(x.AsValueMap(), y.AsValueMap(), sameAny)
	}
	return x.RawEquals(y)
}

// sameHost reports whether two resources are on one host. Unknown addresses and ports differ.
func sameHost(x, y object) bool {
	a, errA := readLogin(x)
	b, errB := readLogin(y)
	if errA != nil || errB != nil || slices.ContainsFunc([]login{a, b}, func(l login) bool {
		return l.values.IsUnknown("host") || l.values.IsUnknown("port")
	}) {
		return false
	}
	return a.values.Text("host") == b.values.Text("host") && samePort(a, b)
}

func samePort(a, b login) bool {
	return cmp.Or(a.port(), sshPort) == cmp.Or(b.port(), sshPort)
}

// sameSSH compares one setting of the ssh blocks.
func sameSSH(x, y object, name string) bool {
	a, errA := fields(x[attrSSH])
	b, errB := fields(y[attrSSH])
	return errA == nil && errB == nil && a[name].RawEquals(b[name])
}

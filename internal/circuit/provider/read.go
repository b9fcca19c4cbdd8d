package provider

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
)

// Attributes of a file that depend on its content.
const (
	attrContent = "content"
	attrBase64  = "content_base64"
	attrHMAC    = "content_hmac"
	attrSecret  = "content_wo"
	attrPath    = "path"
	attrSHA256  = "sha256"
	attrSize    = "size"
	attrSource  = "source"

	attrSourcePath = "source_path"
	attrSourceSum  = "source_sha256"
)

// refresh returns a stored instance with what is on the host now, or nil if the target is gone. If the host does not
// answer, it returns the stored one, with one warning for all steps of the host. If only this step cannot be read, it
// returns the stored one and sets p.unread: an error would keep the user from correcting or removing the step.
func (r *resource) refresh(ctx context.Context, state object, p *private) (_ object, diags diagnostics) {
	at, err := r.storedInstance(state, *p)
	if err != nil {
		diags.fail("reading the state of a "+r.kind.Name, err.Error())
		return nil, diags
	}
	_, imported := r.hosts.imports.LoadAndDelete(state.text(attrRevision))
	p.unread = imported // it has no receipt yet
	var reading steps.Reading
	if imported { // the user has named the step and its login
		if _, ok := r.kind.Attribute(attrContent); ok {
			at.step.Args[attrContent], at.step.Args[attrSHA256] = "", "imported" // so that the content is read
		}
		reading, err = r.hosts.Conns.host(at.login).Read(ctx, at.step)
	} else if !r.kind.OnlyNew {
		reading, err = r.hosts.reader.read(ctx, at.login, at.step)
	}
	if err == nil && reading.Revision == "" && !imported {
		var gone bool
		if gone, err = r.wentWithMachine(ctx, at.login, state, *p); gone {
			return nil, nil
		}
	}
	if reading.Obstacle != "" && at.step.Args.IsAbsent() {
		reading.Err = fmt.Errorf("%w: %s", steps.ErrObstacle, reading.Obstacle)
	}
	switch {
	case imported && (err != nil || reading.Err != nil):
		diags.fail("reading "+at.title(), errors.Join(err, reading.Err).Error())
		return nil, diags
	case err != nil:
		return state, r.unreadable(at, err)
	case r.kind.OnlyNew:
		return state, nil
	case reading.Err != nil:
		p.unread = true
		if !errors.Is(reading.Err, errNoCheck) { // most often, somebody has just changed or removed the check
			diags.warn(at.title()+" was not read, and keeps its stored state", reading.Err.Error())
		}
		return state, diags
	}
	isAbsent := at.step.Args.IsAbsent() // a line that should not be in the file
	if !reading.Exists && !r.kind.Acts && !isAbsent {
		if reading.Obstacle != "" {
			diags.warn(fmt.Sprintf("%s: its path is now %s", at.title(), reading.Obstacle), "Remove it before you apply the step.")
		}
		if reading.Link {
			diags.warn(at.title()+" is now a symbolic link", "The next apply replaces the link with the file. The file that the link points to is not changed.")
		}
		return nil, diags
	}
	if imported {
		r.adopt(state, at.step, reading)
	}
	for _, warning := range r.updateFrom(state, reading, r.hosts.keys.load) {
		diags.warn(at.title()+": "+warning, "The stored value stays as it is.")
	}
	p.unread = p.unread || slices.ContainsFunc(r.kind.Attributes, func(a steps.Attribute) bool { // updateFrom leaves these
		_, read := reading.Values[a.Name]
		return read && r.kind.Covers(a) && !state.isNull(a.Name) && !r.isAsStored(a, state, reading)
	})
	r.hosts.Verifier.refreshed.Store(r.settledKey(state, *p), true)
	// If a run was killed, the receipt on the host is newer than the state. With its revision, the handlers of
	// that run's changes still run. Another step with the same target, such as a package, has its own revision.
	if reading.Revision != "" && !reading.ByAnother {
		state[attrRevision] = text(reading.Revision)
	}
	return state, diags
}

// recheck compares a step with its host, if the refresh could not. It uses the arguments and the login of the configuration,
// which need no receipt. It returns why the apply has to run the step, or nil. A step that cannot be read is run,
// too: an earlier step may repair it, and otherwise the apply fails.
func (r *resource) recheck(ctx context.Context, at instance) error {
	at.step.Commit = "" // the stored one can be out of date
	want, err := at.step.Wanted()
	if err != nil {
		return err
	}
	reading, err := r.hosts.Conns.host(at.login).Read(ctx, at.step)
	if err != nil {
		return err
	}
	plan, err := at.step.Plan(want, reading)
	if err != nil {
		return err
	}
	if plan.Action != steps.None {
		return fmt.Errorf("the host differs from the configuration in: %s", strings.Join(plan.Drift(), ", "))
	}
	r.hosts.Verifier.unrecorded.Store(targetOf(at.login, at.step)+at.step.Key, at)
	return nil
}

// unreadable returns what to report if the host of a stored step could not be read.
func (r *resource) unreadable(at instance, err error) (diags diagnostics) {
	host := at.login.address()
	switch {
	case errors.Is(err, errNoLogin):
		r.hosts.warnings.said.Store(host+" unread", true)
		if !r.hosts.Removals.isPlanning() { // the host may be leaving
			diags = r.hosts.warnings.ofUnread(at.login)
		}
	case isSilent(err), remote.Refused(err) && r.hosts.stage.maySkip(at.login):
		if r.hosts.warnings.isFirst(host) {
			diags.warn(fmt.Sprintf("host %s cannot be read, so its steps keep their stored state", host), "Drift on this host is not detected.\n\n"+err.Error())
		}
	case r.hosts.Removals.putOffRefusal(at.login, r.hosts.Conns.machineAt(at.login), err):
	case remote.Refused(err):
		if r.hosts.warnings.isFirst(host + " refuses") {
			diags.fail("cannot log in to host "+host, err.Error()+"\n\nCorrect the ssh block, or repair the login on the host. To leave this host out, use --skip-unreachable.")
		}
	default:
		diags.fail("reading "+at.title(), err.Error())
	}
	return diags
}

// updateFrom updates an instance from a reading: the arguments that are set and differ on the host, and the
// computed attributes. key is for content_hmac; if it is nil, the stored HMAC stays.
func (r *resource) updateFrom(o object, reading steps.Reading, key func() (hmacKey, error)) (warnings []string) {
	changed := reading.Values.Has(attrSHA256) && o.text(attrSHA256) != "" && o.text(attrSHA256) != reading.Values.Text(attrSHA256)
	for _, a := range r.kind.Attributes {
		read, readable := reading.Values[a.Name]
		switch {
		case a.Name == attrContent:
			if !changed || o.isNull(attrContent) {
				continue
			}
			if !readable {
				warnings = append(warnings, "its content has changed, but only the SHA-256 is shown: the file is too large, or is not text")
			}
		case a.Name == attrHMAC:
			if o.isNull(attrHMAC) || key == nil {
				continue
			}
			if reading.Content == nil {
				warnings = append(warnings, "its content cannot be read, or is too large to compare")
				continue
			}
			k, err := key()
			if err != nil {
				warnings = append(warnings, "its content is not compared: "+err.Error())
				continue
			}
			read = k.mac(o.text(attrPath), reading.Content)
		case a.Name == attrUnobservable:
			read = append([]string{}, reading.Unobservable...)
		case !readable || o.isNull(a.Name) || a.WriteOnly || r.isAsStored(a, o, reading):
			continue
		case r.kind.Covers(a), a.Name == attrSHA256 && !o.isNull(attrHMAC): // the hash of a secret would help to guess it
			continue
		}
		o[a.Name] = wireValue(read, a.Type)
	}
	if names := o.unread(reading); len(names) > 0 {
		warnings = append(warnings, strings.Join(names, ", ")+" cannot be read")
	}
	return warnings
}

// unread lists what could not be read, except for what the host does not have and the step does not set: a unit that is
// generated from another file has no enabled.
func (o object) unread(reading steps.Reading) []string {
	return slices.DeleteFunc(slices.Clone(reading.Unobservable), func(name string) bool {
		_, fixed := reading.Fixed[name]
		return fixed && o.isNull(name)
	})
}

// isAsStored reports whether the host has the stored value, in whatever form: the owner "0" is "root".
func (r *resource) isAsStored(a steps.Attribute, o object, reading steps.Reading) bool {
	v, ok := o[a.Name]
	if !ok || !v.IsWhollyKnown() || v.IsNull() {
		return false
	}
	stored, err := stepValue(v, a.Type)
	also, ok := reading.Also[a.Name]
	return err == nil && (a.Same(stored, reading.Values[a.Name]) || ok && a.Same(stored, also))
}

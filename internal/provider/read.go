package provider

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/steps"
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
)

// refresh returns a stored instance with what is on the host now, or nil if the target is gone. If the host
// cannot be read, it returns the stored one, with one warning for all steps of the host.
func (r *resource) refresh(ctx context.Context, state object, p private) (_ object, diags diagnostics) {
	if r.kind.OnlyNew {
		return state, nil
	}
	at, err := r.storedInstance(state, p)
	if err != nil {
		diags.fail("reading the state of a "+r.kind.Name, err.Error())
		return nil, diags
	}
	if _, ok := r.kind.Attribute(attrContent); ok && p.imported {
		at.step.Args[attrContent], at.step.Args[attrSHA256] = "", "imported" // so that the content is read
	}
	reading, err := r.hosts.read(ctx, at.login, at.step)
	if err == nil && !p.imported {
		reading = r.hosts.configured.withhold(at.login, at.step, reading)
	}
	switch {
	case p.imported && (err != nil || reading.Err != nil):
		diags.fail("reading "+at.title(), errors.Join(err, reading.Err).Error())
		return nil, diags
	case err != nil:
		if diags = r.unreadable(at, err); diags.failed() {
			return nil, diags
		}
		return state, diags
	case reading.Err != nil: // the stored step can be what is wrong, and an error would keep the user from correcting it
		diags.warn(at.title()+" cannot be read, and keeps its stored state", reading.Err.Error())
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
	if p.imported {
		r.adopt(state, at.step, reading)
	}
	for _, warning := range r.updateFrom(state, reading, r.hosts.keys.load) {
		diags.warn(at.title()+": "+warning, "The stored value stays as it is.")
	}
	// If a run was killed, the receipt on the host is newer than the state. With its revision, the handlers of
	// that run's changes still run. Another step with the same target, such as a package, has its own revision.
	if reading.Revision != "" && !reading.ByAnother {
		state[attrRevision] = text(reading.Revision)
	}
	return state, diags
}

// unchecked warns if the refresh did not run the check of a step that the plan leaves as it is. Most often somebody has
// changed or removed the check, and then the step is planned.
func (r *resource) unchecked(planned, state object) (diags diagnostics) {
	if state == nil || planned.isUnknown(attrRevision) {
		return nil
	}
	at, err := r.storedInstance(state, private{})
	if err != nil {
		return nil // the refresh has reported it
	}
	host := at.login.address()
	if _, err := r.hosts.configured.allow(at.login, at.step); errors.Is(err, errNoCheck) && r.hosts.firstWarning(host+" checks") {
		diags.warn(fmt.Sprintf("host %s: the check of a %s step was not run, because the check or the login was not known during the refresh", host, r.kind.Name),
			`A command that is only in the state is never run. Add the check to the provider's configuration: provider "conn3x" { logins = [{ host = …, checks = [{ unless = … }] }] }.`)
	}
	return diags
}

// unreadable returns what to report if a stored step could not be read: mostly a warning, so that the
// configuration can still be planned.
func (r *resource) unreadable(at instance, err error) (diags diagnostics) {
	host := at.login.address()
	switch {
	case errors.Is(err, errNoLogin):
		if r.hosts.firstWarning(host) {
			diags.warn(fmt.Sprintf("host %s: the configuration has no login for it, so its steps keep their stored state", host),
				"tf-hosts does not use a login that is only in the state, so it cannot detect drift on this host. If you are removing these steps, only those with on_remove = \"delete\" or \"restore\" need a login.\n\n"+loginHint(at.login))
		}
	case errors.Is(err, errNoCheck): // unchecked warns, unless the step is planned anyway
	case errors.Is(err, errNoName):
		diags.warn(fmt.Sprintf("%s on %s was not read, and keeps its stored state", r.kind.Name, host),
			err.Error()+". tf-hosts never stores such a step, so somebody else has changed the state: find out who can write to it.")
	case isUnreachable(err):
		if r.hosts.firstWarning(host) {
			diags.warn(fmt.Sprintf("host %s cannot be read, so its steps keep their stored state", host), "Drift on this host is not detected.\n\n"+err.Error())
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
				warnings = append(warnings, "its content has changed, but only the SHA-256 is shown: the file is too large, is not text, or is not written by a step of your configuration")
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
	if !ok || !v.IsFullyKnown() || v.IsNull() {
		return false
	}
	stored, err := stepValue(v, a.Type)
	also, ok := reading.Also[a.Name]
	return err == nil && (a.Same(stored, reading.Values[a.Name]) || ok && a.Same(stored, also))
}

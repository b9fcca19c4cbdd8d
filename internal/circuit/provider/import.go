package provider

import (
	"encoding/base64"
	"fmt"
	"maps"
	"slices"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

// importState returns the instance that an id names: [USER@]ADDRESS[:PORT]:WHAT. OpenTofu reads it next. The
// rest of the login is that of a step on the same host, if the configuration has one.
func (r *resource) importState(id string) (object, error) {
	if r.kind.Acts {
		return nil, fmt.Errorf("a %s step leaves nothing on the host to import; write the step, and the next apply runs it", r.kind.Name)
	}
	p, err := parseID(id)
	if err != nil {
		return nil, err
	}
	args, err := r.kind.ParseSubject(p.subject)
	configured := r.hosts.configured.declaredArgs(r.kind, p.subject)
	if err != nil && configured == nil {
		return nil, err
	}
	if args == nil { // the subject of a line does not contain the line
		args = steps.Values{}
	}
	for name := range configured { // some arguments, like follow, change what is read
		if configured.Has(name) {
			args[name] = configured[name]
		}
	}
	args = r.kind.Defaults(args)
	state := object{}
	for _, a := range r.kind.Attributes {
		if !a.WriteOnly {
			state[a.Name] = wireValue(args[a.Name], a.Type)
		}
	}
	l := login{values: steps.Values{"host": p.host}}
	if p.port != 0 {
		l.values["port"] = p.port
	}
	named := r.hosts.configured.loginsOf(l)
	if i := slices.IndexFunc(named, func(other login) bool { return samePort(other, l) }); i >= 0 {
		l.values = maps.Clone(named[i].values)
	}
	if p.user != "" {
		l.values["user"] = p.user
	}
	r.hosts.Logins.nameLogin(l) // the id comes from the user
	ssh := object{}
	for _, a := range sshBlock().Attributes {
		ssh[a.Name] = wireValue(l.values[a.Name], a.Type)
	}
	state[attrSSH] = ssh.value(sshType())
	state[attrSkipped] = wireValue(false, steps.Bool)
	state[attrID] = text(l.address() + ":" + r.kind.Subject(args))
	state[attrRevision] = text(newRevision())
	r.hosts.imports.Store(state.text(attrRevision), true)
	return state, nil
}

// adopt fills an imported instance. Attributes that the configuration sets get their values from the host, so that
// the next plan shows only real differences. What cannot be read there comes from the configuration. Other
// attributes, like the owner of a file, stay unmanaged. If the content is secret, only its HMAC is imported. The
// command "tofu import" does not check the configuration first, so any content could be secret, and none is imported.
func (r *resource) adopt(state object, s *steps.Step, reading steps.Reading) {
	config := r.hosts.configured.declaredArgs(r.kind, r.kind.Subject(s.Args))
	_, canBeSecret := r.kind.Attribute(attrSecret)
	secret := canBeSecret && r.hosts.configured.isSecret(s.Args.Text(attrPath))
	unchecked := canBeSecret && !r.hosts.configured.seen.Load()
	for _, a := range r.kind.Attributes {
		if unchecked && (a.Name == attrContent || a.Name == attrSHA256) {
			continue
		}
		if secret {
			switch a.Name {
			case attrHMAC:
				state[a.Name] = text("imported") // updateFrom replaces it
				continue
			case attrContent, attrBase64, attrSHA256:
				continue
			}
		}
		read, readable := reading.Values[a.Name]
		configured, set := config[a.Name]
		if a.Name == attrBase64 && set && reading.Content != nil {
			read, readable = base64.StdEncoding.EncodeToString(reading.Content), true
		}
		switch {
		case a.WriteOnly:
		case a.Name == "mode" && config != nil && r.kind.Defaults(config)[a.Name] == nil: // the step leaves it as it is
			state[a.Name] = wireValue(nil, a.Type)
		case readable && config.Has(a.Name) && a.Same(configured, read): // in whatever form it is written
			state[a.Name] = wireValue(configured, a.Type)
		case readable && (set || a.Computed || a.Default != nil || a.Name == attrContent && config == nil):
			state[a.Name] = wireValue(read, a.Type)
		case !readable && config.Has(a.Name):
			state[a.Name] = wireValue(config[a.Name], a.Type)
		}
	}
}

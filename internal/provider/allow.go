package provider

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"fediversity.eu/tf-hosts/internal/steps"
)

var (
	errNoLogin = errors.New("the configuration has no login for this host")
	errNoCheck = errors.New("the configuration has no such check for this host")
	errNoName  = errors.New("the state contains an invalid name")
	errNoText  = errors.New("the text of the file is not shown, because nothing proves that this step wrote it: neither your configuration nor the records on the host")
)

// allow returns the login with which a stored step may be read or removed. Every connection
// for a stored step goes through it, because whoever can write the state chooses its
// values.
//
// The state chooses the host, the port, the user and the host key. Every setting that reads a file,
// starts a program or authenticates comes from an ssh block of the configuration for the same host,
// or from the node of the setup that has this host. A password is sent only to their port, user and
// host key. If neither exists, the error is errNoLogin. If reading the step would run a command
// that the configuration does not have for this host, the error is errNoCheck. If a name could be
// taken for a command there, it is errNoName. If the step is nil, only the login is checked.
func (c *configured) allow(stored login, s *steps.Step) (login, error) {
	if s != nil {
		if err := s.Type.CheckStored(s.Args); err != nil {
			return login{}, fmt.Errorf("%w: %w", errNoName, err)
		}
		if check := checkOf(stored, s.Type, s.Args); check != "" && !c.hasCheck(check) {
			return login{}, errNoCheck
		}
	}
	allowed := stored
	named := c.loginsOf(stored)
	if len(named) > 0 {
		best := closest(named, stored)
		if samePort(best, stored) && (c.isNode(best) || best.values.Has("become_password_file")) {
			return best, nil
		}
		allowed = best.with(stored, "port", "user", "host_key")
		if !samePort(best, stored) {
			delete(allowed.values, "become_password_file") // any user of the host can listen there
		}
	}
	switch {
	case c.isNode(allowed): // it gets the node's password, so the user and the key are the node's too
		return login{}.with(allowed, "host", "port", "jump_hosts", "become"), nil
	case len(named) == 0:
		return login{}, errNoLogin
	}
	return allowed, nil
}

// closest returns the login that is most like another one: first by port, then by the number of
// equal settings. A host can have steps that become root, and steps that do not.
func closest(named []login, to login) login {
	if len(named) == 1 { // most hosts
		return named[0]
	}
	common := func(l login) (n int) {
		if samePort(l, to) {
			n = len(sshBlock().Attributes)
		}
		for _, a := range sshBlock().Attributes {
			x, isSet := l.values[a.Name]
			if y, ok := to.values[a.Name]; ok == isSet && (!ok || reflect.DeepEqual(x, y)) {
				n++
			}
		}
		return n
	}
	return slices.MaxFunc(named, func(a, b login) int { return common(a) - common(b) })
}

// checkOf returns a hash of the command that reading a step runs on its host, and of all
// arguments that change what the command does, or of the URL that the host requests. It returns "" if
// reading the step runs no command of the user, or if the command is not known yet.
func checkOf(l login, t *steps.Type, args steps.Values) string {
	main := t.CheckArgument(args)
	if main == "" {
		return ""
	}
	check := []any{l.address(), t.Name, main}
	for _, a := range t.Attributes {
		if a.InCheck != main {
			continue
		}
		if args.IsUnknown(a.Name) {
			return ""
		}
		check = append(check, args[a.Name])
	}
	// Return a hash, because a check can contain secrets, and the result is written to a file.
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", check))
	return hex.EncodeToString(sum[:])
}

// textOf returns a hash that identifies the text that reading a step returns, or "" if the step
// does not write that text itself.
func textOf(l login, t *steps.Type, args steps.Values) string {
	file := t.TextFile(args)
	if file == "" {
		return ""
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", []string{l.address(), t.Name, t.Target(args), file}))
	return hex.EncodeToString(sum[:])
}

// withhold removes from a reading the text that only the state asks for. Root may have read it from
// any file, since whoever can write the state chooses the path. Text is shown if the configuration
// has the step, or if the host has a receipt for it.
func (c *configured) withhold(l login, s *steps.Step, r steps.Reading) steps.Reading {
	_, hashed := s.Type.Attribute(attrContent)
	switch {
	case r.WroteText || c.hasCheck(textOf(l, s.Type, s.Args)):
	case hashed: // the hash still shows a change
		r.Values = maps.Clone(r.Values)
		delete(r.Values, attrContent)
	case s.Type.TextFile(s.Args) != "":
		return steps.Reading{Err: errNoText}
	}
	return r
}

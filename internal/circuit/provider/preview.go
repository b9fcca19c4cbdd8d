package provider

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Previews shows what new steps would overwrite.
type Previews struct {
	conns      *Connections
	configured *configured
	stage      *stage
}

// previewed are new steps with one login, and the places for their previews.
type previewed struct {
	login login
	steps []*steps.Step
	into  []*tfhosts.Preview
}

// Of reads new steps on their hosts, in one round trip for each login, and returns what each would overwrite. A host
// or a login may not exist before the apply, so nothing is an error. isNew reports whether a node gets another machine or system disk.
func (ps *Previews) Of(ctx context.Context, created []NewStep, isNew func(node string) bool) []tfhosts.Preview {
	previews := make([]tfhosts.Preview, len(created))
	kinds, byLogin := map[string]*steps.Type{}, map[string]*previewed{}
	for _, t := range steps.Types() {
		kinds[steps.ResourcePrefix+t.Name] = t
	}
	for i, c := range created {
		l, kind := jsonLogin(c.Attributes[attrSSH]), kinds[c.Type]
		if kind == nil || kind.Acts {
			continue
		}
		s, why := ps.toPreview(kind, c)
		switch hostWhy := ps.whyNotPreview(l, c, isNew); {
		case hostWhy != "":
			previews[i] = tfhosts.Preview{Finding: tfhosts.HostNotRead, Detail: hostWhy}
		case why != "":
			previews[i] = tfhosts.Preview{Finding: tfhosts.NotRead, Detail: why}
		default:
			p := cmp.Or(byLogin[l.key()], &previewed{login: l})
			byLogin[l.key()], p.steps, p.into = p, append(p.steps, s), append(p.into, &previews[i])
		}
	}
	byMachine := map[string][]*previewed{}
	for _, key := range tfhosts.SortedNames(byLogin) {
		p := byLogin[key]
		byMachine[p.login.endpoint()] = append(byMachine[p.login.endpoint()], p)
	}
	machines := tfhosts.SortedNames(byMachine)
	tfhosts.All(len(machines), func(i int) { ps.previewMachine(ctx, byMachine[machines[i]]) })
	return previews
}

// whyNotPreview returns why a plan must not connect to the host of a new step, or "".
func (ps *Previews) whyNotPreview(l login, c NewStep, isNew func(node string) bool) string {
	if c.Unknown[attrSSH] == true {
		return "the address or the login is known after the apply"
	}
	if ps.stage.isLeftOut(l) {
		return "the host is left out"
	}
	if node, ok := ps.configured.nodeAt(l); ok && (node.Target.Absent || isNew(node.Target.Name)) {
		return "its machine is created or installed first"
	}
	return ""
}

// toPreview returns a planned step as it can be read, or why it cannot.
func (ps *Previews) toPreview(kind *steps.Type, c NewStep) (_ *steps.Step, whyNot string) {
	args := jsonValues(c.Attributes, kind)
	// A plan has no write-only values, only signs of them. Any text makes the step report them as not compared.
	secret := newRevision()
	declared := ps.configured.declaredArgs(kind, kind.Subject(args))
	for _, a := range kind.Attributes {
		switch unknown := c.Unknown[a.Name] == true; {
		case a.Computed:
			delete(args, a.Name)
			// If only_if is not known yet, all computed attributes are unknown.
			if a.HMACOf != "" && unknown && (c.Unknown[attrSkipped] != true || declared == nil) {
				args[a.HMACOf] = secret
			}
		case a.WriteOnly && a.Type == steps.String && declared[a.Name] != nil:
			args[a.Name] = secret
		case unknown && !kind.CanPreview(a):
			return nil, a.Name + " is known after the apply"
		case unknown:
			args[a.Name] = steps.Unknown{}
		case a.Local && args.Has(a.Name):
			args[a.Name] = ps.stage.inTofuDir(args.Text(a.Name))
		}
	}
	if kind.Name == "git" {
		args["commit"] = steps.Unknown{} // so the host does not ask the repository
	} else if check := kind.CheckArgument(args); check != "" {
		return nil, check + " is first checked in the apply"
	}
	return kind.New(args), ""
}

// previewMachine reads one login after the other, and tries no more after one has failed. Each would wait for a silent host,
// and sshd blocks an address after a few refused logins, which would also block the apply.
func (ps *Previews) previewMachine(ctx context.Context, logins []*previewed) {
	slices.SortStableFunc(logins, func(a, b *previewed) int { return strings.Compare(a.login.actsAs(), b.login.actsAs()) }) // root creates the others
	var failed error
	for _, p := range logins {
		var previews []tfhosts.Preview
		err := failed
		if err == nil {
			previews, err = ps.previewLogin(ctx, p, len(logins) > 1 && p.login.actsAs() != "")
		}
		why := "an earlier login on this host has failed"
		if err != nil && (failed == nil || isSilent(failed)) {
			why = whyUnread(err)
		}
		if isUnreachable(err) {
			failed = err
		}
		for i, into := range p.into {
			if *into = (tfhosts.Preview{Finding: tfhosts.HostNotRead, Detail: why}); err == nil {
				*into = previews[i]
			}
		}
	}
}

// previewLogin reads the steps of one login. The apply uses the same connection, unless it has failed, or unless another
// login may change the groups of this user first.
func (ps *Previews) previewLogin(ctx context.Context, p *previewed, mayChange bool) ([]tfhosts.Preview, error) {
	wasUsed := slices.ContainsFunc(ps.conns.all(), func(one *host) bool { return one.login.key() == p.login.key() })
	one := ps.conns.host(p.login)
	one.previewing.Store(true)
	previews, err := one.Preview(ctx, p.steps)
	one.previewing.Store(false)
	if isDown := isSilent(err) && errors.Is(err, remote.ErrUnreachable); !wasUsed && !isDown && (err != nil || mayChange) { // the next walk tries that again
		ps.conns.drop(one)
		_ = one.Close() // it has only read
	}
	return previews, err
}

// whyUnread describes an error in a few words.
func whyUnread(err error) string {
	switch {
	case isSilent(err):
		return "the host is unreachable"
	case errors.As(err, new(*remote.HostKeyError)):
		return "the host key is unknown or has changed"
	case remote.Refused(err):
		return "the host refuses the login"
	}
	return err.Error()
}

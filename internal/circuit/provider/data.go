package provider

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// ValidateDataResourceConfig checks the arguments of a data source.
func (p *protocol) ValidateDataResourceConfig(_ context.Context, req *tfprotov6.ValidateDataResourceConfigRequest) (*tfprotov6.ValidateDataResourceConfigResponse, error) {
	return &tfprotov6.ValidateDataResourceConfigResponse{Diagnostics: answer("checking a data source", p.data, req.TypeName, func(r *resource, values []object) diagnostics {
		if req.TypeName == lateLogins {
			p.hosts.configured.late.Store(true)
			return nil
		}
		_, _, diags := r.check(values[0])
		if !diags.failed() && r.kind.Name == "host" {
			r.hosts.stored.wantFacts.Store(true)
		}
		return diags
	}, req.Config)}, nil
}

// ReadDataSource reads a data source on its host.
func (p *protocol) ReadDataSource(ctx context.Context, req *tfprotov6.ReadDataSourceRequest) (*tfprotov6.ReadDataSourceResponse, error) {
	resp := &tfprotov6.ReadDataSourceResponse{}
	ctx, done := interruptible(ctx)
	defer done()
	resp.Diagnostics = answer("reading a data source", p.data, req.TypeName, func(r *resource, values []object) (diags diagnostics) {
		state := object{}
		if req.TypeName == lateLogins {
			diags = p.hosts.Logins.nameLate(values[0])
		} else {
			state, diags = r.readData(ctx, values[0])
		}
		if !diags.failed() {
			resp.State = r.encode(state)
		}
		return diags
	}, req.Config)
	return resp, nil
}

// readData returns a data source with what is on the host now. If the host does not answer, it returns what was read
// last, with the warning that the steps of the host have too: an error would stop the plan for all hosts.
func (r *resource) readData(ctx context.Context, config object) (object, diagnostics) {
	l, args, diags := r.check(config)
	if diags.failed() {
		return nil, diags
	}
	at := instance{login: l, step: r.kind.New(args)}
	values, err := r.hosts.reader.readData(ctx, at)
	if err != nil {
		hasNoAddress := errors.Is(err, tfhosts.ErrNoMachine) // the settings of a node that is not selected were not read
		isLeftOut := r.hosts.stage.isLeftOut(l) && (isSilent(err) || remote.Refused(err) || hasNoAddress)
		values = r.hosts.reader.lastValues(at)
		mayGoOn := isLeftOut || r.hosts.reader.mayKeepLast(l, err)
		if !mayGoOn && values != nil { // the plan may replace the machine
			mayGoOn = r.hosts.Removals.putOffRefusal(l, r.hosts.Conns.machineAt(l), err)
		}
		if !mayGoOn {
			diags.fail("reading "+at.title(), err.Error())
			return nil, diags
		}
		switch {
		case r.hosts.stage.get().SkipsUnreachable, isLeftOut && hasNoAddress: // without a warning
		case values == nil && !isLeftOut:
			diags.fail(fmt.Sprintf("host %s does not answer, and no earlier run has stored its data source conn3x_%s", l.address(), r.kind.Name), err.Error())
			return nil, diags
		default:
			diags = r.unreadable(at, err)
		}
	}
	result := maps.Clone(config)
	for _, a := range r.kind.Attributes {
		if a.Computed {
			result[a.Name] = wireValue(values[a.Name], a.Type)
		}
	}
	return result, diags
}

// mayKeepLast reports whether a data source may keep its last values after an error. It may do so
// only if its host does not answer, and not after a command that took too long. If a step has
// started to change the host, the last values are outdated.
func (r *reader) mayKeepLast(l login, err error) bool {
	for _, one := range r.conns.all() {
		if one.login.address() == l.address() && one.changing.Load() {
			return false
		}
	}
	return errors.Is(err, remote.ErrUnreachable)
}

// readData reads a data source on its host. For a host that is left out, it does so only once.
func (r *reader) readData(ctx context.Context, at instance) (values steps.Values, err error) {
	key := dataKey(at.login, at.step.Type, at.step.Args)
	if known, ok := r.known.Load(key); ok && r.stage.isLeftOut(at.login) {
		return known.(steps.Values), nil
	}
	defer func() {
		if err == nil {
			r.known.Store(key, values)
		}
	}()
	if r.stage.isNewHost(at.login) {
		if _, stored := r.loginOfSteps(at.login); len(r.stored.with(stored)) == 0 {
			r.conns.expectNew(at.login)
		}
	}
	if at.step.Type.Name != "host" {
		reading, err := r.conns.host(at.login).Read(ctx, at.step)
		return reading.Values, errors.Join(err, reading.Err)
	}
	reading, err := r.readFacts(ctx, at.login, at.step)
	if err = errors.Join(err, reading.Err); err != nil {
		return nil, err
	}
	return reading.Values, r.factsDir().keep(at.login.address(), reading.Values)
}

// lastValues returns what was read last for a data source, or nil. If hosts that do not answer are left out, these can be
// the facts of another host.
func (r *reader) lastValues(at instance) steps.Values {
	if at.step.Type.Name != "host" {
		r.stored.mu.Lock()
		defer r.stored.mu.Unlock()
		return r.stored.data[dataKey(at.login, at.step.Type, at.step.Args)]
	}
	dir := r.factsDir()
	facts := dir.last(dir.file(at.login.address()))
	if facts == nil && r.stage.maySkip(at.login) {
		facts = dir.other()
	}
	return facts
}

// dataKey identifies a data source by its login and its arguments.
func dataKey(l login, t *steps.Type, values steps.Values) string {
	args := steps.Values{}
	for _, a := range t.Attributes {
		if v, ok := values[a.Name]; ok && !a.Computed {
			args[a.Name] = v
		}
	}
	return fmt.Sprintf("%s %s %q", t.Name, l.key(), args)
}

// readFacts reads the facts of a host. If the configuration has steps on the host, it uses their connection, and
// reads those that the state has in the same round trip. The login of the steps may have become set when the login
// for the facts does not.
func (r *reader) readFacts(ctx context.Context, own login, s *steps.Step) (steps.Reading, error) {
	shared, stored := r.loginOfSteps(own)
	one := r.conns.host(shared)
	if !r.stage.isLeftOut(own) {
		r.fetch(ctx, stored, one)
	}
	reading, err := one.Read(ctx, s)
	if errors.Is(err, remote.ErrBecome) && shared.key() != own.key() {
		return r.conns.host(own).Read(ctx, s)
	}
	return reading, err
}

// loginOfSteps returns the login of the steps on a host, and the key of their stored login. They can differ from a
// given login only in how they become root, and in their guard.
func (r *reader) loginOfSteps(own login) (shared login, stored string) {
	shared = own
	for _, named := range r.configured.loginsOf(own) {
		if named.keyWithoutBecome() != own.keyWithoutBecome() {
			continue
		}
		if expected := r.stored.with(named.key()); len(expected) > 0 {
			if allowed, err := r.configured.allow(expected[0].login); err == nil {
				return allowed, named.key()
			}
		}
		if shared.key() == own.key() {
			shared = named
		}
	}
	return shared, shared.key()
}

// keyWithoutBecome is equal for logins that differ only in how they become root, and in their guard.
func (l login) keyWithoutBecome() string {
	return l.with(login{}, "become", "become_method", "become_password_file", "guard", "confirm_after").key()
}

// factsDir is the directory with the last facts of each host.
type factsDir string

func (r *reader) factsDir() factsDir {
	return factsDir(filepath.Join(r.conns.cfg.WorkDir, "facts"))
}

func (d factsDir) file(address string) string {
	return filepath.Join(string(d), url.PathEscape(address)+".json")
}

// keep stores the facts of a host, for a plan when the host does not answer.
func (d factsDir) keep(address string, values steps.Values) error {
	file := d.file(address)
	text, err := json.Marshal(values)
	if is, missing := os.ReadFile(file); err == nil && missing == nil && string(is) == string(text) {
		return nil
	}
	if err == nil {
		err = os.MkdirAll(string(d), 0o700)
	}
	if err != nil {
		return fmt.Errorf("storing the facts of %q: %w", address, err)
	}
	return durable.Replace(file, text, 0o600, "provider.facts", nil)
}

// last returns the facts in a file, or nil.
func (d factsDir) last(file string) steps.Values {
	text, err := os.ReadFile(file)
	var values map[string]any
	if err != nil || json.Unmarshal(text, &values) != nil {
		return nil
	}
	return jsonValues(values, steps.HostFacts())
}

// other returns the facts of any host, without its address. A host that is left out and has never
// answered gets these facts: OpenTofu still evaluates expressions about it, and an error would stop
// all hosts.
func (d factsDir) other() steps.Values {
	files, _ := os.ReadDir(string(d)) // there may be none
	for _, file := range files {
		if facts := d.last(filepath.Join(string(d), file.Name())); facts != nil {
			facts["ipv4"] = ""
			return facts
		}
	}
	return nil
}

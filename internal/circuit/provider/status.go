package provider

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Status compares hosts with a state, without OpenTofu.
type Status struct {
	reader     *reader
	configured *configured
	stored     *stored
	keys       *hmacKeys
	checks     func(address, machine, node string) bool // selects the steps to check
}

// FindDrift reads the steps of a state on their hosts, and compares each with what the last apply left there.
// It changes nothing. If a step cannot be read, the reason is in its Error.
func (st *Status) FindDrift(ctx context.Context, state []byte) ([]tfhosts.ObservedStep, error) {
	file, err := readState(state)
	if err != nil {
		return nil, err
	}
	stored := st.toCheck(file)
	seen := make([]tfhosts.ObservedStep, len(stored))
	indexes := make(map[string][]int) // by login
	for i, s := range stored {
		indexes[s.login.key()] = append(indexes[s.login.key()], i)
	}
	if err := st.stored.expect(state, false); err != nil {
		return nil, err
	}
	st.stored.beginWalk()
	keys := tfhosts.SortedNames(indexes)
	tfhosts.All(len(keys), func(n int) {
		for _, i := range indexes[keys[n]] {
			seen[i] = st.compare(ctx, stored[i])
		}
	})
	return seen, context.Cause(ctx)
}

// OnlyCheck limits FindDrift to some steps. selected gets the address of a step, and the endpoint and the node of its host.
func (st *Status) OnlyCheck(selected func(address, machine, node string) bool) { st.checks = selected }

func (st *Status) isChecked(address string, l login) bool {
	return st.checks == nil || st.checks(address, l.endpoint(), st.configured.nodeOf(l))
}

func (st *Status) toCheck(file stateFile) []storedStep {
	return slices.DeleteFunc(file.steps(), func(s storedStep) bool { return !st.isChecked(s.address, s.login) })
}

// KnowsLogins reports whether FindDrift has the logins and checks for the steps of a state. A plan passes them on.
func (st *Status) KnowsLogins(state []byte) bool {
	file, err := readState(state)
	return err != nil || !slices.ContainsFunc(st.toCheck(file), func(s storedStep) bool { // FindDrift reports the error
		l, err := st.configured.allow(s.login)
		if err == nil {
			_, err = st.configured.permit(l, s.step)
		}
		return errors.Is(err, errNoLogin) || errors.Is(err, errNoCheck)
	})
}

// Unchecked returns an error for each host of the configuration, for a state whose steps are not known.
func (st *Status) Unchecked(why string) (all []tfhosts.ObservedStep) {
	st.configured.mu.Lock()
	defer st.configured.mu.Unlock()
	for _, host := range tfhosts.SortedNames(st.configured.logins) {
		if slices.ContainsFunc(st.configured.logins[host], func(l login) bool { return st.isChecked("", l) }) {
			all = append(all, tfhosts.ObservedStep{Address: "all steps", Host: host, Error: why})
		}
	}
	return all
}

// compare reads one step, and compares it with the state.
func (st *Status) compare(ctx context.Context, s storedStep) tfhosts.ObservedStep {
	o := tfhosts.ObservedStep{Address: s.address, Host: s.login.address()}
	wanted, err := wantedByState(s.step)
	var reading steps.Reading
	if err == nil {
		reading, err = st.reader.read(ctx, s.login, s.step)
	}
	if err = cmp.Or(err, reading.Err); err != nil {
		o.Error = err.Error()
		switch {
		case errors.Is(err, errNoLogin), errors.Is(err, errNoCheck):
			o.Error += "; if you have changed or removed the step, apply that"
		case errors.Is(err, steps.ErrNoReceipt):
			o.Error += "; tf-hosts apply writes one if your configuration has the step"
		}
		return o
	}
	if hmac := s.step.Args.Text(attrHMAC); hmac != "" && reading.Exists {
		switch key, err := st.keys.load(); {
		case err != nil:
			o.Error = "the secret content was not compared: " + err.Error()
		case !key.made(hmac):
			o.Error = "the secret content was not compared, because the last apply used another HMAC key; set " + hmacVariable + " to that key, or apply with this one"
		case reading.Content == nil:
			o.Error = "the secret content was not compared, because the file is too large"
		default:
			reading.Values = maps.Clone(reading.Values)
			reading.Values[attrHMAC] = key.mac(s.step.Args.Text(attrPath), reading.Content)
		}
	}
	plan, err := s.step.Plan(wanted, reading)
	o.Drift, o.Unobservable = plan.Drift(), plan.Unobservable
	o.Summary = summary(s, plan)
	if len(o.Drift) == 0 && err != nil {
		o.Error = err.Error()
	}
	return o
}

// summary describes what has changed on a host since a step was applied. It is empty if nothing has.
func summary(s storedStep, plan steps.Plan) string {
	names := plan.Drift()
	what := s.step.Name + ": "
	if s.step.Title() == s.step.Type.Name { // commands and waits have no name
		what = s.address + ": "
	}
	switch {
	case len(names) == 0:
		return ""
	case plan.Action == steps.Create:
		return what + "does not exist"
	case plan.Action == steps.Delete:
		return what + "exists again"
	case slices.Equal(names, []string{"satisfied"}):
		return what + "its condition is not met"
	}
	for i, name := range names {
		if slices.Contains([]string{attrSHA256, attrHMAC}, name) {
			names[i] = "content"
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)
	return what + english.WordSeries(names, "and") + english.PluralWord(len(names), " has", " have") + " changed"
}

// wantedByState returns what a stored step wants. If the state has the hash of a content and not the content
// itself, the hash is compared.
func wantedByState(stored *steps.Step) (steps.Wanted, error) {
	step := *stored
	step.Args = maps.Clone(stored.Args)
	hashes := []string{attrHMAC}
	for _, a := range step.Type.Attributes {
		if a.Local && step.Args.Has(a.Name) {
			delete(step.Args, a.Name) // the local file may have changed since then
			hashes = append(hashes, attrSHA256)
		}
	}
	step.Prior = step.Args // a command that ran is not due again
	wanted, err := step.Wanted()
	for _, name := range hashes {
		if err == nil && stored.Args.Has(name) {
			wanted.Values[name] = stored.Args[name]
		}
	}
	return wanted, err
}

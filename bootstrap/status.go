package bootstrap

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/survey"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Status compares nodes with the state, and also the host steps of the state. It takes no lock and
// changes nothing. If the state cannot be read, it returns that error together with what the hosts run.
func Status(ctx context.Context, cfg Config, names []string) (tfhosts.StatusResult, error) {
	set := nodes.Of(cfg.Setup).Only(names)
	var identities map[string]string
	var failures map[string]error
	var evaluating sync.WaitGroup
	evaluating.Go(func() { identities, failures = cfg.Driver.Identities(ctx, set, nil) })
	facts := survey.New(cfg.Driver, nil).Inspect(ctx, set)
	var histories []decide.History
	for _, name := range tfhosts.SortedNames(facts) {
		histories = append(histories, decide.History{Host: name, Entries: facts[name].History, IsNode: true})
	}
	evaluating.Wait()
	stored, body, isGrouped, unread := cfg.readStored(ctx, names, histories)
	if ctx.Err() != nil {
		return tfhosts.StatusResult{}, context.Cause(ctx)
	}
	maps.DeleteFunc(failures, func(name string, _ error) bool { return set[name].AwaitsMachine() })
	if err := systems.JoinFailures(set, failures); err != nil {
		cfg.Events.Warn("identify", fmt.Sprintf("cannot check whether a deploy is pending: %v", err))
	}
	for name, n := range set {
		n.ConfigIdentity = identities[name]
		set[name] = n
	}
	decisions := gather.Nodes(ctx, systems.New(cfg.Driver, nil), set, stored, facts, cfg.looking(cfg.Setup), true)
	seen := tfhosts.StatusResult{Nodes: rowsOf(decisions, cfg.Setup, isGrouped)}
	if unread != nil {
		return seen, unread
	}
	if cfg.Steps != nil && !gjson.GetBytes(body, "resources").Exists() {
		seen.Steps = cfg.Steps.Status.Unchecked("the state is missing; try tf-hosts drift")
		return seen, nil
	}
	if cfg.Steps != nil && len(cfg.Setup.Circuits) > 0 && !cfg.Steps.Status.KnowsLogins(body) {
		if _, err := cfg.planHosts(ctx, true); err != nil {
			cfg.Events.Warn("steps", "cannot find the logins of the circuits: "+err.Error())
		}
	}
	var err error
	seen.Steps, err = cfg.observeSteps(ctx, body)
	seen.Steps = append(seen.Steps, cfg.failedAtOnce(ctx, seen.Steps, cfg.Origin.State)...)
	seen.LastApplies, seen.FailedApplies = cfg.lastApplies(cfg.Origin.State)
	return seen, err
}

// looking returns the request of status and drift.
func (req *Request) looking(s *tfhosts.Setup) func(node string) decide.Request {
	return func(node string) decide.Request { return decide.Request{MayBeOff: s.MayBeOff(node, req.On)} }
}

// rowsOf returns the rows of a status, sorted by node.
func rowsOf(decisions map[string]decide.Decision, s *tfhosts.Setup, isGrouped bool) []tfhosts.NodeStatus {
	rows := []tfhosts.NodeStatus{}
	for _, name := range tfhosts.SortedNames(decisions) {
		row := decisions[name].NodeStatus
		if isGrouped {
			row.Group = s.Nodes[name].Group
		}
		rows = append(rows, row)
	}
	return rows
}

// readStored returns some nodes as the state has them, and that state. If "tf-hosts all" uses the address, it reads the states of the groups
// instead. The nodes of a state that cannot be read are unknown, and err says why.
func (c *Config) readStored(ctx context.Context, names []string, histories []decide.History) (stored map[string]decide.Stored, body []byte, isGrouped bool, err error) {
	isPlain, isGrouped, err := state.AddressesInUse(c.Setup, c.StateDir)
	if err == nil && !isGrouped {
		body, err = c.readState(ctx, histories)
		// If this machine has deployed nothing, use the states of the groups only if there is no other state.
		isMissing := body == nil && (err == nil || errors.Is(err, api.ErrNotFound))
		_, lacksGroups := setup.Groups(c.Setup)
		isGrouped = !isPlain && isMissing && lacksGroups == nil
	}
	if !isGrouped {
		stored, err = storedOrUnknown(names, body, err)
		return stored, body, false, err
	}
	members := map[string][]string{}
	for _, name := range names {
		if group := c.Setup.Nodes[name].Group; group != "" {
			members[group] = append(members[group], name)
		}
	}
	groups := tfhosts.SortedNames(members)
	found := make([]map[string]decide.Stored, len(groups))
	errs := make([]error, len(groups))
	tfhosts.Each(len(groups), c.Setup.Runner.AtOnce(), func(i int) {
		body, err := c.readStateOfGroup(ctx, groups[i], histories)
		found[i], errs[i] = storedOrUnknown(members[groups[i]], body, err)
	})
	stored = map[string]decide.Stored{}
	for _, ofGroup := range found {
		maps.Copy(stored, ofGroup)
	}
	return stored, nil, true, cmp.Or(errs...)
}

// storedOrUnknown returns some nodes of a state. err is why the state could not be read.
func storedOrUnknown(names []string, body []byte, err error) (map[string]decide.Stored, error) {
	var all map[string]decide.Stored
	if err == nil {
		all, err = gather.StoredIn(body)
	}
	stored := map[string]decide.Stored{}
	for _, name := range names {
		n := all[name]
		n.Unknown = err != nil
		stored[name] = n
	}
	return stored, err
}

func (c *Config) readStateOfGroup(ctx context.Context, group string, histories []decide.History) (_ []byte, err error) {
	own := *c
	own.Events = func(e tfhosts.Event) {
		e.Group = group
		c.Events.Send(e)
	}
	if own.Setup, err = setup.ForGroup(c.Setup, group); err != nil {
		return nil, err
	}
	return own.readState(ctx, histories)
}

// readState reads the state without the lock of the working directory. If no backend answers, it reads
// the state in the working directory, if there is one. The histories of the nodes show whether a missing state is lost.
func (c *Config) readState(ctx context.Context, histories []decide.History) (body []byte, err error) {
	e, err := state.Examine(ctx, state.Config{
		Setup: c.Setup, Nodes: c.graphNodes(c.Setup).KnownEntries(), StateDir: c.StateDir, Forward: c.forward, Events: c.Events, Fault: c.Fault,
		Readable: c.Readable,
	})
	c.warnIfLocked(ctx, e.Client)
	switch {
	case errors.Is(err, api.ErrUnreachable) && e.Body != nil:
		err = nil
	case err == nil && e.IsNew:
		err = tfhosts.WithExit(tfhosts.ExitLostState, e.LostHint, fmt.Errorf("there is %w at %s", api.ErrNotFound, c.Setup.Backend.Address))
	case err == nil && e.Lost != "":
		err = tfhosts.WithExit(tfhosts.ExitLostState, e.LostHint, errors.New(e.Lost))
	case err == nil && e.IsUnused:
		err = c.checkUnused(ctx, histories)
	}
	if err = errors.Join(cmp.Or(err, e.Unreadable), e.Close()); err != nil {
		return nil, err
	}
	return e.Body, nil
}

// warnIfLocked names the holder of the lock, because hosts may be ahead of the state during its run, and after it was killed.
func (c *Config) warnIfLocked(ctx context.Context, backend any) {
	reader, ok := backend.(interface {
		Holder(context.Context) (*api.LockInfo, error)
	})
	if !ok {
		return
	}
	if holder, err := reader.Holder(ctx); err != nil {
		c.Events.Warn("lock", err.Error())
	} else if holder != nil {
		c.Events.Warn("lock", fmt.Sprintf("%v; hosts may be ahead of the state", &api.LockedError{Holder: *holder}))
	}
}

// Readable returns a state without its encryption, outside of a run. Args can have variables for the encryption.
func (c *Config) Readable(ctx context.Context, body []byte) ([]byte, error) {
	if !tofudir.NeedsTofu(c.Setup, c.Environ, body) {
		return body, nil
	}
	return c.withTofu(ctx, func(w *tofudir.Dir) ([]byte, error) { return w.Readable(ctx, body) })
}

// withTofu converts a state with an OpenTofu that has the user's configuration.
func (c *Config) withTofu(ctx context.Context, convert func(*tofudir.Dir) ([]byte, error)) (_ []byte, err error) {
	// Neither the executable nor the steps are used, but the configuration names them.
	own := Config{
		Loaded: Loaded{Setup: c.Setup, Steps: provider.NewRuntime(provider.RuntimeConfig{})},
		Environment: Environment{
			StateDir: c.StateDir, CallerDir: c.CallerDir, Engine: c.Engine, Environ: c.Environ, Stderr: c.Stderr, Events: c.Events, Executable: []string{"false"},
		},
	}
	defer func() { err = errors.Join(err, own.Steps.Close()) }()
	own.Verb, _ = tfhosts.LookupVerb("state-pull")
	if own.Args, err = WithEnvArgs(own.Verb, c.Args, c.Environ, c.Setup.RootModule); err != nil {
		return nil, err
	}
	r, err := open(ctx, own)
	if err != nil {
		return nil, err
	}
	body, err := convert(r.tofu)
	return body, errors.Join(err, r.close())
}

func (l *Loaded) observeSteps(ctx context.Context, body []byte) ([]tfhosts.ObservedStep, error) {
	if l.Steps == nil || !bytes.Contains(body, []byte(provider.Source)) {
		return nil, nil
	}
	return l.Steps.Status.FindDrift(ctx, body)
}

// lastApplies returns the last entry of each host whose steps this run has read, and the open failures of the state at an address.
func (l *Loaded) lastApplies(state string) (last, failed map[string]tfhosts.HistoryEntry) {
	if l.Steps == nil {
		return nil, nil
	}
	last = map[string]tfhosts.HistoryEntry{}
	failed = map[string]tfhosts.HistoryEntry{}
	for address, entries := range l.Steps.History.All() {
		if len(entries) > 0 {
			last[address] = history.Read(entries).Kept
		}
		if failure := history.ReadSteps(entries, state).Failure; failure != nil {
			failed[address] = failure.Entry
		}
	}
	return last, failed
}

// checkUnused returns an error if a status has found no state, although a host was changed with one.
func (c *Config) checkUnused(ctx context.Context, ofNodes []decide.History) error {
	if c.Origin.State == "" {
		return nil
	}
	uses := decide.UsedState(ofNodes, c.Origin.State, c.Setup.Group)
	if len(uses) == 0 && c.Setup.Group == "" && mayHaveSteps(c.Setup) { // groups have no circuits
		if _, err := c.planHosts(ctx, false); err != nil {
			c.Events.Warn("steps", "cannot find the logins of the circuits: "+err.Error())
		}
		uses = decide.UsedState(gather.HistoriesOfAllSteps(ctx, c.Steps.History, c.Events), c.Origin.State, "")
	}
	if len(uses) == 0 {
		return nil
	}
	return gather.ErrLost(uses[0], c.Setup.Group)
}

// failedAtOnce returns a row for each host that has none of the stored steps, because its first step has failed.
func (l *Loaded) failedAtOnce(ctx context.Context, stored []tfhosts.ObservedStep, stateAddress string) []tfhosts.ObservedStep {
	if l.Steps == nil {
		return nil
	}
	has := func(rows []tfhosts.ObservedStep, address string) bool {
		return slices.ContainsFunc(rows, func(o tfhosts.ObservedStep) bool { return o.Host == address })
	}
	rows := slices.DeleteFunc(l.Steps.Status.Unchecked("its first apply has failed"), func(o tfhosts.ObservedStep) bool { return has(stored, o.Host) })
	_ = l.Steps.History.ReadAll(ctx, func(address string) bool { return has(rows, address) }) // a new host need not exist yet
	histories := l.Steps.History.All()
	return slices.DeleteFunc(rows, func(o tfhosts.ObservedStep) bool {
		return history.ReadSteps(histories[o.Host], stateAddress).Failure == nil
	})
}

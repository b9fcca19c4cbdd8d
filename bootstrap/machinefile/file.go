// Package machinefile keeps machines.json and the notes about new machines, and waits for their first logins. Package machines decides what
// the file gets.
package machinefile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
)

// Config has the settings of a run that concern its machines.
type Config struct {
	Verb tfhosts.Verb
	// Dir is the working directory.
	Dir string
	// Install are the nodes of --install.
	Install []string
	// Events and Fault may be nil.
	Events tfhosts.Events
	Fault  durable.Fault
}

// Waiter logs in to machines that may still be booting.
type Waiter interface {
	// AwaitLogin waits until a login works, and returns the host key, or the verdict of the node.
	AwaitLogin(ctx context.Context, req runner.Request) (hostKey string, failed *tfhosts.Verdict)
}

// File is the file of the machines during one run.
type File struct {
	// Deferred has the verdicts of the hosts whose machines have failed or do not answer, and Failure is the error of OpenTofu for them.
	Deferred map[string]tfhosts.Verdict
	Failure  error
	// IsDone is set after the stage of machines.
	IsDone bool

	cfg     Config
	session *session.Session
	setup   *tfhosts.Setup
	nodes   nodes.Set
	steps   *provider.Runtime
	waiter  Waiter
	// hasSaid is set once the user was told to commit the file.
	hasSaid bool

	mu    sync.Mutex // several hosts are met and installed at once
	notes *workdir.Machines
}

// New returns a File. Call Use, then Open.
func New(cfg Config, s *session.Session) *File {
	return &File{cfg: cfg, session: s, notes: &workdir.Machines{}, Deferred: map[string]tfhosts.Verdict{}}
}

// Use sets the setup and its connections. Call it again after the setup was read again.
func (m *File) Use(setup *tfhosts.Setup, set nodes.Set, steps *provider.Runtime, waiter Waiter) {
	m.setup = setup
	m.nodes = set
	m.steps = steps
	m.waiter = waiter
}

// AddTo adds the changes of the machines to a proposal, with the first logins that are due, and what needs consent in its graph.
func (m *File) AddTo(p *proposal.Proposal, changes machines.Changes) {
	var unmet []string
	if m.IsUpdated(p.Scope) && !p.Scope.HasUserLimits() && !m.IsDone {
		unmet = slices.DeleteFunc(m.unmet(p.Scope, p.Hosts), func(name string) bool { return changes[name].Action != "" })
	}
	p.AddMachines(m.setup, changes, unmet)
	p.Needs = p.NeedsOfGraph(m.Known())
}

// Abandon drops the notes of an unfinished stage, if there are any. Call it if an apply finds nothing left to do for the machines.
func (m *File) Abandon() error {
	if len(m.notes.Approved)+len(m.notes.Creates) == 0 {
		return nil
	}
	return m.dropUnfinished()
}

// Begin notes what a plan may do to the machines, before it is applied. approved are the changes that had consent.
func (m *File) Begin(planned *tofu.Planned, approved machines.Changes) error {
	m.Known().Begin(planned, approved)
	return m.writeNotes()
}

// Open reads the notes about new machines, and drops those that no longer hold.
func (m *File) Open(ctx context.Context) (err error) {
	if m.notes, err = workdir.ReadMachines(m.cfg.Dir); err != nil || m.setup.MachinesFile == "" {
		return err
	}
	if slices.Contains([]string{"import", "state-mv", "state-push"}, m.cfg.Verb.Name) { // they put existing machines at these addresses
		return m.dropUnfinished()
	}
	if len(m.notes.New) == 0 || !m.cfg.Verb.NeedsNodes {
		return nil
	}
	stored, err := m.session.StoredNodes(ctx)
	if err != nil {
		return err
	}
	noted := len(m.notes.New)
	maps.DeleteFunc(m.notes.New, func(name string, note workdir.NewMachine) bool {
		n, isStored := stored[name]
		isDeployed := isStored && !n.Tainted && n.Triggers.SSHOpts == m.setup.Nodes[name].SSHOpts // by a colleague, or by a run that was killed
		return note.ID != m.setup.Machines[name].ID || isDeployed
	})
	if len(m.notes.New) < noted && m.cfg.Verb.Writes { // otherwise, a note would hold again after a failed deploy
		return m.writeNotes()
	}
	return nil
}

func (m *File) writeNotes() error { return m.notes.Write(m.cfg.Dir, m.cfg.Fault) }

// dropUnfinished drops the notes of an unfinished stage, so that its consent cannot cover a later change.
func (m *File) dropUnfinished() error {
	m.notes.Approved = nil
	m.notes.Destroys = nil
	m.notes.Creates = map[string]workdir.Creation{}
	return m.writeNotes()
}

// Known returns what the run knows about the machines now.
func (m *File) Known() machines.Known {
	return machines.Known{Setup: m.setup, Awaiting: m.Awaiting(), Notes: m.notes}
}

// Awaiting returns the nodes that have neither an address of their own nor a machine.
func (m *File) Awaiting() []string {
	return slices.DeleteFunc(tfhosts.SortedNames(m.nodes), func(name string) bool { return !m.setup.Nodes[name].AwaitsMachine })
}

// NewOnes returns the hosts whose machines this working directory has created and not deployed yet.
func (m *File) NewOnes() []string { return tfhosts.SortedNames(m.notes.New) }

// IsUpdated reports whether the run is a plan or an apply that brings a setup with machines up to date.
func (m *File) IsUpdated(scope fleet.Scope) bool {
	return m.setup.MachinesFile != "" && (m.cfg.Verb.Name == "apply" || m.cfg.Verb.Name == "plan") && scope.Updates()
}

// MayChange reports whether a proposal for a scope can have changes of machines.
func (m *File) MayChange(scope fleet.Scope) bool {
	return m.IsUpdated(scope) && scope.HasResources() && !m.IsDone
}

// MayDiffer reports whether a plan without changes must be read to compare the machines with their file.
func (m *File) MayDiffer(ctx context.Context, scope fleet.Scope) bool {
	if !m.MayChange(scope) {
		return false
	}
	body, err := m.session.ReadableState(ctx)
	return err != nil || !m.Known().MatchesState(body)
}

// Gone returns the machines of the file that an earlier run has replaced. That run was killed before it wrote the file, or its file was
// not committed.
func (m *File) Gone(planned *tofu.Planned) []string {
	changes, _ := m.Known().Compare(planned) // Compare reports the error
	return changes.Gone()
}

// Compare returns how a proposal changes the machines. Only a plan of all the user's resources may replace or remove one.
func (m *File) Compare(ctx context.Context, p *proposal.Proposal) (machines.Changes, error) {
	if !m.IsUpdated(p.Scope) || !p.Plan.IsComplete {
		return nil, nil
	}
	if !m.MayChange(p.Scope) {
		lost := strings.Join(tfhosts.SortedNames(machines.Lost(m.setup, p.Plan)), ", ")
		switch {
		case lost == "":
			return nil, nil
		case m.IsDone:
			return nil, tfhosts.WithExit(tfhosts.ExitFailed, "run the same command again; if an attribute differs in every plan, add it to ignore_changes",
				fmt.Errorf("the plan of the hosts would replace or remove the machine of %s", lost))
		}
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "run it without --on, -target and -exclude; to replace one machine, use -replace",
			fmt.Errorf("a plan of only some resources cannot replace or remove the machine of %s", lost))
	}
	if p.Scope.Only != nil && !p.Plan.Machines.Planned && !m.session.UsesSavedPlan() { // a plan with targets may lack the output
		whole := p.Scope
		whole.Only = nil
		listed, err := m.session.List(ctx, whole)
		if err != nil {
			return nil, err
		}
		p.Plan.Machines = listed.Plan.Machines
	}
	return m.Known().Compare(p.Plan)
}

// NoteTargets notes the resources that a plan with -target creates, so that the next apply can add its machines to the file.
func (m *File) NoteTargets(p *proposal.Proposal) error {
	if !m.IsUpdated(p.Scope) || !p.Scope.HasUserLimits() || p.Scope.Only != nil {
		return nil
	}
	return m.Begin(p.Plan, nil)
}

// unmet returns the hosts of a scope whose machines are new or have no host key.
func (m *File) unmet(scope fleet.Scope, hosts fleet.Hosts) []string {
	covered, _ := scope.Nodes(tfhosts.SortedNames(m.nodes))
	return slices.DeleteFunc(tfhosts.SortedNames(m.setup.Machines), func(name string) bool {
		_, isDeferred := m.Deferred[name]
		note, isNew := m.notes.New[name]
		isSilent := isNew && !note.Met
		if _, isNode := m.setup.Nodes[name]; isNode {
			hasNoKey := m.setup.Nodes[name].HostKey == ""
			canBeAsked := !isDeferred && slices.Contains(covered, name) && m.nodes[name].Known()
			needsLogin := hasNoKey || isSilent
			return !canBeAsked || !needsLogin
		}
		h := hostOn(m.setup.Machines[name], hosts)
		if h == nil || isDeferred {
			return true
		}
		_, target := m.steps.Conns.Reach(h.Logins())
		hasRun := slices.ContainsFunc(h.Steps, func(c tofu.Change) bool { return c.Before != nil }) // with a key of known_hosts
		return !isSilent && (target.HostKey != "" || hasRun)
	})
}

// hostOn returns the host with steps at the address of a machine, or nil.
func hostOn(machine tfhosts.Machine, hosts fleet.Hosts) *fleet.Host {
	for _, h := range hosts.WithSteps() {
		if h.Address == provider.MachineAddress(machine) && len(h.Logins()) > 0 {
			return h
		}
	}
	return nil
}

// request returns how to log in to a machine: as its node, or as its steps do.
func (m *File) request(name string, hosts fleet.Hosts) (runner.Request, error) {
	if node, isNode := m.nodes[name]; isNode {
		return node.Request()
	}
	pool, target := m.steps.Conns.Reach(hostOn(m.setup.Machines[name], hosts).Logins())
	return runner.Request{Name: name, Dial: pool.Dial, Settings: tfhosts.NodeSettings{Limits: m.setup.Runner.Limits}, Node: tfhosts.Node{
		Host: target.Host, Username: target.User, KeyFile: target.KeyFile, HostKey: target.HostKey, SSHOpts: tfhosts.EncodeOptions(target.Options),
	}}, nil
}

// AwaitLogin waits for the machines of a scope that are new, and pins the host keys that the file lacks. It reports whether the file has changed.
func (m *File) AwaitLogin(ctx context.Context, scope fleet.Scope, hosts fleet.Hosts) (hasPinned bool, err error) {
	names := m.unmet(scope, hosts)
	file := maps.Clone(m.setup.Machines)
	if len(names) == 0 {
		return false, nil
	}
	tfhosts.All(len(names), func(i int) {
		name := names[i]
		req, _ := m.request(name, hosts) // its address is known
		m.AddConsent(&req)
		key, failed := m.waiter.AwaitLogin(ctx, req)
		m.mu.Lock()
		defer m.mu.Unlock()
		if failed != nil {
			m.Deferred[name] = *failed
			return
		}
		if note, isNew := m.notes.New[name]; isNew {
			note.Met = true
			m.notes.New[name] = note
		}
		if _, isNode := m.nodes[name]; !isNode { // it has nothing to install
			delete(m.notes.New, name)
		}
		if entry := file[name]; req.Node.HostKey == "" {
			entry.HostKey = key
			hasPinned = true
			file[name] = entry
		}
	})
	if hasPinned {
		if err := m.write(file); err != nil {
			return false, err
		}
	}
	return hasPinned, errors.Join(m.writeNotes(), tfhosts.Interrupted(ctx, "while waiting for the machines"))
}

// AwaitUpdated waits until the hosts of proposal.Proposal.Updates answer again. It defers those that do not, and those whose update was not applied.
func (m *File) AwaitUpdated(ctx context.Context, updates map[string][]string, applied map[string]bool, hosts fleet.Hosts) {
	var requests []runner.Request
	for name, addresses := range updates {
		if slices.ContainsFunc(addresses, func(address string) bool { return !applied[address] }) && m.Failure != nil {
			m.Deferred[name] = NotReady(name, "its machine could not be changed", "fix the error above, then run the same command again")
			continue
		}
		if _, isNode := m.nodes[name]; !isNode && hostOn(m.setup.Machines[name], hosts) == nil {
			continue
		}
		req, err := m.request(name, hosts)
		if err != nil { // it has no address, which its deploy reports
			continue
		}
		if _, isNew := m.notes.New[name]; !isNew && !slices.Contains(m.cfg.Install, name) {
			req.Settings.Install = nil // the user of the installer can no longer log in
		}
		requests = append(requests, req)
	}
	tfhosts.All(len(requests), func(i int) {
		if _, failed := m.waiter.AwaitLogin(ctx, requests[i]); failed != nil {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.Deferred[requests[i].Name] = *failed
		}
	})
}

// Follow copies the approved entries of the output to the file, given a plan that was made after the machines have changed.
func (m *File) Follow(ctx context.Context, changes machines.Changes, after *proposal.Proposal) error {
	known := m.Known()
	o, err := known.Follow(changes, after.Plan)
	if err != nil {
		return err
	}
	for name, note := range o.New {
		if _, isNode := m.nodes[name]; isNode || hostOn(o.File[name], after.Hosts) != nil {
			m.notes.New[name] = note
		}
	}
	for _, name := range o.Missing {
		v := NotReady(name, "its machine could not be created or changed", "fix the error above, then run the same command again")
		if m.Failure == nil {
			v = NotReady(name, "its entry in the output is still unknown", "a machine must not depend on a node, on a step, or on a value that changes in every plan")
		}
		m.Deferred[name] = v
	}
	// The order matters if the run is killed: the file must not have a machine that lacks its taint or its note, or that still has the
	// steps of the last one.
	if err := m.forgetWork(ctx, o.SameID, o.Gone); err != nil {
		return err
	}
	if err := m.writeNotes(); err != nil {
		return err
	}
	if err := m.write(o.File); err != nil {
		return err
	}
	known.End(after.Plan, o)
	return m.writeNotes()
}

// forgetWork makes the next apply set up hosts again, wherever it runs: it taints some nodes, and removes the steps on some machines from
// the state. A new machine may have the ID, the address and the host key of the last one, and then nothing else changes.
func (m *File) forgetWork(ctx context.Context, nodes, gone []string) error {
	if len(nodes)+len(gone) == 0 {
		return nil
	}
	body, err := m.session.ReadableState(ctx)
	if err != nil {
		return err
	}
	instances, err := provider.StoredInstances(body)
	if err != nil {
		return err
	}
	stored, err := m.session.StoredNodes(ctx)
	if err != nil {
		return err
	}
	for _, name := range nodes {
		if n, ok := stored[name]; ok && !n.Tainted {
			err = errors.Join(err, m.session.Taint(ctx, name))
		}
	}
	if steps := machines.StoredOn(m.setup, gone, instances); len(steps) > 0 && err == nil {
		if err = m.cfg.Fault.At("machines.forget"); err == nil {
			err = m.session.Forget(ctx, steps)
		}
	}
	return err
}

// AfterDestroy removes the machines from the file that a destroy has removed from the state, also after a failure. before is
// the readable state at its start.
func (m *File) AfterDestroy(ctx context.Context, before []byte) error {
	if len(m.setup.Machines) == 0 {
		return nil
	}
	after, err := m.session.ReadableState(ctx)
	if err != nil || after == nil {
		return err
	}
	gone := machines.Destroyed(m.setup.Machines, before, after)
	left := maps.Clone(m.setup.Machines)
	if len(gone) == 0 {
		return nil
	}
	for _, name := range gone {
		delete(left, name)
		delete(m.notes.New, name)
	}
	return errors.Join(m.forgetWork(ctx, gone, gone), m.dropUnfinished(), m.write(left))
}

// AfterDeploys drops the notes of the machines that now run NixOS.
func (m *File) AfterDeploys(verdicts map[string]tfhosts.Verdict) error {
	if len(m.notes.New) == 0 || m.cfg.Verb.Name != "apply" {
		return nil
	}
	maps.DeleteFunc(m.notes.New, func(name string, _ workdir.NewMachine) bool { return verdicts[name].NewPath != "" })
	return m.writeNotes()
}

func (m *File) write(file map[string]tfhosts.Machine) error {
	if err := setup.WriteMachines(m.setup.MachinesFile, file, m.cfg.Fault); err != nil {
		return err
	}
	m.setup.Machines = file
	if !m.hasSaid {
		m.cfg.Events.Notice("updated " + m.setup.MachinesFile + "; commit it like a lock file")
	}
	m.hasSaid = true
	return nil
}

// WhyDeferred returns the verdict of a node that cannot be deployed before its machine or another one exists. unevaluated is the error
// of its system, or nil.
func (m *File) WhyDeferred(name string, unevaluated error) (v tfhosts.Verdict, isDeferred bool) {
	if v, isDeferred = m.Deferred[name]; isDeferred {
		return v, true
	}
	node := m.setup.Nodes[name]
	if node.AwaitsMachine && node.Deferred == nil {
		return NotReady(name, "it has no machine", `to create it, apply without --on and -target; the output "machines" must have an entry for it`), true
	}
	err := cmp.Or(node.Deferred, unevaluated)
	if err == nil {
		return v, false
	}
	v = NotReady(name, "its system does not evaluate while a machine is missing: "+err.Error(), "run the same command again when all machines exist")
	v.Status = tfhosts.BuildFailed
	v.Code = tfhosts.BuildFailed.ExitCode()
	return v, true
}

// NotReady returns the verdict of a host whose machine does not exist or has failed.
func NotReady(host, sentence, hint string) tfhosts.Verdict {
	return tfhosts.Untouched(host, tfhosts.Unreachable, sentence, tfhosts.Say(hint))
}

// InstallConsent returns why the disks of a node may be erased.
func (m *File) InstallConsent(name string) tfhosts.InstallConsent {
	m.mu.Lock()
	defer m.mu.Unlock()
	return tfhosts.InstallConsent{Requested: slices.Contains(m.cfg.Install, name), OwnMachine: m.notes.New[name].OwnMachine}
}

// AddConsent lets a request use and update the note about its machine.
func (m *File) AddConsent(req *runner.Request) {
	req.Install = m.InstallConsent(req.Name)
	req.Remember = func(own tfhosts.OwnMachine) error { return m.remember(req.Name, own) }
}

// remember stores what an installation has found on a new machine, in case the run is killed. The machine stays new, so the next run waits for it, in case it is rebooting.
func (m *File) remember(name string, own tfhosts.OwnMachine) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	note := m.notes.New[name]
	if note.Created.IsZero() || !m.cfg.Verb.Writes {
		return nil
	}
	note.OwnMachine = own
	note.Met = false
	m.notes.New[name] = note
	return m.writeNotes()
}

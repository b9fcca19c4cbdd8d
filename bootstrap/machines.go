package bootstrap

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
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
)

// machineFile keeps the file of the machines and the notes about new ones. Package machines decides what they get.
type machineFile struct {
	*graph
	// deferred has the verdicts of the hosts whose machines have failed or do not answer, and failure is the error of OpenTofu for them.
	deferred map[string]tfhosts.Verdict
	failure  error
	// isDone is set after the stage of machines, and hasSaid once the user was told to commit the file.
	isDone, hasSaid bool
	stateAtStart    []byte

	mu    sync.Mutex // several hosts are met and installed at once
	notes *workdir.Machines
}

func newMachineFile(g *graph) *machineFile {
	return &machineFile{graph: g, notes: &workdir.Machines{}, deferred: map[string]tfhosts.Verdict{}}
}

// open reads the notes about new machines, and drops those that no longer hold.
func (m *machineFile) open(ctx context.Context) (err error) {
	if m.notes, err = workdir.ReadMachines(m.dir.Path); err != nil || m.Setup.MachinesFile == "" {
		return err
	}
	if m.stateAtStart, err = m.state.Known(); err != nil {
		return err
	}
	if slices.Contains([]string{"import", "state-mv", "state-push"}, m.Verb.Name) { // they put existing machines at these addresses
		return m.dropUnfinished()
	}
	if len(m.notes.New) == 0 || !m.Verb.NeedsNodes {
		return nil
	}
	stored, err := m.storedNodes(ctx)
	if err != nil {
		return err
	}
	noted := len(m.notes.New)
	maps.DeleteFunc(m.notes.New, func(name string, note workdir.NewMachine) bool {
		n, isStored := stored[name]
		isDeployed := isStored && !n.Tainted && n.Triggers.SSHOpts == m.Setup.Nodes[name].SSHOpts // by a colleague, or by a run that was killed
		return note.ID != m.Setup.Machines[name].ID || isDeployed
	})
	if len(m.notes.New) < noted && m.Verb.Writes { // otherwise, a note would hold again after a failed deploy
		return m.writeNotes()
	}
	return nil
}

func (m *machineFile) writeNotes() error { return m.notes.Write(m.dir.Path, m.Fault) }

// dropUnfinished drops the notes of an unfinished stage, so that its consent cannot cover a later change.
func (m *machineFile) dropUnfinished() error {
	m.notes.Approved, m.notes.Destroys, m.notes.Creates = nil, nil, map[string]workdir.Creation{}
	return m.writeNotes()
}

func (m *machineFile) known() machines.Known {
	return machines.Known{Setup: m.Setup, Awaiting: m.awaiting(), Notes: m.notes}
}

// awaiting returns the nodes that have neither an address of their own nor a machine.
func (m *machineFile) awaiting() []string {
	return slices.DeleteFunc(tfhosts.SortedNames(m.nodes), func(name string) bool { return !m.Setup.Nodes[name].AwaitsMachine })
}

// newOnes returns the hosts whose machines this working directory has created and not deployed yet.
func (m *machineFile) newOnes() []string { return tfhosts.SortedNames(m.notes.New) }

// isUpdated reports whether the run is a plan or an apply that brings a setup with machines up to date.
func (m *machineFile) isUpdated(scope fleet.Scope) bool {
	return m.Setup.MachinesFile != "" && (m.Verb.Name == "apply" || m.Verb.Name == "plan") && scope.Updates()
}

// mayChange reports whether a proposal for a scope can have changes of machines.
func (m *machineFile) mayChange(scope fleet.Scope) bool {
	return m.isUpdated(scope) && scope.HasResources() && !m.isDone
}

// mayDiffer reports whether a plan without changes must be read to compare the machines with their file.
func (m *machineFile) mayDiffer(ctx context.Context, scope fleet.Scope) bool {
	if !m.mayChange(scope) {
		return false
	}
	body, err := m.readableState(ctx)
	return err != nil || !m.known().MatchesState(body)
}

// gone returns the machines of the file that an earlier run has replaced. That run was killed before it wrote the file, or its file was
// not committed.
func (m *machineFile) gone(planned *tofu.Planned) []string {
	changes, _ := m.known().Compare(planned) // addTo reports the error
	return changes.Gone()
}

// addTo adds the changes of machines to a proposal, and what needs consent in its graph.
func (m *machineFile) addTo(ctx context.Context, p *proposal.Proposal, s *systems) error {
	changes, err := m.compare(ctx, p)
	if err != nil {
		return err
	}
	awaited := tfhosts.SortedNames(changes)
	if m.Verb.Name == "plan" && m.buildsSystems() { // it checks the systems, perhaps against an empty state that replaces every machine
		awaited = changes.WithNewValues()
	}
	awaited = append(awaited, m.awaiting()...)
	if m.Verb.Name == "plan" && m.buildsSystems() && lacksOtherAttribute(s.unevaluated, p, awaited) {
		awaited = nil
	}
	if err := s.evaluationFailure(awaited); err != nil && m.mayChange(p.Scope) {
		return err
	}
	if m.mayChange(p.Scope) && len(changes) == 0 {
		if m.Verb.Name == "apply" && m.args.savedPlan == "" && len(m.notes.Approved)+len(m.notes.Creates) > 0 {
			if err := m.dropUnfinished(); err != nil {
				return err
			}
		}
	}
	var unmet []string
	if m.isUpdated(p.Scope) && !p.Scope.HasUserLimits() && !m.isDone {
		unmet = slices.DeleteFunc(m.unmet(p.Scope, p.Hosts), func(name string) bool { return changes[name].Action != "" })
	}
	p.AddMachines(m.Setup, changes, unmet)
	p.Plan.Nodes = asAfterMachines(p, m.nodes, s.unevaluated)
	p.Needs = p.NeedsOfGraph(m.known())
	p.Sources = s.sources
	return nil
}

// compare returns how a proposal changes the machines. Only a plan of all the user's resources may replace or remove one.
func (m *machineFile) compare(ctx context.Context, p *proposal.Proposal) (machines.Changes, error) {
	if !m.isUpdated(p.Scope) || !p.Plan.IsComplete {
		return nil, nil
	}
	if !m.mayChange(p.Scope) {
		lost := strings.Join(tfhosts.SortedNames(machines.Lost(m.Setup, p.Plan)), ", ")
		switch {
		case lost == "":
			return nil, nil
		case m.isDone:
			return nil, tfhosts.WithExit(tfhosts.ExitFailed, "run the same command again; if an attribute differs in every plan, add it to ignore_changes",
				fmt.Errorf("the plan of the hosts would replace or remove the machine of %s", lost))
		}
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "run it without --on, -target and -exclude; to replace one machine, use -replace",
			fmt.Errorf("a plan of only some resources cannot replace or remove the machine of %s", lost))
	}
	if p.Scope.Only != nil && !p.Plan.Machines.Planned && !m.nodesInPlan { // a plan with targets may lack the output
		whole := p.Scope
		whole.Only = nil
		listed, err := m.list(ctx, whole)
		if err != nil {
			return nil, err
		}
		p.Plan.Machines = listed.Plan.Machines
	}
	changes, err := m.known().Compare(p.Plan)
	if err != nil {
		return nil, err
	}
	ending := slices.DeleteFunc(tfhosts.SortedNames(changes), func(name string) bool { return !changes[name].EndsOld() })
	return changes, checkServerMachine(m.graph, ending)
}

// noteTargets notes the resources that a plan with -target creates, so that the next apply can add its machines to the file.
func (m *machineFile) noteTargets(p *proposal.Proposal) error {
	if !m.isUpdated(p.Scope) || !p.Scope.HasUserLimits() || p.Scope.Only != nil {
		return nil
	}
	m.known().Begin(p.Plan, nil)
	return m.writeNotes()
}

// unmet returns the hosts of a scope whose machines are new or have no host key.
func (m *machineFile) unmet(scope fleet.Scope, hosts fleet.Hosts) []string {
	covered, _ := scope.Nodes(tfhosts.SortedNames(m.nodes))
	return slices.DeleteFunc(tfhosts.SortedNames(m.Setup.Machines), func(name string) bool {
		_, isDeferred := m.deferred[name]
		note, isNew := m.notes.New[name]
		isSilent := isNew && !note.Met
		if _, isNode := m.Setup.Nodes[name]; isNode {
			hasNoKey := m.Setup.Nodes[name].HostKey == ""
			return isDeferred || !slices.Contains(covered, name) || !m.nodes[name].Known() || !hasNoKey && !isSilent
		}
		h := hostOn(m.Setup.Machines[name], hosts)
		if h == nil || isDeferred {
			return true
		}
		_, target := m.Steps.Conns.Reach(h.Logins())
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
func (m *machineFile) request(name string, hosts fleet.Hosts) (runner.Request, error) {
	if node, isNode := m.nodes[name]; isNode {
		return node.Request()
	}
	pool, target := m.Steps.Conns.Reach(hostOn(m.Setup.Machines[name], hosts).Logins())
	return runner.Request{Name: name, Dial: pool.Dial, Settings: tfhosts.NodeSettings{Limits: m.Setup.Runner.Limits}, Node: tfhosts.Node{
		Host: target.Host, Username: target.User, KeyFile: target.KeyFile, HostKey: target.HostKey, SSHOpts: tfhosts.EncodeOptions(target.Options),
	}}, nil
}

// meet waits for the machines of a scope that are new, and pins the host keys that the file lacks. It reports whether the file has changed.
func (m *machineFile) meet(ctx context.Context, scope fleet.Scope, hosts fleet.Hosts) (hasPinned bool, err error) {
	names, file := m.unmet(scope, hosts), maps.Clone(m.Setup.Machines)
	if len(names) == 0 {
		return false, nil
	}
	tfhosts.Each(len(names), connectsAtOnce, func(i int) {
		name := names[i]
		req, _ := m.request(name, hosts) // its address is known
		m.addConsent(&req)
		key, failed := m.Hosts.Meet(ctx, req)
		m.mu.Lock()
		defer m.mu.Unlock()
		if failed != nil {
			m.deferred[name] = *failed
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
			entry.HostKey, hasPinned = key, true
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

// awaitUpdated waits until the hosts of proposal.Proposal.Updates answer again. It defers those that do not, and those whose update was not applied.
func (m *machineFile) awaitUpdated(ctx context.Context, updates map[string][]string, applied map[string]bool, hosts fleet.Hosts) {
	var requests []runner.Request
	for name, addresses := range updates {
		if slices.ContainsFunc(addresses, func(address string) bool { return !applied[address] }) && m.failure != nil {
			m.deferred[name] = noMachine(name, "its machine could not be changed", "fix the error above, then run the same command again")
			continue
		}
		if _, isNode := m.nodes[name]; !isNode && hostOn(m.Setup.Machines[name], hosts) == nil {
			continue
		}
		req, err := m.request(name, hosts)
		if err != nil { // it has no address, which its deploy reports
			continue
		}
		if _, isNew := m.notes.New[name]; !isNew && !slices.Contains(m.Install, name) {
			req.Settings.Install = nil // the user of the installer can no longer log in
		}
		requests = append(requests, req)
	}
	tfhosts.Each(len(requests), connectsAtOnce, func(i int) {
		if _, failed := m.Hosts.Meet(ctx, requests[i]); failed != nil {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.deferred[requests[i].Name] = *failed
		}
	})
}

// follow copies the approved entries of the output to the file, given a plan that was made after the machines have changed.
func (m *machineFile) follow(ctx context.Context, changes machines.Changes, after *proposal.Proposal) error {
	known := m.known()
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
		v := noMachine(name, "its machine could not be created or changed", "fix the error above, then run the same command again")
		if m.failure == nil {
			v = noMachine(name, "its entry in the output is still unknown", "a machine must not depend on a node, on a step, or on a value that changes in every plan")
		}
		m.deferred[name] = v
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
func (m *machineFile) forgetWork(ctx context.Context, nodes, gone []string) error {
	if len(nodes)+len(gone) == 0 {
		return nil
	}
	body, err := m.readableState(ctx)
	if err != nil {
		return err
	}
	instances, err := provider.StoredInstances(body)
	if err != nil {
		return err
	}
	stored, err := m.storedNodes(ctx)
	if err != nil {
		return err
	}
	for _, name := range nodes {
		if n, ok := stored[name]; ok && !n.Tainted {
			err = errors.Join(err, m.explain(ctx, m.tofu.Taint(ctx, tfhosts.NodeAddress(name))))
		}
	}
	if steps := machines.StoredOn(m.Setup, gone, instances); len(steps) > 0 && err == nil {
		if err = m.Fault.At("machines.forget"); err == nil {
			err = m.explain(ctx, m.tofu.Forget(ctx, steps))
		}
	}
	return errors.Join(err, m.state.SaveRejected())
}

// afterDestroy removes the machines from the file that a destroy has removed from the state, also after a failure.
func (m *machineFile) afterDestroy(ctx context.Context) error {
	if len(m.Setup.Machines) == 0 {
		return nil
	}
	before, err := m.tofu.Readable(ctx, m.stateAtStart)
	if err != nil {
		return err
	}
	after, err := m.readableState(ctx)
	if err != nil || after == nil {
		return err
	}
	gone, left := machines.Destroyed(m.Setup.Machines, before, after), maps.Clone(m.Setup.Machines)
	if len(gone) == 0 {
		return nil
	}
	for _, name := range gone {
		delete(left, name)
		delete(m.notes.New, name)
	}
	return errors.Join(m.forgetWork(ctx, gone, gone), m.dropUnfinished(), m.write(left))
}

// afterDeploys drops the notes of the machines that now run NixOS.
func (m *machineFile) afterDeploys(verdicts map[string]tfhosts.Verdict) error {
	if len(m.notes.New) == 0 || m.Verb.Name != "apply" {
		return nil
	}
	maps.DeleteFunc(m.notes.New, func(name string, _ workdir.NewMachine) bool { return verdicts[name].NewPath != "" })
	return m.writeNotes()
}

func (m *machineFile) write(file map[string]tfhosts.Machine) error {
	if err := setup.WriteMachines(m.Setup.MachinesFile, file, m.Fault); err != nil {
		return err
	}
	m.Setup.Machines = file
	if !m.hasSaid {
		m.Events.Notice("updated " + m.Setup.MachinesFile + "; commit it like a lock file")
	}
	m.hasSaid = true
	return nil
}

// whyDeferred returns the verdict of a node that cannot be deployed before its machine or another one exists. unevaluated is the error
// of its system, or nil.
func (m *machineFile) whyDeferred(name string, unevaluated error) (v tfhosts.Verdict, isDeferred bool) {
	if v, isDeferred = m.deferred[name]; isDeferred {
		return v, true
	}
	node := m.Setup.Nodes[name]
	if node.AwaitsMachine && node.Deferred == nil {
		return noMachine(name, "it has no machine", `to create it, apply without --on and -target; the output "machines" must have an entry for it`), true
	}
	err := cmp.Or(node.Deferred, unevaluated)
	if err == nil {
		return v, false
	}
	v = noMachine(name, "its system does not evaluate while a machine is missing: "+err.Error(), "run the same command again when all machines exist")
	v.Status, v.Code = tfhosts.BuildFailed, tfhosts.BuildFailed.ExitCode()
	return v, true
}

func noMachine(host, sentence, hint string) tfhosts.Verdict {
	return verdictNow(host, tfhosts.Unreachable, sentence, hint)
}

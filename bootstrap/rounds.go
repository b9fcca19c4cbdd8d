package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/bootstrap/workspace"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
	"fediversity.eu/tf-hosts/tfgen"
)

// An apply that changes machines has two rounds. The first applies the user's resources, and copies the output "machines" to the
// file of the setup. The second is an ordinary apply with the new file. The resource of the nodes never refers to a machine:
// OpenTofu would then deploy no node if one machine fails, and replace all machines for a plan of one node.

// NextRound is the error of a Run that has changed the file of the machines. Load the setup again, and call Run with it as
// Config.Earlier. Nothing is lost if that does not happen, because the next apply continues.
type NextRound struct {
	// reviewed is the plan that was approved, and applied its part that the first round has applied. Both may be nil.
	reviewed, applied *tofu.Planned
	// failure is that of OpenTofu in the first round.
	failure error
	// deferred has the verdicts of the nodes whose machines have failed or do not answer.
	deferred map[string]tfhosts.Verdict
	// readOnce is workspace.Config.ReadOnce.
	readOnce map[string][]byte
}

func (*NextRound) Error() string { return "the machines have changed, and the nodes were not deployed" }

// hasApplied reports whether a resource was a part of the first round.
func (n *NextRound) hasApplied(address string) bool {
	return slices.ContainsFunc(n.applied.Others, func(c tofu.Change) bool { return c.Address == address && c.Action != "" })
}

// openMachines reads the notes about new machines, and drops those that no longer hold.
func (s *session) openMachines(ctx context.Context) (err error) {
	if s.notes, err = workdir.ReadMachines(s.dir.Path); err != nil || s.Setup.MachinesFile == "" {
		return err
	}
	if s.stateAtStart, err = s.state.Known(); err != nil {
		return err
	}
	if slices.Contains([]string{"import", "state-mv", "state-push"}, s.Verb.Name) { // they put existing machines at these addresses
		s.notes.Approved, s.notes.Creates = nil, nil
		return s.notes.Write(s.dir.Path, s.Fault)
	}
	if len(s.notes.New) == 0 || !s.Verb.NeedsNodes {
		return nil
	}
	body, err := s.readableState(ctx)
	if err != nil {
		return err
	}
	stored, err := state.Nodes(body)
	noted := len(s.notes.New)
	maps.DeleteFunc(s.notes.New, func(name string, m workdir.NewMachine) bool {
		n, deployed := stored[name] // by a colleague, or by a run that was killed
		return m.ID != s.Setup.Machines[name].ID || deployed && !n.Tainted && n.Triggers.SSHOpts == s.Setup.Nodes[name].SSHOpts
	})
	s.fleet.newMachines = s.notes.New
	if err == nil && len(s.notes.New) < noted && s.Verb.Writes { // otherwise, a note would hold again after a failed deploy
		return s.notes.Write(s.dir.Path, s.Fault)
	}
	return err
}

// changesMachines reports whether the verb plans the whole configuration in order to apply it.
func (s *session) changesMachines() bool {
	return s.Setup.MachinesFile != "" && (s.Verb.Name == "apply" || s.Verb.Name == "plan") &&
		!IsFlagOn(s.args.flags, "destroy", false) && !IsFlagOn(s.args.flags, "refresh-only", false)
}

// firstRound returns a *NextRound after it has changed the machines. It returns nil if the apply can deploy the nodes now.
func (s *session) firstRound(ctx context.Context) error {
	if s.Earlier != nil || s.selected != nil {
		return s.deferNodes()
	}
	if err := s.connectForMachines(ctx); err != nil {
		return err
	}
	flags := s.args.flags
	plan, changed, err := s.wholePlan(ctx)
	if err != nil {
		return err
	}
	made := &madePlan{file: plan, changed: changed, flags: s.args.flags}
	planned, changes, err := s.plannedMachines(ctx, plan, changed)
	switch {
	case err != nil:
		return err
	case len(changes) > 0:
		return s.applyMachines(ctx, plan, planned)
	case planned != nil && s.isNarrowed():
		if err := s.noteRound(planned, nil); err != nil { // the next apply adds the machines that it creates to the file
			return err
		}
	case len(s.notes.Approved)+len(s.notes.Creates) > 0 && s.args.savedPlan == "" && !s.isNarrowed():
		s.notes.Approved, s.notes.Creates = nil, nil // nothing is left of that round, so its consent must not cover a later change
		if err := s.notes.Write(s.dir.Path, s.Fault); err != nil {
			return err
		}
	}
	if len(s.unmet()) > 0 && s.args.savedPlan == "" && (planned == nil || !s.isNarrowed()) {
		return &NextRound{readOnce: s.readOnce}
	}
	if s.args.flags, made.planned = flags, planned; s.state.Place == state.OnBackend {
		s.made = made
	}
	return s.deferNodes()
}

// madePlan is a plan of the first round that changes no machine. The apply uses it, so that OpenTofu does not start more often.
type madePlan struct {
	file    string
	changed bool
	flags   []string
	planned *tofu.Planned // nil if it was not read
}

// firstRoundNote is the note of a saved first round, with the changes of machines that it has shown.
const firstRoundNote = "tf-hosts-machines"

func describeMachines(changes map[string]machineChange) map[string]string {
	all := map[string]string{}
	for name, c := range changes {
		all[name] = c.String()
	}
	return all
}

// isNarrowed reports whether the user's flags limit the plan. Such a plan may lack the output.
func (s *session) isNarrowed() bool {
	return s.selected != nil || len(s.skipped) > 0 || slices.ContainsFunc(SplitArguments(s.Args), func(a Argument) bool { return tofuFlags[a.Flag].limits })
}

// plannedMachines returns how a plan changes the machines, and sets fleet.machines. It returns no plan if it did not have to read it.
func (s *session) plannedMachines(ctx context.Context, plan string, changed bool) (*tofu.Planned, map[string]machineChange, error) {
	if !changed {
		if same, err := s.stateMatchesFile(ctx); same || err != nil {
			return nil, nil, err
		}
	}
	planned, err := s.readPlan(ctx, plan)
	if err != nil {
		return nil, nil, err
	}
	var shown map[string]string
	if s.args.savedPlan != "" {
		if err := workspace.ReadNote(plan, firstRoundNote, &shown); shown == nil || err != nil {
			return planned, nil, errors.Join(err, s.checkServerMachine(tfhosts.SortedNames(s.lostMachines(planned))))
		}
	}
	if lost := tfhosts.SortedNames(s.lostMachines(planned)); s.isNarrowed() && len(lost) > 0 {
		return nil, nil, tfhosts.WithExit(tfhosts.ExitUsage, "run it without -target and -exclude; to replace one machine, use -replace",
			fmt.Errorf("a plan of only some resources cannot replace or remove the machine of %s", strings.Join(lost, ", ")))
	} else if s.isNarrowed() {
		return planned, nil, nil
	}
	if s.fleet.machines, err = s.compareMachines(planned); err != nil {
		return nil, nil, err
	}
	if shown != nil && !maps.Equal(shown, describeMachines(s.fleet.machines)) {
		return nil, nil, s.outOfDate([]string{s.Setup.MachinesFile})
	}
	var lost []string
	for _, name := range tfhosts.SortedNames(s.fleet.machines) {
		if c := s.fleet.machines[name]; c.action == machineReplaced || c.action == machineRemoved || c.detail == leavesFile {
			lost = append(lost, name)
		}
	}
	return planned, s.fleet.machines, s.checkServerMachine(lost)
}

// forDisplay changes the nodes of a plan with placeholders to what the second round is going to do.
func (f *fleet) forDisplay(changes []tofu.NodeChange) []tofu.NodeChange {
	changes = slices.Clone(changes)
	for name, m := range f.machines {
		entry, err := f.nodes[name].Entry()
		if m.action == machineReplaced && err == nil && entry.ConfigIdentity != "" && !slices.Contains(namesOf(changes), name) {
			changes = append(changes, tofu.NodeChange{Name: name, Deploys: true, Before: entry, After: entry})
		}
	}
	for i, c := range changes {
		if _, changing := f.machines[c.Name]; c.Deploys && (changing || f.nodes[c.Name].AwaitsMachine()) {
			changes[i].Unknown, changes[i].After.ConfigIdentity = true, f.nodes[c.Name].ConfigIdentity
		}
	}
	slices.SortFunc(changes, func(a, b tofu.NodeChange) int { return strings.Compare(a.Name, b.Name) })
	return slices.DeleteFunc(changes, func(c tofu.NodeChange) bool { return c.Deploys && f.unevaluated[c.Name] != nil })
}

// showMachines adds the machines to the table of a plan.
func (f *fleet) showMachines(plan *tfhosts.Plan) {
	waiting := tfhosts.SortedNames(f.machines)
	if f.verb.Name == "plan" || len(waiting) > 0 {
		waiting = append(waiting, tfhosts.SortedNames(f.unevaluated)...)
	}
	for _, name := range waiting {
		i := slices.IndexFunc(plan.Nodes, func(n tfhosts.PlannedNode) bool { return n.Name == name })
		if i < 0 {
			i, plan.Nodes = len(plan.Nodes), append(plan.Nodes, tfhosts.PlannedNode{Name: name})
			plan.Nodes[i].AfterMachines = true
		} else if plan.Nodes[i].OnlyKeys && (f.unevaluated[name] != nil || f.machines[name].action == machineCreated) {
			plan.Nodes[i].AfterMachines, plan.Nodes[i].OnlyKeys = true, false
		}
		if m, ok := f.machines[name]; ok {
			plan.Nodes[i].Machine = m.String()
			isNew := m.action == machineCreated || m.action == machineReplaced || m.isOurs
			plan.Nodes[i].Installs = plan.Nodes[i].Installs || isNew && f.nodes[name].Settings.Install != nil
		}
	}
	plan.Unchanged = slices.DeleteFunc(plan.Unchanged, func(name string) bool { return slices.Contains(waiting, name) })
}

// applyMachines is the first round, for a plan of the whole configuration or a saved first round.
func (s *session) applyMachines(ctx context.Context, plan string, planned *tofu.Planned) error {
	f, flags := s.fleet, s.args.flags
	for name, c := range f.machines { // if the file has all entries, the round is not going to repair the system
		if c.loses != nil && f.unevaluated[name] != nil && len(s.awaiting()) == 0 {
			return f.evaluationFailure(f.unevaluated)
		}
		if install := f.nodes[name].Settings.Install; install != nil && (c.action == machineCreated || c.action == machineReplaced) {
			if err := runner.FindInstaller(s.Setup.Dir, install); err != nil {
				return tfhosts.WithExit(tfhosts.ExitFailed, "nothing was changed; install it, then run the same command again", fmt.Errorf("node %q: %w", name, err))
			}
		}
	}
	planned.Nodes = f.forDisplay(planned.Nodes)
	reviewed, err := s.reviewPlanned(ctx, planned, flags)
	if err != nil {
		return err
	}
	for _, c := range reviewed.Nodes {
		if err := f.built[c.After.ConfigIdentity].Err; err != nil && f.machines[c.Name].loses != nil {
			return tfhosts.WithExit(tfhosts.ExitFailed, "fix the build, then run the same command again",
				fmt.Errorf("not replacing the machine of %q, because its system does not build; nothing was changed", c.Name))
		}
	}
	if err := s.confirm("apply as planned above?", reviewed); err != nil {
		return err
	}
	round := reviewed
	if s.args.savedPlan == "" {
		if plan, round, err = s.planMachines(ctx, reviewed); err != nil {
			return err
		}
	}
	earlier := *s.notes
	earlier.Creates = maps.Clone(earlier.Creates)
	if err := errors.Join(s.state.RecordPlan(round, s.tofu.MayEncrypt(), false), s.noteRound(round, tfhosts.SortedNames(f.machines))); err != nil {
		return err
	}
	s.Events.Phase("machines", strings.Join(tfhosts.SortedNames(f.machines), ", "))
	next := &NextRound{reviewed: reviewed, applied: round, readOnce: s.readOnce, failure: s.runApply(ctx, plan)}
	if _, ofTofu := errors.AsType[*tofu.ExitError](next.failure); next.failure != nil && (!ofTofu || tfhosts.ExitCodeOf(next.failure) != tfhosts.ExitFailed) {
		if errors.Is(next.failure, errStale) { // somebody else may have created these machines
			return errors.Join(next.failure, earlier.Write(s.dir.Path, s.Fault))
		}
		return next.failure
	}
	if next.failure == nil {
		for _, c := range round.Others {
			if creates(c) {
				s.notes.Creates[c.Address] = workdir.Creation{Begun: s.notes.Creates[c.Address].Begun}
			}
		}
		err = s.state.RecordPlan(round, s.tofu.MayEncrypt(), true)
	}
	if err == nil {
		next.deferred, err = s.copyOutput(ctx, reviewed, next.failure != nil)
	}
	if err != nil {
		return errors.Join(next.failure, err)
	}
	return next
}

// withoutNodes returns the flags for a plan without the nodes, the steps that run on them, and whatever has a placeholder.
func (s *session) withoutNodes(whole *tofu.Planned) ([]string, error) {
	excluded := []string{"terraform_data.nixos"}
	hosts, err := s.graphNodes().ForCircuits()
	if err != nil {
		return nil, err
	}
	for _, c := range whole.Others {
		ssh, _ := c.After["ssh"].(map[string]any)
		isOnNode := isStep(c) && slices.ContainsFunc(slices.Collect(maps.Values(hosts)), func(n tfgen.CircuitNode) bool { return ssh["host"] == n.Address })
		if isOnNode || s.checkPlaceholders(c) != nil {
			excluded = append(excluded, c.Address)
		}
	}
	list := s.tofu.File("excluded")
	if err := os.WriteFile(list, []byte(strings.Join(excluded, "\n")+"\n"), 0o600); err != nil {
		return nil, fmt.Errorf("writing the list of excluded resources: %w", err)
	}
	return append(slices.DeleteFunc(slices.Clone(s.args.flags), func(flag string) bool {
		node, replaces := replacedBy(flag)
		return narrows(flag) || replaces && "-replace="+node != flag
	}), "-exclude-file="+list), nil
}

// checkPlaceholders returns an error if a resource would get the placeholder of a node that awaits its machine.
func (s *session) checkPlaceholders(c tofu.Change) error {
	for _, name := range s.awaiting() {
		if _, err := s.fleet.nodes[name].Entry(); strings.Contains(fmt.Sprint(c.After), nodes.Placeholder(name)) {
			return fmt.Errorf("%s needs an address: %w", c.Address, err)
		}
	}
	return nil
}

// planMachines makes the plan of the first round.
func (s *session) planMachines(ctx context.Context, reviewed *tofu.Planned) (string, *tofu.Planned, error) {
	flags, err := s.withoutNodes(reviewed)
	if err == nil && len(reviewed.Moved()) > 0 {
		err = s.storeRefresh(ctx)
	}
	if err != nil {
		return "", nil, err
	}
	plan, planned, err := s.planQuietly(ctx, flags)
	if err != nil {
		return "", nil, err
	}
	if more := planned.Beyond(reviewed); len(more) > 0 {
		return "", nil, tfhosts.WithExit(tfhosts.ExitFailed, "run the same command again; if a value differs in every plan, as plantimestamp() does, use ignore_changes",
			fmt.Errorf("the plan of the machines differs from the first plan in %s; nothing was changed", listResources(more)))
	}
	return plan, planned, nil
}

// saveFirstRound replaces a plan with placeholders by that of the first round.
func (s *session) saveFirstRound(ctx context.Context, o workspace.PlanOptions, whole *tofu.Planned) (err error) {
	if o.Flags, err = s.withoutNodes(whole); err != nil {
		return err
	}
	if _, err := s.tofu.Plan(ctx, o, nil); err != nil {
		return s.explain(ctx, err)
	}
	s.Events.Warn("plan", "the saved plan changes only the machines and your other resources; after you have applied it, make another plan for the nodes")
	return errors.Join(s.noteState(o.Out), s.tofu.AddNote(o.Out, firstRoundNote, describeMachines(s.fleet.machines)))
}

// noteRound records what a round may do before it begins, so that the next apply can complete it.
func (s *session) noteRound(round *tofu.Planned, approved []string) error {
	n := s.notes
	for _, c := range round.Others {
		if creates(c) {
			n.Creates[c.Address] = workdir.Creation{Begun: time.Now(), Replaces: hashBefore(c)}
		} else if c.Imported || c.Was != "" {
			delete(n.Creates, c.Address)
		}
	}
	n.Approved = slices.Compact(slices.Sorted(slices.Values(slices.Concat(n.Approved, approved))))
	return n.Write(s.dir.Path, s.Fault)
}

// copyOutput writes the approved entries of the output to the file. It returns verdicts for the nodes whose machines are missing.
// After a failure, the state lacks the whole output, but a new plan has the entries that are complete.
func (s *session) copyOutput(ctx context.Context, reviewed *tofu.Planned, failed bool) (map[string]tfhosts.Verdict, error) {
	if err := s.Fault.At("machines.read"); err != nil {
		return nil, err
	}
	planned, err := s.planAfterRound(ctx, reviewed)
	if err != nil {
		return nil, err
	}
	entries, err := s.readOutput(planned.Machines)
	if err != nil {
		return nil, err
	}
	machines, deferred := maps.Collect(maps.All(s.Setup.Machines)), map[string]tfhosts.Verdict{}
	var sameID []string
	for name, change := range s.fleet.machines {
		old, entry := machines[name], entries[name]
		is, exact := owners(planned, entry.ID, true)
		was, _ := owners(planned, old.ID, false)
		if entry.ID != "" && !entry.unknown && !allOf(is, creates) {
			isNew := s.createdBefore(is) || change.action == machineCreated || change.action == machineReplaced
			var created time.Time // only if one of our resources has its ID
			if exact && s.createdBefore(is) {
				created = s.notes.Creates[is[0].Address].Begun
			}
			if (isNew || s.mayBeOld(is)) && (old.ID == "" || old.ID == entry.ID) {
				sameID = append(sameID, name)
			}
			machines[name] = s.follow(name, entry.Machine, isNew && !s.mayBeOld(is), created)
			continue
		}
		// A cloud gives the address of a removed machine to somebody else.
		_, stays := entries[name]
		if change.loses != nil && !allOf(was, func(c tofu.Change) bool { return c.Reason != "tainted" }) || !stays && change.loses == nil {
			delete(machines, name)
		}
		if !stays {
			continue
		}
		v := noMachine(name, "its machine could not be created or changed", "fix the error above, then run the same command again")
		if !failed {
			v = noMachine(name, "its entry in the output is still unknown", "a machine must not depend on a node, or on a value that changes in every plan")
		}
		if _, isNode := s.fleet.nodes[name]; isNode {
			deferred[name] = v
		}
	}
	// The order matters if the run is killed: the file must not have a machine that lacks its taint or its note.
	if err := s.taintNodes(ctx, sameID); err != nil {
		return nil, err
	}
	if err := s.notes.Write(s.dir.Path, s.Fault); err != nil {
		return nil, err
	}
	if err := s.writeMachines(machines); err != nil {
		return nil, err
	}
	s.notes.Approved = nil
	maps.DeleteFunc(s.notes.Creates, func(address string, _ workdir.Creation) bool { // keep those that are half created
		return len(deferred) == 0 || !slices.ContainsFunc(planned.Others, func(c tofu.Change) bool { return c.Address == address && c.Reason == "tainted" })
	})
	return deferred, s.notes.Write(s.dir.Path, s.Fault)
}

// taintNodes makes the next apply deploy nodes, wherever it runs. A new machine may have the ID, the address and the host key of
// the last one, and then no trigger changes.
func (s *session) taintNodes(ctx context.Context, names []string) error {
	if len(names) == 0 {
		return nil
	}
	body, err := s.readableState(ctx)
	if err != nil {
		return err
	}
	stored, err := state.Nodes(body)
	for _, name := range names {
		if n, ok := stored[name]; ok && !n.Tainted {
			err = errors.Join(err, s.explain(ctx, s.tofu.Taint(ctx, tfhosts.NodeAddress(name))))
		}
	}
	return err
}

// planAfterRound makes a plan that is only read. After a saved plan, it has the variables of that plan.
func (s *session) planAfterRound(ctx context.Context, reviewed *tofu.Planned) (*tofu.Planned, error) {
	flags := []string{"-refresh=false"}
	if s.args.savedPlan != "" {
		entries, err := s.graphNodes().Entries()
		if err != nil {
			return nil, err
		}
		variables, err := s.savedVariables(reviewed, map[string]any{"nodes": entries})
		if err != nil {
			return nil, err
		}
		flags = append(flags, variables)
	}
	_, planned, err := s.planQuietly(ctx, flags)
	return planned, err
}

// follow returns the new entry of the file, and notes a machine that is new.
func (s *session) follow(name string, m tfhosts.Machine, isNew bool, created time.Time) tfhosts.Machine {
	if _, isNode := s.fleet.nodes[name]; isNew && isNode {
		s.notes.New[name] = workdir.NewMachine{ID: m.ID, OwnMachine: tfhosts.OwnMachine{Created: created}}
	} else if m.HostKey == "" && !isNew {
		for _, known := range s.Setup.Machines { // the node may have been renamed
			if known.ID == m.ID {
				m.HostKey = known.HostKey
			}
		}
	}
	return m
}

func noMachine(node, sentence, hint string) tfhosts.Verdict {
	now := time.Now()
	return tfhosts.Verdict{Node: node, Status: tfhosts.Unreachable, Code: tfhosts.Unreachable.ExitCode(), Sentence: sentence, Hint: hint, Started: now, Ended: now}
}

// unmet returns the selected nodes whose machines are new or have no host key.
func (s *session) unmet() []string {
	return slices.DeleteFunc(s.fleet.unchanged(nil, s.args.flags), func(name string) bool {
		_, hasMachine := s.Setup.Machines[name]
		_, isDeferred := s.deferred[name]
		note, isNew := s.notes.New[name]
		return !hasMachine || isDeferred || !s.fleet.nodes[name].Known() || s.Setup.Nodes[name].HostKey != "" && (!isNew || note.Met)
	})
}

// meetMachines waits for the new machines of a second round or of --on. It returns a *NextRound if it has pinned a host key.
func (s *session) meetMachines(ctx context.Context) error {
	next := &NextRound{readOnce: s.readOnce}
	if s.Earlier != nil {
		*next = *s.Earlier
		maps.Copy(s.deferred, next.deferred)
	} else if s.selected == nil {
		return nil
	}
	names, machines, pinned := s.unmet(), maps.Clone(s.Setup.Machines), false
	if len(names) == 0 {
		return nil
	}
	tfhosts.Each(len(names), connectsAtOnce, func(i int) {
		name := names[i]
		req, _ := s.fleet.nodes[name].Request() // its address is known
		s.fleet.addConsent(&req)
		key, failed := s.Hosts.Meet(ctx, req)
		s.fleet.mu.Lock() // fleet.remember changes the notes too
		defer s.fleet.mu.Unlock()
		if failed != nil {
			s.deferred[name] = *failed
			return
		}
		if note, isNew := s.notes.New[name]; isNew {
			note.Met = true
			s.notes.New[name] = note
		}
		if m := machines[name]; req.Node.HostKey == "" {
			m.HostKey, pinned = key, true
			machines[name] = m
		}
	})
	if pinned {
		if err := s.writeMachines(machines); err != nil {
			return err
		}
	}
	err := errors.Join(s.notes.Write(s.dir.Path, s.Fault), tfhosts.Interrupted(ctx, "while waiting for the machines"))
	if next.deferred = s.deferred; err == nil && pinned {
		return next
	}
	return err
}

// deferNodes gives a verdict to the nodes that cannot be deployed before their machines, and limits the plans to the others.
func (s *session) deferNodes() error {
	f := s.fleet
	if len(s.awaiting())+len(s.deferred) == 0 && len(f.unevaluated) > 0 {
		if s.Earlier != nil && s.Earlier.applied != nil {
			return errors.Join(s.Earlier.failure, tfhosts.WithExit(tfhosts.ExitFailed,
				"the machines have changed, but no node was deployed; fix the configuration, then apply again", evaluationError(f.nodes, f.unevaluated)))
		}
		return f.evaluationFailure(f.unevaluated)
	}
	names := f.unchanged(nil, s.args.flags)
	for _, name := range names {
		_, isDeferred := s.deferred[name]
		node := s.Setup.Nodes[name]
		switch err := cmp.Or(node.Deferred, f.unevaluated[name]); {
		case isDeferred:
		case node.AwaitsMachine && node.Deferred == nil:
			s.deferred[name] = noMachine(name, "it has no machine", `to create it, apply without --on and -target; the output "machines" must have an entry for it`)
		case err != nil:
			v := noMachine(name, "its system does not evaluate while a machine is missing: "+err.Error(), "run the same command again when all machines exist")
			v.Status, v.Code = tfhosts.BuildFailed, tfhosts.BuildFailed.ExitCode()
			s.deferred[name] = v
		}
	}
	for _, name := range tfhosts.SortedNames(s.deferred) {
		v := s.deferred[name]
		f.addVerdict(v)
		s.Events.Send(tfhosts.Event{Kind: tfhosts.EventVerdict, Node: name, Verdict: &v, Message: v.Sentence})
	}
	ready := slices.DeleteFunc(names, func(name string) bool { _, isDeferred := s.deferred[name]; return isDeferred })
	s.args.flags = s.secondRoundFlags()
	if len(s.deferred) == 0 && (s.Earlier == nil || s.Earlier.failure == nil) {
		return nil
	}
	// A plan of everything would try the failed resources again.
	s.made, s.selected, s.args.flags = nil, ready, flagsFor(ready, s.args.flags)
	if len(ready) == 0 {
		return errNoneReady
	}
	return nil
}

// errNoneReady ends an apply that has no node left to deploy.
var errNoneReady = errors.New("no node is ready")

// secondRoundFlags returns the flags without what the first round has done, and with what it has made necessary.
func (s *session) secondRoundFlags() []string {
	flags := slices.Clone(s.args.flags)
	if s.Earlier == nil || s.Earlier.applied == nil {
		return flags
	}
	for _, address := range s.Earlier.reviewed.Triggered() { // their trigger may have been a machine
		flags = append(flags, "-replace="+address)
	}
	return slices.DeleteFunc(flags, func(flag string) bool {
		address, replaces := strings.CutPrefix(flag, "-replace=")
		return replaces && s.Earlier.hasApplied(address)
	})
}

// checkSecondRound refuses changes that the approved plan did not show. The systems and addresses of nodes follow the new file,
// and so do the steps on them and the resources that had placeholders.
func (s *session) checkSecondRound(ctx context.Context, planned *tofu.Planned) error {
	more := slices.DeleteFunc(planned.Beyond(s.Earlier.reviewed), func(address string) bool {
		follows := func(c tofu.Change) bool {
			wasShown := func(shown tofu.Change) bool {
				return shown.Address == address && shown.Action == c.Action && shown.Managed() == c.Managed()
			}
			return c.Address == address && !s.Earlier.hasApplied(address) && (!destroysOwn(c) || slices.ContainsFunc(s.Earlier.reviewed.Others, wasShown))
		}
		return tfhosts.NodeOf(address) != address || slices.ContainsFunc(planned.Others, follows) &&
			slices.ContainsFunc(s.Earlier.reviewed.Others, func(c tofu.Change) bool { return c.Address == address && (isStep(c) || c.Action != "") })
	})
	if len(more) == 0 {
		return nil
	}
	return s.confirmStage(ctx, "the second round", more, "the machines have changed, but no node was deployed; to plan the rest, apply again without -replace")
}

// finishSavedRound ends the apply of a saved first round.
func (s *session) finishSavedRound(ctx context.Context) error {
	for _, v := range s.deferred {
		s.fleet.addVerdict(v)
	}
	s.Events.Send(tfhosts.Event{
		Kind: tfhosts.EventWarning, Op: "plan", Message: "the saved plan has changed only the machines; no node was deployed",
		Hint: tfhosts.Advise("to plan the nodes", tfhosts.Cmd("plan", "-out="+s.args.operands[0])),
	})
	return s.finish(ctx, applied{}, nil)
}

// finishRounds adds the first round to what an apply has done, and forgets the machines that now run NixOS.
func (s *session) finishRounds(done *applied, failure error) error {
	for _, name := range tfhosts.SortedNames(s.deferred) {
		done.Nodes = append(without(done.Nodes, []tofu.NodeChange{{Name: name}}), tofu.NodeChange{Name: name, Deploys: true})
	}
	if e := s.Earlier; e != nil && e.failure != nil {
		failure = errors.Join(e.failure, failure)
	} else if e != nil && e.applied != nil {
		done.Others = slices.Concat(e.applied.Others, done.Others)
	}
	if len(s.notes.New) == 0 || s.Verb.Name != "apply" {
		return failure
	}
	for name, v := range s.fleet.allVerdicts() {
		if v.NewPath != "" {
			delete(s.notes.New, name)
		}
	}
	return errors.Join(failure, s.notes.Write(s.dir.Path, s.Fault))
}

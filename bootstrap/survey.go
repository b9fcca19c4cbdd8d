package bootstrap

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
)

// The state has what was deployed last, but only a host knows what it runs and who changed it. An apply asks the hosts while it
// evaluates and plans. Their answers can stop the run (undo.go), leave a node alone, or change the exit code. They never add a
// deploy (spec 004, story 1).

// How many seconds a host has for the login and for its answer, unless the setup has limits.
const (
	askConnectLimit = 5
	askCommandLimit = 15
)

// survey has what the hosts have answered. keys.go compares their keys, and undo.go reads their histories.
type survey struct {
	*graph
	systems *systems
	// Wait for asking before you read answers. askedAt is the state at the time when the hosts were asked.
	answers    map[string]tfhosts.Observed
	asking     sync.WaitGroup
	stopAsking context.CancelFunc
	askedAt    []byte
	// first has the questions of begin, whose answers can be read while others are still missing.
	first map[string]*question
	keys  map[string]nodeKeys // see compareKeys
	// held are the nodes that stay as a rollback has left them. drifted are deployed again because their hosts have changed, and strayed
	// are the other unchanged nodes that run another system.
	held, drifted, strayed map[string]bool
	// cutOff has the entries that killed runs have left in the histories of steps, by address.
	cutOff map[string]tfhosts.HistoryEntry
	// leavesOwnReboot is set if the user has asked for a reboot that includes this machine.
	leavesOwnReboot bool
	// scope is that of the last proposal.
	scope fleet.Scope
}

// question has the answer of a host when done is closed.
type question struct {
	done   chan struct{}
	answer tfhosts.Observed
}

func newSurvey(g *graph, s *systems) *survey {
	return &survey{
		graph: g, systems: s, stopAsking: func() {},
		answers: map[string]tfhosts.Observed{}, keys: map[string]nodeKeys{},
		held: map[string]bool{}, drifted: map[string]bool{}, strayed: map[string]bool{},
		cutOff: map[string]tfhosts.HistoryEntry{}, first: map[string]*question{},
	}
}

// asksAll reports whether the run also asks the hosts that it does not change.
func (s *survey) asksAll() bool {
	return s.Verb.Name == "apply" && !s.args.scope.SkipRefresh && s.args.scope.Updates()
}

// begin asks the nodes of a scope in the background. addTo asks those that only the plan can name.
func (s *survey) begin(ctx context.Context, scope fleet.Scope) (err error) {
	if s.askedAt = s.state.Served(); !s.state.IsServed() {
		if s.askedAt, err = s.state.Known(); err != nil {
			return err
		}
	}
	checksAddress := s.mayBeElsewhere() && s.Verb.Name == "apply"
	if s.args.savedPlan == "" && (s.asksAll() || checksAddress) {
		ctx, s.stopAsking = context.WithCancel(ctx)
		covered, _ := scope.Nodes(tfhosts.SortedNames(s.nodes))
		maps.Copy(s.first, s.ask(ctx, covered))
	}
	return nil
}

// stop ends the questions that are still open.
func (s *survey) stop() {
	s.stopAsking()
	s.asking.Wait()
}

// forget drops all answers.
func (s *survey) forget() {
	s.stop()
	clear(s.answers)
	clear(s.keys)
	clear(s.first)
}

// ask begins to ask the hosts of these nodes, unless they were asked before.
func (s *survey) ask(ctx context.Context, names []string) map[string]*question {
	s.asking.Wait()
	var all []runner.Request
	questions := map[string]*question{}
	hosts := s.Hosts
	for _, name := range names {
		if _, asked := s.answers[name]; asked {
			continue
		}
		if req, err := s.nodes[name].Request(); err == nil { // a host without an address is checked when it is deployed
			limits := &req.Settings.Limits
			limits.Connect, limits.Command = cmp.Or(limits.Connect, askConnectLimit), cmp.Or(limits.Command, askCommandLimit)
			all, questions[name] = append(all, req), &question{done: make(chan struct{})}
		}
	}
	s.asking.Go(func() {
		tfhosts.Each(len(all), s.Setup.Runner.AtOnce(), func(i int) {
			q := questions[all[i].Name]
			q.answer = hosts.Observe(ctx, all[i])
			close(q.done)
		})
		for name, q := range questions {
			s.answers[name] = q.answer
		}
	})
	return questions
}

// askHosts waits until the hosts of these nodes have answered.
func (s *survey) askHosts(ctx context.Context, names []string) error {
	s.asking.Wait()
	if now := s.state.Served(); s.state.IsServed() && !bytes.Equal(now, s.askedAt) { // another run has ended while this one waited for the lock
		s.askedAt = now
		clear(s.answers)
	}
	s.ask(ctx, names)
	s.asking.Wait()
	return tfhosts.Interrupted(ctx, "while asking the hosts; nothing was changed")
}

// addTo adds what the hosts know to a proposal: the keys and reboots that they need, and the consent that their histories call for. It
// also finds the nodes that are held or have strayed. done has the verdicts of the run so far.
func (s *survey) addTo(ctx context.Context, p *proposal.Proposal, done map[string]tfhosts.Verdict) error {
	if s.scope = p.Scope; s.Verb.Name == "destroy" {
		return nil
	}
	covered := slices.DeleteFunc(slices.Clone(p.Plan.Covers), func(name string) bool { _, isDone := done[name]; return isDone })
	if only := p.Scope.Only; only != nil {
		covered, _ = p.Scope.Nodes(covered)
	}
	if err := s.compareKeys(ctx, covered); err != nil {
		return err
	}
	deploys := map[string]tofu.NodeChange{}
	for _, c := range p.Plan.Nodes {
		if c.Deploys {
			deploys[c.Name] = c
		}
	}
	asked := slices.DeleteFunc(slices.Clone(covered), func(name string) bool { return !s.needsAnswer(name, deploys) })
	if err := s.askHosts(ctx, asked); err != nil {
		return err
	}

	unchanged, histories := map[string]string{}, s.stepHistories(ctx, p)
	for _, name := range asked {
		c := deploys[name]
		identity := cmp.Or(c.After.ConfigIdentity, p.Plan.Systems[name], s.nodes[name].ConfigIdentity)
		found, err := s.compare(name, c, identity)
		if err != nil {
			return err
		}
		if found == asStored {
			unchanged[name] = identity
		}
		if found == toDeploy || found != unknown && s.keys[name].isPending() {
			histories = append(histories, hostHistory{host: name, entries: s.answers[name].History, isNode: true})
		}
	}
	if err := s.checkAddress(histories); err != nil {
		return err
	}
	p.Needs = append(p.Needs, s.needsOfHistories(ctx, histories)...)
	s.findStrayed(ctx, unchanged)
	s.findCutOff(p.Scope)

	for _, name := range covered {
		_, isDeployed := deploys[name]
		p.Changes = append(p.Changes, s.keys[name].asChanges(name, isDeployed)...)
	}
	for _, name := range s.Install {
		p.Changes = append(p.Changes, proposal.Outside(proposal.Install, name, "", "", ""))
	}
	for _, name := range p.Plan.Covers {
		v, isDone := done[name]
		hasOnlyKeys := v.OnlyKeys && !v.OnlyReboot || s.held[name] && !v.OnlyReboot
		if _, isDeployed := deploys[name]; slices.Contains(covered, name) || isDone && hasOnlyKeys {
			p.Changes = append(p.Changes, s.rebootOf(name, isDeployed && !s.held[name])...)
		}
	}
	return tfhosts.Interrupted(ctx, "while reading the histories; nothing was changed")
}

// needsAnswer reports whether the run has to ask a node of its plan. deploys are the nodes that it deploys.
func (s *survey) needsAnswer(name string, deploys map[string]tofu.NodeChange) bool {
	c, isDeployed := deploys[name]
	keys, hasKeys := s.keys[name]
	switch {
	case s.rebootMode(name) != "":
		return true
	case s.Verb.Name == "plan":
		mayHaveNews := func() bool { return c.Reason != "" || s.mayBeElsewhere() || !s.deployedLast(c) }
		return hasKeys || isDeployed && (s.buildsSystems() || mayHaveNews())
	}
	return isDeployed || len(keys.changes) > 0 || s.asksAll()
}

// finding is what the answer of a host means for its system.
type finding int

const (
	unknown   finding = iota // it has not answered
	leftAlone                // it is held, or in a trial boot
	asStored                 // it should run the system of the state
	toDeploy
)

// compare compares the answer of a node with its change, which is the zero value if it is not deployed. identity is that of its system.
func (s *survey) compare(name string, c tofu.NodeChange, identity string) (finding, error) {
	delete(s.held, name)
	delete(s.strayed, name)
	seen, asked := s.answers[name]
	if !asked || seen.Status != "" {
		if asked && !c.Deploys && len(s.keys[name].changes) == 0 { // otherwise, see checkLate
			warnAbout(s.Events, name, fmt.Sprintf("cannot check what it runs: %s: %s", seen.Status, seen.Error), nil)
		}
		return unknown, nil
	}
	held, isSameSystem := seen.HeldRollback(identity), c.Before.ConfigIdentity == identity
	switch {
	case held != nil && isSameSystem && s.onlyForLoader(name):
		return unknown, tfhosts.WithExit(tfhosts.ExitUsage, schedule.RedeployHint(name).Say("or leave the node out with --on"),
			fmt.Errorf("--install-bootloader would undo the rollback of %q", name))
	case seen.OnTrial && !c.Deploys:
		warnAbout(s.Events, name, "cannot check what it runs: it is in a trial boot, and may still return to its old system", nil)
		return leftAlone, nil
	case held != nil && (!c.Deploys || isSameSystem && !s.isRequested(c)):
		s.held[name] = true
		warnAbout(s.Events, name, describeHold(held), schedule.RedeployHint(name))
		return leftAlone, nil
	case !c.Deploys:
		return asStored, nil
	case isSameSystem && didNotBoot(seen.History):
		warnAbout(s.Events, name, "the last reboot into this system was rolled back; without a reboot, a deploy makes it the boot default again", nil)
	}
	return toDeploy, nil
}

// didNotBoot reports whether the last change of a system in a history is a reboot that was rolled back.
func didNotBoot(history []tfhosts.HistoryEntry) bool {
	for _, e := range slices.Backward(history) {
		if !e.OnlyKeys {
			return e.OnlyReboot && e.Verdict == tfhosts.RolledBack
		}
	}
	return false
}

// deployedLast reports whether the last deploy of a changed node came from this machine. A plan then does not ask its host.
func (s *survey) deployedLast(c tofu.NodeChange) bool {
	record, err := workdir.ReadRecord(s.dir.Path) // diffs reports the error
	return err == nil && record.Nodes[c.Name].RunningSystem() != "" && record.Nodes[c.Name].Identity == c.Before.ConfigIdentity
}

// isRequested reports whether --redeploy or -replace names a node.
func (s *survey) isRequested(c tofu.NodeChange) bool {
	if s.onlyForLoader(c.Name) {
		return false
	}
	return c.Reason == "requested" || s.scope.Replaces(c.Name)
}

// onlyForLoader reports whether --install-bootloader has put a node into the plan, and --redeploy does not name it.
func (s *survey) onlyForLoader(name string) bool {
	return s.Setup.Nodes[name].Runner.InstallBootloader && !slices.Contains(s.Redeploy, name)
}

// checkLate is for a host that answers only when it is deployed. The error refuses that deploy.
func (s *survey) checkLate(ctx context.Context, req runner.Request, seen tfhosts.Observed, agreed consent.Agreed) error {
	if held := seen.HeldRollback(req.Node.ConfigIdentity); held != nil && !req.OnlyKeys && !s.isRequested(tofu.NodeChange{Name: req.Name}) {
		return errors.New(describeHold(held))
	}
	histories := []hostHistory{{host: req.Name, entries: seen.History, isNode: true}}
	if err := s.checkAddress(histories); err != nil {
		return err
	}
	if missing := agreed.Missing(s.needsOfHistories(ctx, histories)); len(missing) > 0 {
		return tfhosts.WithExit(tfhosts.ExitFailed, allowHint(s.graph, missing), errors.New(strings.Join(reasonsOf(missing), "; ")))
	}
	return nil
}

func describeHold(e *tfhosts.HistoryEntry) string {
	return fmt.Sprintf("%s rolled it back to %s; it stays there until its system changes", describeRun(e), tfhosts.ShortPath(e.System))
}

// withoutHeld returns the changes of the nodes that no rollback holds.
func (s *survey) withoutHeld(changes []tofu.NodeChange) []tofu.NodeChange {
	return slices.DeleteFunc(slices.Clone(changes), func(c tofu.NodeChange) bool { return s.held[c.Name] })
}

// findStrayed warns about unchanged nodes that run another system than the one with their config identity.
func (s *survey) findStrayed(ctx context.Context, identities map[string]string) {
	var notDeployed []tofu.NodeChange
	for name, identity := range identities {
		if seen := s.answers[name]; seen.Running == "" {
			delete(identities, name)
		} else if seen.DeployOf(identity) == nil {
			notDeployed = append(notDeployed, tofu.NodeChange{After: tfhosts.Node{ConfigIdentity: identity}})
		}
	}
	systems := s.systems.paths(ctx, notDeployed)
	for _, name := range tfhosts.SortedNames(identities) {
		seen, want := s.answers[name], systems[identities[name]]
		deploy := seen.DeployOf(identities[name])
		if deploy != nil {
			want = deploy.System
		}
		switch {
		case seen.Running == want:
		case want == "":
			warnAbout(s.Events, name, "cannot check what it runs: this machine does not know which system was deployed", nil)
		case seen.Profile == want && (deploy == nil || deploy.Verdict == tfhosts.RebootPending && seen.Running == deploy.Before && !seen.BootedAt.After(deploy.Time)):
			// The next boot starts it.
		default:
			s.strayed[name] = true
			warnAbout(s.Events, name, fmt.Sprintf("runs %s instead of %s", tfhosts.ShortPath(seen.Running), tfhosts.ShortPath(want)), nil)
		}
	}
}

// needsOfSystems returns the needs of the systems that a proposal deploys. They must be built.
func (s *survey) needsOfSystems(p *proposal.Proposal) (needs []consent.Need) {
	for _, c := range s.withoutHeld(p.Plan.Nodes) {
		if !c.Deploys || p.Machines[c.Name].IsNew() || slices.Contains(s.Install, c.Name) {
			continue
		}
		built := s.systems.built[c.After.ConfigIdentity].Out
		needs = append(needs, needsOfSystem(c.Name, s.nodes[c.Name].Settings, s.answers[c.Name], built)...)
	}
	return needs
}

// needsOfSystem returns a need if a built system has another host name than its host, and one if it replaces an unknown system.
func needsOfSystem(node string, settings tfhosts.NodeSettings, seen tfhosts.Observed, built string) (needs []consent.Need) {
	mayRename := settings.AllowRename != nil && *settings.AllowRename
	if old, name := runner.Renames(seen, built); old != "" && !mayRename {
		why := fmt.Sprintf("the host of %s is named %q, but the system has networking.hostName = %q", node, old, name)
		needs = append(needs, consent.Need{Kind: consent.Rename, Host: node, Why: why, Alone: true})
	}
	// Without a local build, the unknown system may be the new one. The deploy then decides.
	isBuiltHere := built != "" && len(runner.NotInStore(built)) == 0
	if unknown := runner.NotInStore(seen.Foreign...); len(unknown) > 0 && isBuiltHere {
		why := fmt.Sprintf("the host of %s has %s, which tf-hosts did not deploy and this machine does not have", node, strings.Join(unknown, " and "))
		needs = append(needs, consent.Need{Kind: consent.ReplaceUnknown, Host: node, Why: why, Alone: true})
	}
	return needs
}

// warnAbout prints a warning whose text may come from a host.
func warnAbout(events tfhosts.Events, node, message string, hint tfhosts.Hint) {
	events.Send(tfhosts.Event{Kind: tfhosts.EventWarning, Node: node, Op: "ask", Message: tfhosts.Printable(message), Hint: hint})
}

package bootstrap

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/nix"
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

// asksAll reports whether the run also asks the hosts that it does not change.
func (s *session) asksAll() bool {
	return s.Verb.Name == "apply" && IsFlagOn(s.args.flags, "refresh", true) && !IsFlagOn(s.args.flags, "refresh-only", false)
}

// startAsking asks the hosts that the flags select, in the background. checkHosts asks those that only the plan can name.
func (s *session) startAsking(ctx context.Context) (err error) {
	if s.askedAt, err = s.state.Known(); err != nil {
		return err
	}
	s.isFirst = s.askedAt == nil && s.Origin.State != "" && !s.AllowLost
	if s.Verb.Name == "apply" {
		s.fleet.check = s.checkLate
	}
	if s.args.savedPlan == "" && (s.asksAll() || s.isFirst && s.Verb.Name == "apply") {
		ctx, s.fleet.stopAsking = context.WithCancel(ctx)
		s.fleet.ask(ctx, s.fleet.unchanged(nil, s.args.flags))
	}
	return nil
}

// ask begins to ask the hosts of these nodes, unless they were asked before. Wait for f.asking before you read f.answers.
func (f *fleet) ask(ctx context.Context, names []string) {
	var all []runner.Request
	for _, name := range names {
		if _, asked := f.answers[name]; asked {
			continue
		}
		if req, err := f.nodes[name].Request(); err == nil { // a host without an address is checked when it is deployed
			limits := &req.Settings.Limits
			limits.Connect, limits.Command = cmp.Or(limits.Connect, askConnectLimit), cmp.Or(limits.Command, askCommandLimit)
			all = append(all, req)
		}
	}
	f.asking.Go(func() {
		seen := make([]tfhosts.Observed, len(all))
		tfhosts.Each(len(all), f.settings.AtOnce(), func(i int) { seen[i] = f.hosts.Observe(ctx, all[i]) })
		for i, req := range all {
			f.answers[req.Name] = seen[i]
		}
	})
}

// askHosts waits until the hosts of these nodes have answered.
func (s *session) askHosts(ctx context.Context, names []string) error {
	f := s.fleet
	f.asking.Wait()
	if now := s.state.Served(); !bytes.Equal(now, s.askedAt) { // another run has ended while this one waited for the lock
		s.askedAt = now
		clear(f.answers)
	}
	f.ask(ctx, names)
	f.asking.Wait()
	return tfhosts.Interrupted(ctx, "while asking the hosts; nothing was changed")
}

// checkUnchanged is checkHosts for a plan that changes nothing, and shows that plan.
func (s *session) checkUnchanged(ctx context.Context, plan string) (err error) {
	planned := &tofu.Planned{Covers: s.fleet.unchanged(nil, s.args.flags)}
	if s.asksAll() && len(planned.Covers) == 0 && len(s.fleet.nodes) > 0 { // flags such as -exclude
		if planned, err = s.readPlan(ctx, plan); err != nil {
			return err
		}
	}
	if err := s.checkHosts(ctx, planned); err != nil {
		return err
	}
	return s.fleet.show(ctx, &tofu.Planned{}, s.args.flags)
}

// checkHosts compares a plan with the answers of its hosts. It returns an error if an apply must not continue.
func (s *session) checkHosts(ctx context.Context, planned *tofu.Planned) error {
	if s.Verb.Name == "destroy" {
		return nil
	}
	f := s.fleet
	changes, verdicts := map[string]tofu.NodeChange{}, f.allVerdicts()
	for _, c := range planned.Nodes {
		if c.Deploys {
			changes[c.Name] = c
		}
	}
	keysOnly := f.keysOnly(planned)
	names := slices.DeleteFunc(slices.Clone(planned.Covers), func(name string) bool {
		_, done := verdicts[name]
		_, hasKeys := f.keys[name]
		c, changed := changes[name]
		if s.Verb.Name == "plan" {
			return !hasKeys && f.rebootMode(name) == "" && (!changed || c.Reason != "tainted" && f.deployedLast(c))
		}
		return done || !changed && len(f.keys[name].changes) == 0 && f.rebootMode(name) == "" && !s.asksAll()
	})
	if err := s.askHosts(ctx, names); err != nil {
		return err
	}
	unchanged, histories := map[string]string{}, s.stepHistories(ctx, planned)
	for _, name := range names {
		seen, asked := f.answers[name]
		c, changed := changes[name]
		identity := cmp.Or(c.After.ConfigIdentity, planned.Systems[name], f.nodes[name].ConfigIdentity)
		delete(f.held, name)
		delete(f.strayed, name)
		delete(f.refused, name)
		switch held := seen.HeldRollback(identity); {
		case !asked, seen.Status != "" && (changed || len(f.keys[name].changes) > 0): // see checkLate
			continue
		case seen.Status != "":
			s.warnAbout(name, fmt.Sprintf("cannot check what it runs: %s: %s", seen.Status, seen.Error), nil)
		case held != nil && c.Before.ConfigIdentity == identity && s.onlyForLoader(name):
			return tfhosts.WithExit(tfhosts.ExitUsage, redeployHint(name).Say("or leave the node out with --on"),
				fmt.Errorf("--install-bootloader would undo the rollback of %q", name))
		case seen.OnTrial && !changed:
			s.warnAbout(name, "cannot check what it runs: it is in a trial boot, and may still return to its old system", nil)
		case held != nil && (!changed || c.Before.ConfigIdentity == identity && !s.isRequested(c)):
			f.held[name], changed = true, false
			s.warnAbout(name, describeHold(held), redeployHint(name))
		case !changed:
			unchanged[name] = identity
		case c.Before.ConfigIdentity == identity && didNotBoot(seen.History):
			s.warnAbout(name, "the last reboot into this system was rolled back; without a reboot, a deploy makes it the boot default again", nil)
		}
		changed = changed || slices.ContainsFunc(keysOnly, func(c tofu.NodeChange) bool { return c.Name == name })
		if changed && !s.refuseAlone(ctx, name, seen.History) {
			histories[name] = seen.History
		}
	}
	if err := s.checkHistories(ctx, histories); err != nil {
		return err
	}
	s.findStrayed(ctx, unchanged)
	return nil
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
func (f *fleet) deployedLast(c tofu.NodeChange) bool {
	record, err := workdir.ReadRecord(f.dir.Path) // diffs reports the error
	return err == nil && record.Nodes[c.Name].RunningSystem() != "" && record.Nodes[c.Name].Identity == c.Before.ConfigIdentity
}

// isRequested reports whether --redeploy or -replace names a node. For a tainted node, a saved plan does not record that.
func (s *session) isRequested(c tofu.NodeChange) bool {
	if s.onlyForLoader(c.Name) {
		return false
	}
	return c.Reason == "requested" || s.args.out == "" && slices.Contains(s.args.flags, "-replace="+tfhosts.NodeAddress(c.Name))
}

// onlyForLoader reports whether --install-bootloader has put a node into the plan, and --redeploy does not name it.
func (s *session) onlyForLoader(name string) bool {
	return s.Setup.Nodes[name].Runner.InstallBootloader && !slices.Contains(s.Redeploy, name)
}

// checkLate is for a host that answers only when it is deployed. The error refuses that deploy.
func (s *session) checkLate(ctx context.Context, req runner.Request, seen tfhosts.Observed) error {
	if held := seen.HeldRollback(req.Node.ConfigIdentity); held != nil && !req.OnlyKeys && !s.isRequested(tofu.NodeChange{Name: req.Name}) {
		return errors.New(describeHold(held))
	}
	return s.checkHistories(ctx, map[string][]tfhosts.HistoryEntry{req.Name: seen.History})
}

func describeHold(e *tfhosts.HistoryEntry) string {
	return fmt.Sprintf("%s rolled it back to %s; it stays there until its system changes", describeRun(e), nix.ShortPath(e.System))
}

// withoutHeld returns the changes of the nodes that no rollback holds.
func (f *fleet) withoutHeld(changes []tofu.NodeChange) []tofu.NodeChange {
	return slices.DeleteFunc(slices.Clone(changes), func(c tofu.NodeChange) bool { return f.held[c.Name] })
}

// findStrayed warns about unchanged nodes that run another system than the one with their config identity.
func (s *session) findStrayed(ctx context.Context, identities map[string]string) {
	f := s.fleet
	var unknown []tofu.NodeChange
	for name, identity := range identities {
		if seen := f.answers[name]; seen.Running == "" {
			delete(identities, name)
		} else if seen.DeployOf(identity) == nil {
			unknown = append(unknown, tofu.NodeChange{After: tfhosts.Node{ConfigIdentity: identity}})
		}
	}
	systems := f.systems(ctx, unknown)
	for _, name := range tfhosts.SortedNames(identities) {
		seen, want := f.answers[name], systems[identities[name]]
		deploy := seen.DeployOf(identities[name])
		if deploy != nil {
			want = deploy.System
		}
		switch {
		case seen.Running == want:
		case want == "":
			s.warnAbout(name, "cannot check what it runs: this machine does not know which system was deployed", nil)
		case seen.Profile == want && (deploy == nil || deploy.Verdict == tfhosts.RebootPending && seen.Running == deploy.Before && !seen.BootedAt.After(deploy.Time)):
			// The next boot starts it.
		default:
			f.strayed[name] = true
			s.warnAbout(name, fmt.Sprintf("runs %s instead of %s", nix.ShortPath(seen.Running), nix.ShortPath(want)), nil)
		}
	}
}

// strayedError returns the error for the nodes that findStrayed has found, or nil.
func (s *session) strayedError() error {
	names := tfhosts.SortedNames(s.fleet.strayed)
	if len(names) == 0 {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitChanges, redeployHint(names...),
		fmt.Errorf("not deployed, because their setup has not changed, but these nodes run another system: %s", strings.Join(names, ", ")))
}

func redeployHint(names ...string) tfhosts.Hint {
	list := strings.Join(names, ",")
	return tfhosts.Advise("to deploy the system of your setup", tfhosts.Cmd("apply", "--on", list, "--redeploy", list))
}

// warnAbout prints a warning whose text may come from a host.
func (s *session) warnAbout(node, message string, hint tfhosts.Hint) {
	s.Events.Send(tfhosts.Event{Kind: tfhosts.EventWarning, Node: node, Op: "ask", Message: tfhosts.Printable(message), Hint: hint})
}

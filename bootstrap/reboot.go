package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workspace"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Like keys, reboots are not in the graph. A node that a plan deploys reboots as a part of its deploy. The others reboot after
// OpenTofu has applied their wave, and the verb "reboot" does only that. Their resources change only if the reboot fails.

// VerbReboot is the verb "reboot". It taints the nodes whose reboot has failed.
func VerbReboot() tfhosts.Verb {
	return tfhosts.Verb{Name: "reboot", Tofu: []string{"taint"}, Writes: true, Selects: true}
}

// rebootFleet is the verb "reboot".
func (s *session) rebootFleet(ctx context.Context) error {
	if s.state.Place != state.OnBackend {
		return errNotOnBackend()
	}
	f := s.fleet
	for name, n := range f.nodes {
		n.Settings.RebootIfNeeded = new(true)
		f.nodes[name] = n
	}
	planned := &tofu.Planned{Covers: f.unchanged(nil, s.args.flags)}
	s.Events.Step("ask", "asking the hosts whether they need a reboot")
	if err := s.askHosts(ctx, planned.Covers); err != nil {
		return err
	}
	reboots := f.onlyReboots(planned)
	if err := f.show(ctx, planned, s.args.flags); err != nil || len(reboots) == 0 {
		return err
	}
	if err := s.confirm("reboot these hosts?", planned); err != nil {
		return err
	}
	if err := s.connectTofu(ctx); err != nil {
		return err
	}
	numbers, err := s.wavesOf(&hostSet{})
	if err != nil {
		return err
	}
	waves := make([][]string, len(s.waves)+1)
	for _, c := range reboots {
		waves[s.waveOf(numbers, c.Name)] = append(waves[s.waveOf(numbers, c.Name)], c.Name)
	}
	var done applied
	s.Events.Step("reboot", "rebooting the hosts")
	err = s.reboot(ctx, &done, nil, waves...)
	return s.finish(ctx, done, err)
}

// How the settings of a node allow reboots, in the words of a plan.
const (
	rebootAlways   = "as requested"
	rebootIfNeeded = "if needed"
)

// rebootMode returns rebootAlways, rebootIfNeeded or "".
func (f *fleet) rebootMode(name string) string {
	switch s := f.nodes[name].Settings; {
	case f.verb.Name == "destroy":
	case s.Reboot:
		return rebootAlways
	case s.RebootIfNeeded != nil && *s.RebootIfNeeded:
		return rebootIfNeeded
	}
	return ""
}

// mayReboot returns those of the nodes whose settings allow a reboot.
func (f *fleet) mayReboot(names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return f.rebootMode(name) == "" })
}

// whyReboot returns why a node reboots although it is not deployed, or "". A host that has not answered may need a reboot, too.
func (f *fleet) whyReboot(name string) string {
	switch seen, asked := f.answers[name]; {
	case f.rebootMode(name) != rebootIfNeeded:
		return f.rebootMode(name)
	case !asked || seen.Status != "":
		return rebootIfNeeded + "; it could not be checked"
	case seen.OnTrial:
		return rebootIfNeeded + "; it is in a trial boot"
	case len(seen.RebootFor) > 0 && seen.Booted != "" && seen.Booted != seen.Running:
		return tfhosts.Printable(fmt.Sprintf("for: %s; it last booted %s", strings.Join(seen.RebootFor, ", "), nix.ShortPath(seen.Booted)))
	case len(seen.RebootFor) > 0:
		return "for: " + tfhosts.Printable(strings.Join(seen.RebootFor, ", "))
	}
	return ""
}

// onlyReboots returns the nodes of a plan that need a reboot, but no deploy. A reboot would not bring a node that runs another
// system to the one of its setup, so these are left out. They have an error of their own.
func (f *fleet) onlyReboots(planned *tofu.Planned) (changes []tofu.NodeChange) {
	verdicts := f.allVerdicts()
	for _, name := range planned.Covers {
		v, done := verdicts[name]
		if done = done && (v.OnlyReboot || !v.OnlyKeys && !f.held[name]); !done && !f.inFirstCycle && !f.strayed[name] && f.whyReboot(name) != "" {
			changes = append(changes, tofu.NodeChange{Name: name, Deploys: true})
		}
	}
	return without(changes, f.withoutHeld(planned.Nodes))
}

// plannedReboots returns why each node of a plan reboots.
func (f *fleet) plannedReboots(planned *tofu.Planned) map[string]string {
	all := map[string]string{}
	for _, c := range f.withoutHeld(planned.Nodes) {
		if mode := f.rebootMode(c.Name); c.Deploys && mode != "" {
			all[c.Name] = mode
		}
	}
	for _, c := range f.onlyReboots(planned) {
		all[c.Name] = f.whyReboot(c.Name)
	}
	return all
}

// reboot reboots nodes without deploying them, wave by wave, and adds them to done. It returns failure, which is the error of the
// run so far, together with its own. No further host goes down after anything has failed.
func (s *session) reboot(ctx context.Context, done *applied, failure error, waves ...[]string) error {
	names, f := slices.Concat(waves...), s.fleet
	if len(names) == 0 || errors.Is(failure, errStale) {
		return failure
	}
	if failure == nil && countFailed(f.allVerdicts()) == 0 {
		var unlock func() error
		if unlock, failure = s.state.Lock(ctx, "reboot"); failure == nil {
			for _, wave := range waves {
				f.rebootWave(ctx, wave, s.rebootsAtOnce())
			}
			failure = errors.Join(unlockAfterReboot(ctx, unlock), s.taintFailed(ctx, names), tfhosts.Interrupted(ctx, "during the reboots"))
		}
	}
	var notBegun []string
	for _, name := range names {
		if f.allVerdicts()[name].OnlyReboot {
			done.Nodes = slices.Concat(done.Nodes, without([]tofu.NodeChange{{Name: name, Deploys: true}}, done.Nodes))
		} else {
			notBegun = append(notBegun, name)
		}
	}
	if done.notBegun = append(done.notBegun, notBegun...); len(notBegun) > 0 {
		again := tfhosts.Cmd("reboot", "--on", strings.Join(notBegun, ","))
		if f.rebootMode(notBegun[0]) == rebootAlways {
			again = tfhosts.Cmd("apply", "--reboot", "--on", strings.Join(notBegun, ","))
		}
		s.Events.Send(tfhosts.Event{
			Kind: tfhosts.EventWarning, Op: "reboot", Message: "not rebooted, because the run has stopped: " + strings.Join(notBegun, ", "),
			Hint: tfhosts.Advise("if it is safe to continue with them", again),
		})
	}
	return failure
}

// rebootsAtOnce returns 1, unless -parallelism is set. runner.parallelism does not count: by default, it would take ten hosts down.
func (s *session) rebootsAtOnce() int {
	if slices.ContainsFunc(SplitArguments(s.Args), func(a Argument) bool { return a.Flag == "parallelism" }) {
		return s.args.parallelism
	}
	return 1
}

// unlockAfterReboot releases the lock of the state. Its server may be on a host that has just booted, and may still be starting.
func unlockAfterReboot(ctx context.Context, unlock func() error) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		if err := unlock(); !errors.Is(err, api.ErrUnreachable) && !errors.Is(err, api.ErrUnavailable) || tfhosts.Sleep(ctx, time.Second) != nil {
			return err
		}
	}
}

// rebootWave reboots nodes until one fails. Those that could not be checked come first: if one is down, the others stay up.
func (f *fleet) rebootWave(ctx context.Context, names []string, atOnce int) {
	isDoubtful := func(name string) bool { return f.answers[name].Running == "" || f.answers[name].OnTrial }
	sure := slices.DeleteFunc(slices.Clone(names), isDoubtful)
	doubtful := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !isDoubtful(name) })
	for _, part := range [][]string{doubtful, sure} {
		tfhosts.Each(len(part), atOnce, func(i int) {
			if ctx.Err() == nil && countFailed(f.allVerdicts()) == 0 {
				v := f.activate(ctx, f.nodes[part[i]], onlyReboot)
				v.OnlyReboot = true // also if it has not come as far as the runner
				f.addVerdict(v)
			}
		})
	}
}

// taintFailed taints the nodes that a failed reboot may have changed, as a failed deploy would. Otherwise the state would have a
// system that the host has left, and a plan would show no change.
func (s *session) taintFailed(ctx context.Context, names []string) (err error) {
	untouched := []tfhosts.Status{tfhosts.CheckRefused, tfhosts.Locked, tfhosts.Dropped}
	for _, name := range names {
		if v := s.fleet.allVerdicts()[name]; !v.Failed() || v.OldPath == "" || slices.Contains(untouched, v.Status) {
			continue
		}
		failure := s.Fault.At("reboot.taint")
		if failure == nil {
			failure = s.explain(ctx, s.tofu.Taint(context.WithoutCancel(ctx), tfhosts.NodeAddress(name)))
		}
		if failure = errors.Join(failure, s.state.SaveRejected()); failure != nil {
			err = errors.Join(err, tfhosts.WithExit(tfhosts.ExitFailed, redeployHint(name), fmt.Errorf("recording the failed reboot of %q in the state: %w", name, failure)))
		}
	}
	return err
}

// rebootsNote is the note of a saved plan with the rebootMode of each node that it reboots.
const rebootsNote = "tf-hosts-reboots"

// saveReboots notes in a saved plan which reboots it has shown.
func (s *session) saveReboots(plan string, planned *tofu.Planned) error {
	modes := s.fleet.plannedReboots(planned)
	if len(modes) == 0 {
		return nil
	}
	for name := range modes {
		modes[name] = s.fleet.rebootMode(name)
	}
	return s.tofu.AddNote(plan, rebootsNote, modes)
}

// followSavedReboots allows the reboots that a saved plan has shown, and refuses the plan if this run would reboot another host.
// It is called after the hosts were asked.
func (s *session) followSavedReboots(ctx context.Context, planned *tofu.Planned) error {
	if s.args.savedPlan == "" {
		return nil
	}
	var shown map[string]string
	if err := workspace.ReadNote(s.args.savedPlan, rebootsNote, &shown); err != nil {
		return err
	}
	f := s.fleet
	more := slices.DeleteFunc(tfhosts.SortedNames(f.plannedReboots(planned)), func(name string) bool {
		return shown[name] == rebootAlways || shown[name] == f.rebootMode(name)
	})
	if len(more) > 0 {
		return tfhosts.WithExit(tfhosts.ExitFailed, "nothing was deployed; make a new plan, with --reboot or --reboot-if-needed if the apply has that flag",
			fmt.Errorf("the saved plan does not show the reboot of %s", strings.Join(more, ", ")))
	}
	for name, n := range f.nodes {
		if shown[name] == rebootIfNeeded {
			n.Settings.RebootIfNeeded = new(true)
		} else if shown[name] == rebootAlways && !n.Settings.Reboot {
			n.Settings.Reboot, n.Settings.Goal = true, "boot" // as the flag does
		}
		f.nodes[name] = n
	}
	return s.askHosts(ctx, f.mayReboot(planned.Covers))
}

// namesOf returns the nodes of changes.
func namesOf(changes []tofu.NodeChange) (names []string) {
	for _, c := range changes {
		names = append(names, c.Name)
	}
	return names
}

package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Like keys, reboots are not in the graph. A node that a plan deploys reboots as a part of its deploy. The others reboot after
// OpenTofu has applied their wave, and the verb "reboot" does only that. Their resources change only if the reboot fails.

// VerbReboot is the verb "reboot". It taints the nodes whose reboot has failed.
func VerbReboot() tfhosts.Verb {
	return tfhosts.Verb{Name: "reboot", Tofu: []string{"taint"}, Writes: true, Selects: true}
}

// proposeReboots is the proposal of the verb "reboot". It has no plan.
func (r *run) proposeReboots(ctx context.Context, scope fleet.Scope) (*proposal.Proposal, error) {
	covered, _ := scope.Nodes(tfhosts.SortedNames(r.nodes))
	r.Events.Step("ask", "asking the hosts whether they need a reboot")
	if err := r.survey.askHosts(ctx, covered); err != nil {
		return nil, err
	}
	p := r.proposalOf(scope, &tofu.Planned{Covers: covered})
	for _, name := range covered {
		if r.isOff(name, r.survey.answers[name]) {
			skipOff(r.Config, r.report, name, r.survey.answers[name].Error)
			r.report.Skipped = append(r.report.Skipped, name)
			continue
		}
		p.Changes = append(p.Changes, r.survey.rebootOf(name, false)...)
	}
	return p, nil
}

// rebootMode returns proposal.RebootAlways, proposal.RebootIfNeeded or "".
func (s *survey) rebootMode(name string) string {
	switch settings := s.nodes[name].Settings; {
	case s.Verb.Name == "destroy":
	case settings.Reboot:
		return proposal.RebootAlways
	case settings.RebootIfNeeded != nil && *settings.RebootIfNeeded:
		return proposal.RebootIfNeeded
	}
	return ""
}

// whyReboot returns why a node reboots although it is not deployed, or "". A host that has not answered may need a reboot, too.
func (s *survey) whyReboot(name string) string {
	switch seen, asked := s.answers[name]; {
	case s.rebootMode(name) != proposal.RebootIfNeeded:
		return s.rebootMode(name)
	case !asked || seen.Status != "":
		return proposal.RebootIfNeeded + "; it could not be checked"
	case seen.OnTrial:
		return proposal.RebootIfNeeded + "; it is in a trial boot"
	case len(seen.RebootFor) > 0 && seen.Booted != "" && seen.Booted != seen.Running:
		return tfhosts.Printable(fmt.Sprintf("for: %s; it last booted %s", strings.Join(seen.RebootFor, ", "), tfhosts.ShortPath(seen.Booted)))
	case len(seen.RebootFor) > 0:
		return "for: " + tfhosts.Printable(strings.Join(seen.RebootFor, ", "))
	}
	return ""
}

// rebootOf returns the reboot of a node, or none. A reboot would not bring a node that runs another system to the one of its setup, so
// these have none. They have an error of their own.
func (s *survey) rebootOf(name string, withSystem bool) []proposal.Change {
	mode := s.rebootMode(name)
	if mode == "" || !withSystem && (s.strayed[name] || s.whyReboot(name) == "") {
		return nil
	}
	if s.nodes[name].Settings.Local { // status and the verdict say if a setting finds that it needs one
		s.leavesOwnReboot = s.Verb.Name == "reboot" || mode == proposal.RebootAlways
		return nil
	}
	c := proposal.Outside(proposal.Reboot, name, "", "update", mode)
	c.WithSystem, c.Unsure = withSystem, s.Verb.Name != "reboot" && mode == proposal.RebootIfNeeded && s.answers[name].Status != ""
	return []proposal.Change{c}
}

// ownRebootErr returns the error of a run that was asked to reboot the machine on which it runs, or nil.
func (s *survey) ownRebootErr() error {
	if !s.leavesOwnReboot {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitChanges, tfhosts.Advise("when you are ready", tfhosts.Shell("sudo systemctl reboot")),
		fmt.Errorf("%s was not rebooted, because tf-hosts runs on it", s.Setup.LocalNode()))
}

// reboot reboots nodes without deploying them, until one fails. Those that could not be checked come first: if one is down, the
// others stay up.
func (d *deployer) reboot(ctx context.Context, names []string) error {
	if d.Verb.Name == "reboot" {
		d.Events.Step("reboot", "rebooting the hosts")
	}
	isDoubtful := func(name string) bool { return d.survey.answers[name].Running == "" || d.survey.answers[name].OnTrial }
	sure := slices.DeleteFunc(slices.Clone(names), isDoubtful)
	doubtful := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !isDoubtful(name) })
	for _, part := range [][]string{doubtful, sure} {
		tfhosts.Each(len(part), d.args.rebootsAtOnce, func(i int) {
			if ctx.Err() == nil && schedule.CountFailed(d.report.Nodes()) == 0 {
				v := d.activate(ctx, d.nodes[part[i]], proposal.Reboot)
				v.OnlyReboot = true // also if it has not come as far as the runner
				d.report.AddNode(v)
			}
		})
	}
	return errors.Join(d.taintFailed(ctx, names), tfhosts.Interrupted(ctx, "during the reboots"))
}

// warnNotRebooted warns about reboots that have not begun.
func warnNotRebooted(events tfhosts.Events, reboots []proposal.Change) {
	names := proposal.HostsOf(reboots)
	again := tfhosts.Cmd("reboot", "--on", strings.Join(names, ","))
	if reboots[0].Digest == proposal.RebootAlways {
		again = tfhosts.Cmd("apply", "--reboot", "--on", strings.Join(names, ","))
	}
	events.Send(tfhosts.Event{
		Kind: tfhosts.EventWarning, Op: "reboot", Message: "not rebooted, because the run has stopped: " + strings.Join(names, ", "),
		Hint: tfhosts.Advise("if it is safe to continue with them", again),
	})
}

// taintFailed taints the nodes that a failed reboot may have changed, as a failed deploy would. Otherwise the state would have a
// system that the host has left, and a plan would show no change.
func (d *deployer) taintFailed(ctx context.Context, names []string) (err error) {
	untouched := []tfhosts.Status{tfhosts.CheckRefused, tfhosts.Locked, tfhosts.NotStarted}
	for _, name := range names {
		if v := d.report.Nodes()[name]; !v.Failed() || v.OldPath == "" || slices.Contains(untouched, v.Status) {
			continue
		}
		failure := d.Fault.At("reboot.taint")
		if failure == nil {
			failure = d.explain(ctx, d.tofu.Taint(context.WithoutCancel(ctx), tfhosts.NodeAddress(name)))
		}
		if failure = errors.Join(failure, d.state.SaveRejected()); failure != nil {
			err = errors.Join(err, tfhosts.WithExit(tfhosts.ExitFailed, schedule.RedeployHint(name), fmt.Errorf("recording the failed reboot of %q in the state: %w", name, failure)))
		}
	}
	return err
}

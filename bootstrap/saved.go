package bootstrap

import (
	"archive/zip"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"reflect"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A saved plan is OpenTofu's plan of the whole proposal, and a note with the rest. Its apply makes the same proposal from both, and
// then does what a direct apply would do.

// noteEntry is the entry of a saved plan with its proposal.Note.
const noteEntry = "tf-hosts-proposal"

// endPlan ends the verb plan.
func (r *run) endPlan(p *proposal.Proposal, stages []schedule.Stage) error {
	r.approver.Warn(p.Needs)
	if i := slices.IndexFunc(stages, schedule.Stage.IsBlocked); i >= 0 {
		why, hint := r.policy(p).Blocked(p, stages[i:])
		r.env.Events.WarnAbout("", "an apply would stop: "+why, hint)
	}
	if r.args.out != "" && tofudir.IsFile(r.args.out) {
		if p.WritesFirst() && len(p.Machines) == 0 {
			r.env.Events.Notice("if more changes follow, the apply of this saved plan stops after your resources, and asks for a new plan")
		}
		note := p.Note()
		note.Version = r.req.Origin.Version
		note.Skipped = r.report.Skipped
		note.LacksHosts = r.session.LacksHosts()
		note.Off = r.report.Off
		note.Goal = r.req.Goal
		note.Rollout = r.req.Rollout
		note.NoWaves = r.req.NoWaves
		if err := r.tofu.AddNote(r.args.out, noteEntry, note); err != nil {
			return err
		}
	}
	needsAttention := !p.IsEmpty() || len(r.report.Drifted) > 0
	if needsAttention && r.args.detailedExitcode {
		return tfhosts.Exit(tfhosts.ExitChanges)
	}
	return nil
}

// followSavedPlan gives a run the scope, the order, the installations and the reboots of its saved plan. The apply of a saved destroy of machines
// becomes a destroy, which moves the state first and keeps the order.
func followSavedPlan(c *Config, args *arguments) error {
	if args.savedPlan == "" {
		return nil
	}
	unread := tofudir.ReadNote(args.savedPlan, noteEntry, &args.note)
	if err := cmp.Or(args.note.CheckVersion(c.Origin.Version), unread); err != nil {
		return err
	}
	args.scope = args.note.Scope
	c.reboots = args.note.Digests(proposal.Reboot)
	c.Install = tfhosts.SortedNames(args.note.Digests(proposal.Install))
	for _, name := range c.Install {
		if !c.Setup.Nodes[name].Installs {
			return tfhosts.WithExit(tfhosts.ExitFailed, "make a new plan", fmt.Errorf("the saved plan installs %q, which no longer has the setting \"install\"", name))
		}
	}
	c.Goal = cmp.Or(c.Goal, args.note.Goal)
	c.Rollout.Strategy = cmp.Or(c.Rollout.Strategy, args.note.Rollout.Strategy)
	c.Rollout.BatchSize = cmp.Or(c.Rollout.BatchSize, args.note.Rollout.BatchSize)
	c.Rollout.MaxFailures = cmp.Or(c.Rollout.MaxFailures, args.note.Rollout.MaxFailures)
	c.NoWaves = c.NoWaves || args.note.NoWaves
	if args.scope.Destroy || c.NoWaves {
		args.waves = nil
	}
	if args.scope.Destroy && c.Setup.MachinesFile != "" {
		c.Verb, _ = tfhosts.LookupVerb("destroy")
		c.Bootstrap = false
	}
	return nil
}

// readSavedPlan returns the changes of the saved plan.
func readSavedPlan(ctx context.Context, r *run, scope fleet.Scope) (*proposal.Proposal, error) {
	file := r.args.savedPlan
	if err := errors.Join(r.tofu.CheckReads(file), r.tofu.RecallLogins()); err != nil {
		return nil, err
	}
	planned, err := r.tofu.ReadPlan(ctx, file)
	if err != nil {
		return nil, r.session.Explain(ctx, err)
	}
	planned.HasChanges = true
	p := r.session.ProposalOf(scope, planned)
	p.State = cmp.Or(stateOfPlan(file), r.args.note.State)
	return p, nil
}

// stateOfPlan returns the lineage and serial of the state in a plan, or "" if the plan is encrypted.
func stateOfPlan(file string) string {
	archive, err := zip.OpenReader(file)
	if err != nil {
		return ""
	}
	defer archive.Close()
	state, err := fs.ReadFile(archive, "tfstate")
	if err != nil {
		return ""
	}
	return session.VersionOf(state)
}

// checkSavedNodes evaluates the nodes that a saved plan deploys, which also creates their derivations on another machine.
// It refuses the plan if one of them has changed since.
func (r *run) checkSavedNodes(ctx context.Context, p *proposal.Proposal) error {
	var names, changed []string
	for _, c := range p.Plan.Nodes {
		if _, inSetup := r.nodes[c.Name]; inSetup && c.Deploys {
			names = append(names, c.Name)
		}
	}
	if err := r.identify(ctx, names, nil); err != nil {
		return err
	}
	if err := r.systems.EvaluationFailure(r.nodes, nil); err != nil {
		return err
	}
	for _, c := range p.Plan.Nodes {
		now, err := r.nodes[c.Name].Entry() // it is empty if the node has left the setup
		if c.Deploys && r.loaded.Setup.Nodes[c.Name].Unread != nil {
			return err
		}
		if c.Deploys && !c.Unknown && !reflect.DeepEqual(now.Triggers(), c.After.Triggers()) {
			changed = append(changed, c.Name)
		}
	}
	if len(changed) > 0 {
		return errOtherCheckout(proposal.List(changed))
	}
	return nil
}

func errOtherCheckout(what string) error {
	return tfhosts.WithExit(tfhosts.ExitFailed,
		tfhosts.Say("check out the commit of the plan, or make and review a new plan"),
		fmt.Errorf("the saved plan was made from another configuration: this checkout differs in %s", what))
}

// checkSavedNote refuses a saved plan if the keys, reboots or machines are no longer as it has shown them.
func checkSavedNote(r *run, p *proposal.Proposal) error {
	differing := map[proposal.Kind][]string{}
	for _, c := range r.args.note.Check(p) {
		if err := r.nodes[c.Host].Unread(); err != nil {
			return err
		}
		_, name, _ := strings.Cut(c.Address, " ")
		differing[c.Kind] = append(differing[c.Kind], name)
	}
	if keys := differing[proposal.Key]; keys != nil {
		return tfhosts.WithExit(tfhosts.ExitFailed, "nothing was deployed; make a new plan and apply that",
			fmt.Errorf("%s changed since the plan was made: %s", english.PluralWord(len(keys), "a key", "keys"), strings.Join(keys, ", ")))
	}
	if hosts := differing[proposal.Reboot]; hosts != nil {
		return tfhosts.WithExit(tfhosts.ExitFailed, "nothing was deployed; make a new plan, with --reboot or --reboot-if-needed if the apply has that flag",
			fmt.Errorf("the saved plan does not show the reboot of %s", strings.Join(hosts, ", ")))
	}
	if len(differing) > 0 {
		return errOutOfDate([]string{r.loaded.Setup.MachinesFile})
	}
	if len(p.Machines) > 0 && r.args.note.Sources != p.Sources.Digest() { // systems are evaluated again when the machines exist
		return errOtherCheckout("its files")
	}
	return nil
}

// errOutOfDate returns the error for a saved plan in which some resources are no longer right.
func errOutOfDate(addresses []string) error {
	return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Say("make and review a new one, with the same flags as before"),
		fmt.Errorf("the saved plan is out of date, and a new one differs in %s", proposal.List(addresses)))
}

// leaveSavedPlan makes further plans possible after a saved one, with its variables. The saved file cannot be applied afterwards.
func (r *run) leaveSavedPlan(ctx context.Context, p *proposal.Proposal) error {
	if !r.session.UsesSavedPlan() {
		return nil
	}
	if err := r.session.LeaveSavedPlan(p.Plan); err != nil {
		return err
	}
	r.resetNodes()
	if err := r.evaluate(ctx, p.Scope, false); err != nil {
		return err
	}
	if len(r.args.note.Digests(proposal.Machine)) == 0 {
		if err := r.systems.EvaluationFailure(r.nodes, r.machines.Awaiting()); err != nil {
			return err
		}
	}
	return r.session.Connect(ctx)
}

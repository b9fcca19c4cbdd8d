package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// approve gets the consent for a proposal. The first one of a run gets one question, or one refusal that lists everything. A later
// one needs none if it stays within the approved one.
func (r *run) approve(ctx context.Context, p *proposal.Proposal, stages []schedule.Stage, earlier *approved) error {
	if earlier != nil {
		d := earlier.proposal.Check(p, earlier.due)
		if earlier.due.IsStale && len(d.All()) > 0 {
			return errOutOfDate(d.All())
		}
		if err := r.approver.AcceptDifferences(ctx, "the rest", d); err != nil {
			return err
		}
	}
	if len(stages) == 0 {
		return nil
	}
	if stages[0].IsBlocked() && !r.isPaused(p) { // there is nothing to ask for
		blocked := r.policy(p).ErrBlocked(p, stages)
		_, err := r.restoreLostKeys(ctx, p)
		return errors.Join(blocked, err)
	}
	unbuilt, err := r.checkBuilds(ctx, p, stages)
	if err != nil {
		return err
	}
	question := r.req.Verb.Name + " as planned above?"
	if r.req.Verb.Name == "reboot" {
		question = "reboot these hosts?"
	} else if unbuilt > 0 {
		question = fmt.Sprintf("%s not build; %s the rest as planned above?", english.Plural(unbuilt, "system does", "systems do"), r.req.Verb.Name)
	}
	err = r.approver.Approve(p.Needs, question, earlier == nil && r.env.Ask != nil)
	if errors.Is(err, approval.ErrDeclined) && r.isPaused(p) && ctx.Err() == nil {
		isRestored, failure := r.restoreLostKeys(ctx, p)
		if isRestored { // err says that nothing was changed
			err = r.approver.Check(p.Needs)
		}
		return errors.Join(err, failure)
	}
	return err
}

// isPaused reports whether a proposal lacks the consent to resume after a rollback.
func (r *run) isPaused(p *proposal.Proposal) bool {
	return r.approver.Check(slices.DeleteFunc(slices.Clone(p.Needs), func(n consent.Need) bool { return n.Kind != consent.Resume })) != nil
}

// restoreLostKeys brings back the keys that hosts have lost while deploys are paused or blocked, because their services are down without them.
func (r *run) restoreLostKeys(ctx context.Context, p *proposal.Proposal) (isRestored bool, _ error) {
	names := slices.DeleteFunc(tfhosts.SortedNames(p.Decisions), func(name string) bool {
		others := slices.DeleteFunc(slices.Clone(p.Needs), func(n consent.Need) bool { return n.Host != name || n.Kind == consent.Resume })
		return !p.Decisions[name].LacksKeys || r.approver.Check(others) != nil
	})
	if len(names) == 0 {
		return false, nil
	}
	if ask := r.asker(); ask != nil && approval.Agree(ask, "restore only the lost keys of "+tfhosts.ListHosts(names)+"?") != nil {
		return false, nil
	}
	if isStale, err := r.hold(ctx, p); isStale || err != nil {
		return false, err
	}
	r.report.Run = "" // this is not an apply that "rollback --last" should find
	r.newDeployer(p).LostKeys(ctx, names)
	return true, nil
}

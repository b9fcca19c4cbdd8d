package bootstrap

import (
	"context"
	"fmt"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
)

// approve gets the consent for a proposal. The first one of a run gets one question, or one refusal that lists everything. A later
// one needs none if it stays within the approved one.
func (r *run) approve(ctx context.Context, p *proposal.Proposal, stages []schedule.Stage, earlier *approved) error {
	if earlier != nil {
		d := earlier.proposal.Check(p, earlier.due)
		if earlier.due.IsStale && len(d.All()) > 0 {
			return errOutOfDate(r.args, d.All())
		}
		if err := r.approver.AcceptDifferences(ctx, "the rest", d); err != nil {
			return err
		}
	}
	if len(stages) == 0 {
		return nil
	}
	if stages[0].IsBlocked(0) { // there is nothing to ask for
		return r.policy(p).ErrBlocked(p, stages)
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
	return r.approver.Approve(p.Needs, question, earlier == nil && r.env.Ask != nil)
}

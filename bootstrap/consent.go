package bootstrap

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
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
		return schedule.ErrBlocked(p, stages)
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

// authorize adds to the request of a deploy what the user has allowed. It returns a verdict if the deploy must not begin.
func (r *run) authorize(ctx context.Context, p *proposal.Proposal, req *runner.Request) *tfhosts.Verdict {
	var since []consent.Need
	if r.approver.HasAnswerAbout(req.Name) { // the state does not show that somebody has switched the host while the question waited
		seen := r.loaded.Driver.Observe(ctx, runner.Request{Name: req.Name, Node: req.Node, Settings: req.Settings, PinFile: req.PinFile})
		if seen.Status != "" {
			return new(schedule.Untouched(req.Name, seen.Status, seen.Error, ""))
		}
		since = r.histories.Needs(ctx, decide.History{Host: req.Name, Entries: seen.History, IsNode: true})
		if !req.OnlyKeys {
			since = append(since, needsOfSystem(req.Name, req.Settings, seen, req.Built)...)
		}
	}
	if refusal := r.approver.Refusal(req.Name, since); refusal != nil {
		return refusal
	}
	r.approver.AddTo(&req.Settings, req.Name)
	r.machines.AddConsent(req)
	if r.req.Verb.Name == "apply" {
		req.Expected = p.Decisions[req.Name].Running
		req.Check = func(seen tfhosts.Observed) error { return r.judgeAgain(ctx, p, *req, seen) }
	}
	return nil
}

// needsOfSystems returns the needs of the systems that a proposal deploys. They must be built.
func (r *run) needsOfSystems(p *proposal.Proposal) (needs []consent.Need) {
	for _, name := range p.Deployed() {
		if !p.Machines[name].IsNew() && !slices.Contains(r.req.Install, name) {
			built := r.systems.Built(r.nodes[name].ConfigIdentity).Out
			needs = append(needs, needsOfSystem(name, r.nodes[name].Settings, p.Decisions[name].Observed, built)...)
		}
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

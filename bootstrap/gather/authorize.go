package gather

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// Authorize adds to the request of a deploy what the user has allowed. It returns a verdict if the deploy must not begin.
func (g Gatherer) Authorize(ctx context.Context, p *proposal.Proposal, req *runner.Request) *tfhosts.Verdict {
	var since []consent.Need
	if g.Approver.HasAnswerAbout(req.Name) { // the state does not show that somebody has switched the host while the question waited
		seen := g.Hosts.Observe(ctx, runner.Request{Name: req.Name, Node: req.Node, Settings: req.Settings, PinFile: req.PinFile})
		if seen.Status != "" {
			return new(tfhosts.Untouched(req.Name, seen.Status, seen.Error, nil))
		}
		since = g.Histories.Needs(ctx, decide.History{Host: req.Name, Entries: seen.History, IsNode: true})
		if !req.OnlyKeys {
			since = append(since, needsOfSystem(req.Name, req.Settings, seen, req.Built)...)
		}
	}
	if refusal := g.Approver.Refusal(req.Name, since); refusal != nil {
		return refusal
	}
	g.Approver.AddTo(&req.Settings, req.Name)
	if g.Request.Verb == "apply" {
		req.Expected = p.Decisions[req.Name].Running
		req.Check = func(seen tfhosts.Observed) error { return g.judgeAgain(ctx, *req, seen) }
	}
	return nil
}

// judgeAgain is for a host that answers only when it is deployed, or that has changed since its answer. The error refuses that deploy.
func (g Gatherer) judgeAgain(ctx context.Context, req runner.Request, seen tfhosts.Observed) error {
	history := decide.History{Host: req.Name, Entries: seen.History, IsNode: true}
	if err := g.StateCheck.OtherAddress([]decide.History{history}); err != nil {
		return err
	}
	return g.Approver.Check(g.Histories.NeedsOfDeploy(ctx, req, seen))
}

// NeedsOfSystems returns the needs of the systems that a proposal deploys. They must be built.
func (g Gatherer) NeedsOfSystems(p *proposal.Proposal) (needs []consent.Need) {
	for _, name := range p.Deployed() {
		if !p.Machines[name].IsNew() && !slices.Contains(g.Request.Install, name) {
			built := g.Systems.Built(g.Nodes[name].ConfigIdentity).Out
			needs = append(needs, needsOfSystem(name, g.Nodes[name].Settings, p.Decisions[name].Observed, built)...)
		}
	}
	return needs
}

// needsOfSystem returns a need if a built system has another host name than its host, and one if it replaces an unknown system.
func needsOfSystem(node string, settings tfhosts.NodeSettings, seen tfhosts.Observed, built string) (needs []consent.Need) {
	if old, name := runner.Renames(seen, built); old != "" && !settings.Allows(tfhosts.AllowRename) {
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

package gather

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/checkout"
	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// Histories compares the histories of hosts with the checkout of one run, and finds what killed runs have left.
type Histories struct {
	checkout *checkout.Checkout
	origin   tfhosts.Origin
	allow    consent.Allowed
	events   tfhosts.Events
	// failed has the entries of the open failures in the histories of steps, by address.
	failed map[string]tfhosts.HistoryEntry
}

// NewHistories returns the Histories of a run from a checkout. events may be nil.
func NewHistories(c *checkout.Checkout, origin tfhosts.Origin, allow consent.Allowed, events tfhosts.Events) *Histories {
	return &Histories{checkout: c, origin: origin, allow: allow, events: events, failed: map[string]tfhosts.HistoryEntry{}}
}

// ChecksCommits reports whether a history can call for consent.
func (h *Histories) ChecksCommits() bool {
	return h.origin.Commit != "" && !h.allow.Has(consent.StaleCheckout, "")
}

// Needs returns a need for each host whose last deploy the checkout does not contain, and warns where it cannot be sure. It is safe for
// concurrent use.
func (h *Histories) Needs(ctx context.Context, histories ...decide.History) (all []consent.Need) {
	for _, one := range histories {
		if h.allow.Has(consent.StaleCheckout, one.Host) {
			continue
		}
		needs, warnings := decide.StaleCheckout(one, h.checkout.Commits(ctx, one, h.origin.State), h.origin)
		all = append(all, needs...)
		for _, w := range warnings {
			h.events.WarnAbout(w.Host, w.Message, w.Hint)
		}
	}
	return all
}

// NeedsOfDeploy is for a host that no proposal has judged. It returns the consent that the deploy of req needs, because of a rollback or of a
// colleague's deploy.
func (h *Histories) NeedsOfDeploy(ctx context.Context, req runner.Request, seen tfhosts.Observed) []consent.Need {
	var needs []consent.Need
	if changesNothing := seen.Runs(req.Node.ConfigIdentity) && len(req.Keys) == 0; !changesNothing {
		needs = h.Needs(ctx, decide.History{Host: req.Name, Entries: seen.History, IsNode: true})
	}
	if req.OnlyLost {
		return needs
	}
	wanted := decide.Wanted{Name: req.Name, Identity: req.Node.ConfigIdentity, System: req.Built}
	d := decide.Host(wanted, decide.Stored{Unknown: true}, decide.Facts{Asked: true, Observed: seen}, decide.Request{})
	return append(needs, decide.Pause(d)...)
}

// Diverged returns the histories whose last deploy came from another line of commits.
func (h *Histories) Diverged(ctx context.Context, histories []decide.History) []decide.History {
	return slices.DeleteFunc(histories, func(one decide.History) bool {
		return !decide.HasDiverged(one, h.checkout.Commits(ctx, one, h.origin.State), h.origin.State)
	})
}

// NoteFailures notes the open failures of the hosts that have all their steps in a scope, for CloseFailures.
func (h *Histories) NoteFailures(steps *provider.History, scope fleet.Scope) {
	if scope.HasUserLimits() || scope.Only == nil && scope.IsLimited() {
		return
	}
	for address, entries := range steps.AllExcept(cmp.Or(scope.Only, &fleet.Selection{}).LeftOut) {
		if failure := history.ReadSteps(entries, h.origin.State).Failure; failure != nil {
			h.failed[address] = failure.Entry
		}
	}
}

// OfSteps returns the histories of the hosts on which a proposal changes steps. The refresh has read most of them, and with connects it reads the others. A machine that
// is going to change has no history to lose.
func (h *Histories) OfSteps(ctx context.Context, steps *provider.History, p *proposal.Proposal, setup *tfhosts.Setup, connects bool) (histories []decide.History) {
	changes := map[string]proposal.Change{} // one for each address
	for _, c := range p.Of(proposal.Step) {
		key, ssh := fleet.LoginOf(c.Change)
		isLost := slices.ContainsFunc(c.Awaits, func(name string) bool { return p.Machines[name].Loses != nil && c.IsOn(setup, name) })
		changesHost := c.Action != "" && c.After["skipped"] != true
		if key == "" || !changesHost || isLost {
			continue
		}
		if address := provider.Address(ssh); changes[address].Before == nil { // a new login may not work yet
			changes[address] = c
		}
	}
	known := steps.All()
	unread := slices.DeleteFunc(tfhosts.SortedNames(changes), func(address string) bool {
		_, read := known[address]
		return read || !connects
	})
	tfhosts.All(len(unread), func(i int) {
		c := changes[unread[i]]
		_, ssh := fleet.LoginOf(c.Change)
		if c.Unknown["ssh"] == true {
			h.events.WarnAbout("", fmt.Sprintf("cannot check who changed %s last: its login is not known yet", unread[i]), nil)
		} else if err := steps.Read(ctx, ssh, c.After == nil); err != nil && ctx.Err() == nil && !errors.Is(err, tfhosts.ErrNoMachine) {
			h.events.WarnAbout("", fmt.Sprintf("cannot check who changed %s last: %v", unread[i], err), nil)
		}
	})
	known = steps.All()
	for _, address := range tfhosts.SortedNames(changes) {
		histories = append(histories, decide.History{Host: cmp.Or(changes[address].Host, address), Entries: known[address]})
	}
	return histories
}

// CloseFailures adds this run to the histories of the failed hosts that it has found as wanted. Call it after an apply that has succeeded.
func (h *Histories) CloseFailures(ctx context.Context, steps *provider.History) {
	addresses := tfhosts.SortedNames(h.failed)
	tfhosts.All(len(addresses), func(i int) {
		address := addresses[i]
		if err := h.warnOfLeftSteps(ctx, steps, address); err != nil {
			h.events.WarnAbout("", fmt.Sprintf("cannot check what a killed run has left on %s: %v", address, err), nil)
			return
		}
		h.events.WarnOf("history.write", steps.AddUnchanged(ctx, address))
	})
}

// warnOfLeftSteps names the steps that a killed run has applied, and that no state has. Each is named once, because this run closes that failure.
func (h *Histories) warnOfLeftSteps(ctx context.Context, steps *provider.History, address string) error {
	killed := h.failed[address]
	if killed.Verdict != "" {
		return nil
	}
	titles, err := steps.UnknownSteps(ctx, address, killed.Time)
	if len(titles) > 0 {
		h.events.WarnAbout("", fmt.Sprintf("the run of %s was cut off, and has left steps on %s that your configuration does not have: %s",
			decide.DescribeRun(&killed), address, strings.Join(titles, ", ")), tfhosts.Say("tf-hosts does not remove them; if you do not want them, undo them on the host"))
	}
	return err
}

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
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// Histories compares the histories of hosts with the checkout of one run, and finds what killed runs have left.
type Histories struct {
	checkout *checkout.Checkout
	origin   tfhosts.Origin
	allow    consent.Allowed
	events   tfhosts.Events
	// cutOff has the entries that killed runs have left in the histories of steps, by address.
	cutOff map[string]tfhosts.HistoryEntry
}

// NewHistories returns the Histories of a run from a checkout. events may be nil.
func NewHistories(c *checkout.Checkout, origin tfhosts.Origin, allow consent.Allowed, events tfhosts.Events) *Histories {
	return &Histories{checkout: c, origin: origin, allow: allow, events: events, cutOff: map[string]tfhosts.HistoryEntry{}}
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

// NoteCutOff notes the hosts whose last apply of steps has no end. Call it only in an apply of everything, which knows all steps that should be there.
func (h *Histories) NoteCutOff(steps *provider.History) {
	for address, entries := range steps.All() {
		last := decide.LastApply(entries, h.origin.State)
		if _, isNoted := h.cutOff[address]; !isNoted && last != nil && last.Verdict == "" {
			h.cutOff[address] = *last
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

// WarnOfLeftSteps names the steps that killed runs have applied, and that no state has. Call it after an apply that has succeeded. Each
// is named once, because this run then is the last one in the history.
func (h *Histories) WarnOfLeftSteps(ctx context.Context, steps *provider.History) {
	addresses := tfhosts.SortedNames(h.cutOff)
	tfhosts.All(len(addresses), func(i int) {
		address := addresses[i]
		killed := h.cutOff[addresses[i]]
		titles, err := steps.UnknownSteps(ctx, address, killed.Time)
		if err != nil {
			h.events.WarnAbout("", fmt.Sprintf("cannot check what a killed run has left on %s: %v", address, err), nil)
			return
		}
		if len(titles) > 0 {
			h.events.WarnAbout("", fmt.Sprintf("the run of %s was cut off, and has left steps on %s that your configuration does not have: %s",
				decide.DescribeRun(&killed), address, strings.Join(titles, ", ")), tfhosts.Say("tf-hosts does not remove them; if you do not want them, undo them on the host"))
		}
		h.events.WarnOf("history.write", steps.AddUnchanged(ctx, address))
	})
}

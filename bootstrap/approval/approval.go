// Package approval gets the consent of the user for a proposal: with one question, or with one refusal that lists everything.
package approval

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// ErrDeclined is returned if the user does not confirm a plan.
var ErrDeclined = errors.New("not confirmed; nothing was changed")

// Config says what is allowed in advance, and who can be asked. The zero value allows nothing.
type Config struct {
	Allow consent.Allowed
	// AutoApprove covers the user's resources, as under OpenTofu. IsSavedPlan covers the machines too, because somebody has read the plan.
	AutoApprove, IsSavedPlan bool
	// Ask is nil if nobody can answer.
	Ask    func(question string) (bool, error)
	Events tfhosts.Events

	// These are for hints. On has the selectors of --on, and Selected counts their nodes and the circuits.
	Verb, MachinesFile string
	On                 []string
	Selected           int
}

// Approver has the answers of a run. Several deploys may read it at once.
type Approver struct {
	cfg     Config
	agreed  consent.Agreed
	refused map[string]consent.Need // by node
}

// New returns an Approver without answers.
func New(cfg Config) *Approver { return &Approver{cfg: cfg, refused: map[string]consent.Need{}} }

// Approve asks a question if some needs are not covered, or if always is set. If nobody can answer, it returns ErrDeclined, unless all such
// needs concern only their own nodes: see Refusal.
func (a *Approver) Approve(needs []consent.Need, question string, always bool) error {
	clear(a.refused)
	missing := a.missing(needs)
	if len(missing) == 0 && !always {
		return nil
	}
	if a.cfg.Ask != nil {
		if err := Agree(a.cfg.Ask, strings.Join(append(reasonsOf(missing), question), "; ")); err != nil {
			return err
		}
		a.agreed = append(a.agreed, missing...)
		return nil
	}
	if slices.ContainsFunc(missing, func(n consent.Need) bool { return !n.Alone }) {
		return tfhosts.WithExit(tfhosts.ExitFailed, a.hint(missing), fmt.Errorf("%s: %w", strings.Join(reasonsOf(missing), "; "), ErrDeclined))
	}
	for _, n := range missing {
		a.cfg.Events.WarnAbout(n.Host, "will not be deployed: "+n.Why, a.hint([]consent.Need{n}))
		a.refused[n.Host] = n
	}
	return nil
}

// Forget drops all answers, because they were about another plan.
func (a *Approver) Forget() { a.agreed = nil }

// Refusal returns the verdict of a node that lacks consent: for the last proposal, or for one of some needs that have appeared since. It
// returns nil for other nodes.
func (a *Approver) Refusal(node string, since []consent.Need) *tfhosts.Verdict {
	missing := a.missing(since)
	if n, isRefused := a.refused[node]; isRefused {
		missing = append(missing, n)
	}
	if len(missing) == 0 {
		return nil
	}
	return new(tfhosts.Untouched(node, tfhosts.CheckRefused, strings.Join(reasonsOf(missing), "; ")+"; nothing was changed", a.hint(missing)))
}

// Check returns an error with those of some needs that are not covered, or nil.
func (a *Approver) Check(needs []consent.Need) error {
	missing := a.missing(needs)
	if len(missing) == 0 {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, a.hint(missing), errors.New(strings.Join(reasonsOf(missing), "; ")))
}

// HasAnswerAbout reports whether the user has agreed to replace what the host of a node runs.
func (a *Approver) HasAnswerAbout(node string) bool { return a.agreed.Concerns(node) }

// AddTo turns on the settings of a node that stand for what is allowed on its host.
func (a *Approver) AddTo(settings *tfhosts.NodeSettings, node string) {
	a.cfg.Allow.With(a.agreed).AddTo(settings, node)
}

// Warn is for the verb plan. It names the needs that the plan itself does not show, and that a saved plan does not cover.
func (a *Approver) Warn(needs []consent.Need) {
	needs = slices.DeleteFunc(a.missing(needs), func(n consent.Need) bool {
		return n.Kind != consent.StaleCheckout && n.Kind != consent.Resume && !n.Alone
	})
	if len(needs) > 0 {
		a.cfg.Events.WarnAbout("", "an apply would stop: "+strings.Join(reasonsOf(needs), "; "), a.hint(needs))
	}
}

func (a *Approver) missing(needs []consent.Need) []consent.Need {
	allowed := slices.Clone(a.cfg.Allow)
	if a.cfg.AutoApprove || a.cfg.IsSavedPlan {
		allowed = append(allowed, string(consent.Destroy))
	}
	if a.cfg.IsSavedPlan {
		allowed = append(allowed, string(consent.DestroyMachine), string(consent.ChangeMachine))
	}
	return a.agreed.Missing(allowed.Missing(needs))
}

func reasonsOf(needs []consent.Need) (reasons []string) {
	for _, n := range needs {
		reasons = append(reasons, tfhosts.Printable(n.Why))
	}
	return slices.Compact(reasons)
}

// hint returns what to check before some needs are allowed, and the flag that allows them all.
func (a *Approver) hint(needs []consent.Need) (hint tfhosts.Hint) {
	advice := map[consent.Kind]string{
		consent.DestroyMachine: "if a colleague has changed the machines, update your checkout and " + cmp.Or(a.cfg.MachinesFile, "your setup file"),
		consent.StaleCheckout:  "unless that commit was rewritten, or you want to undo it, pull or merge first",
		consent.ReplaceUnknown: "find out who deployed that system",
		consent.Rename:         "check whether the node has the address or the system of another host",
	}
	advice[consent.ChangeMachine] = advice[consent.DestroyMachine]
	for _, n := range needs {
		if !slices.ContainsFunc(hint, func(given tfhosts.Advice) bool { return given.Text == advice[n.Kind] }) {
			hint = hint.Say(advice[n.Kind])
		}
	}
	if a.cfg.Verb == "destroy" {
		return hint.Advise("if you want these changes, use a terminal, or add", tfhosts.Flag("-auto-approve"))
	}
	var paused []string
	for _, n := range needs {
		if n.Kind == consent.Resume {
			paused = append(paused, n.Host)
		}
	}
	if len(paused) == 0 {
		return hint.Advise("if you want these changes, add", tfhosts.Flag("--allow", a.cfg.Allow.With(needs).String()))
	}
	allowed := a.cfg.Allow.With([]consent.Need{{Kind: consent.Resume}}).With(needs) // it is about the release, and not about a host
	hint = hint.Advise("revert the release exactly, and apply; after a fix or any other change, add", tfhosts.Flag("--allow", allowed.String()))
	if len(paused) >= a.cfg.Selected {
		return hint
	}
	return hint.Or(tfhosts.LeaveOut("if the release is good for the other nodes, and you want to give it to them", paused, a.cfg.On, a.cfg.IsSavedPlan))
}

// AcceptDifferences asks whether to apply changes that the approved proposal did not show. It refuses them if there is nobody to ask.
func (a *Approver) AcceptDifferences(ctx context.Context, title string, d proposal.Differences) error {
	if len(d.Foreign) > 0 {
		return ErrForeign(d.Foreign)
	}
	if len(d.All()) == 0 {
		return nil
	}
	difference := fmt.Sprintf("%s now differs from the first plan in %s", title, proposal.List(d.All()))
	if len(d.Edited) > 0 {
		difference += "; these files have changed since: " + proposal.List(d.Edited)
	}
	if a.cfg.Ask != nil {
		ok, err := a.cfg.Ask(difference + "; continue?")
		if err = cmp.Or(tfhosts.Interrupted(ctx, "before "+title), err); ok || err != nil {
			return err
		}
	}
	if a.cfg.IsSavedPlan {
		return tfhosts.WithExit(tfhosts.ExitFailed, "make and review a new plan, unless this is not the commit of the plan", errors.New(difference))
	}
	hint := "the earlier stages are done; to plan the rest, run the same command again, without -replace"
	if len(d.Edited) == 0 {
		hint += "; if a value differs in every plan, use ignore_changes, or apply that resource first, with -target"
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, errors.New(difference))
}

// Agree returns ErrDeclined unless the answer to a question is yes.
func Agree(ask func(string) (bool, error), question string) error {
	ok, err := ask(question)
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", err, ErrDeclined)
	case !ok:
		return ErrDeclined
	}
	return nil
}

// ErrForeign returns the error for a plan that would change hosts outside of its selection. The addresses are sorted.
func ErrForeign(addresses []string) error {
	var targets []string
	for _, address := range addresses {
		resource, _, _ := strings.Cut(address, `["`)
		targets = append(targets, "-target="+resource)
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("apply that first, without selecting hosts, and with", tfhosts.Flag(slices.Compact(targets)...)),
		fmt.Errorf("OpenTofu cannot plan these hosts without changing others: %s", proposal.List(addresses)))
}

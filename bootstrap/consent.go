package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// ErrDeclined is returned if the operator does not confirm a plan.
var ErrDeclined = errors.New("not confirmed; nothing was changed")

// approve gets the consent for a proposal. The first one of a run gets one question, or one refusal that lists everything. A later
// one needs none if it stays within the approved one.
func (r *run) approve(ctx context.Context, p *proposal.Proposal, stages []schedule.Stage, earlier *approval) error {
	clear(r.deployer.refused)
	if earlier != nil {
		d := earlier.proposal.Check(p, earlier.due)
		if earlier.due.IsStale && len(d.All()) > 0 {
			return errOutOfDate(r.graph, d.All())
		}
		if err := acceptDifferences(ctx, r.graph, "the rest", d); err != nil {
			return err
		}
	}
	if len(stages) == 0 {
		return nil
	}
	unbuilt, err := r.checkBuilds(ctx, p, stages)
	if err != nil {
		return err
	}
	question := r.Verb.Name + " as planned above?"
	if r.Verb.Name == "reboot" {
		question = "reboot these hosts?"
	} else if unbuilt > 0 {
		question = fmt.Sprintf("%s not build; %s the rest as planned above?", english.Plural(unbuilt, "system does", "systems do"), r.Verb.Name)
	}
	missing, ask := r.missingConsent(p), r.asker()
	stopsAll := slices.ContainsFunc(missing, func(n consent.Need) bool { return !n.Alone })
	switch {
	case len(missing) == 0 && (earlier != nil || r.Ask == nil || ask == nil):
	case ask != nil:
		if err := agree(ask, strings.Join(append(reasonsOf(missing), question), "; ")); err != nil {
			return err
		}
		r.deployer.agreed = append(r.deployer.agreed, missing...)
	case stopsAll:
		return tfhosts.WithExit(tfhosts.ExitFailed, allowHint(r.graph, missing), fmt.Errorf("%s: %w", strings.Join(reasonsOf(missing), "; "), ErrDeclined))
	default:
		r.deployer.refuse(missing)
	}
	return nil
}

// missingConsent returns the needs of a proposal that nothing covers. -auto-approve covers the user's resources, as under OpenTofu. A
// saved plan covers its machines too, because somebody has read it.
func (r *run) missingConsent(p *proposal.Proposal) []consent.Need {
	allowed := slices.Clone(r.Allow)
	if r.args.autoApprove || r.args.savedPlan != "" {
		allowed = append(allowed, string(consent.Destroy))
	}
	if r.args.savedPlan != "" {
		allowed = append(allowed, string(consent.DestroyMachine), string(consent.ChangeMachine))
	}
	return r.deployer.agreed.Missing(allowed.Missing(p.Needs))
}

// warnOfNeeds is for the verb plan. It names the needs that the plan itself does not show, and that a saved plan does not cover.
func (r *run) warnOfNeeds(p *proposal.Proposal) {
	needs := slices.DeleteFunc(r.missingConsent(p), func(n consent.Need) bool { return n.Kind != consent.Undo && !n.Alone })
	if len(needs) > 0 {
		warnAbout(r.Events, "", "an apply would stop: "+strings.Join(reasonsOf(needs), "; "), allowHint(r.graph, needs))
	}
}

func reasonsOf(needs []consent.Need) (reasons []string) {
	for _, n := range needs {
		reasons = append(reasons, tfhosts.Printable(n.Why))
	}
	return reasons
}

// allowHint returns what to check before some needs are allowed, and the command that allows them all.
func allowHint(g *graph, needs []consent.Need) (hint tfhosts.Hint) {
	advice := map[consent.Kind]string{
		consent.DestroyMachine: "if a colleague has changed the machines, update your checkout and " + cmp.Or(g.Setup.MachinesFile, "your setup file"),
		consent.Undo:           "unless that commit was rewritten in another clone, or you want to undo it, pull or merge first",
		consent.ReplaceUnknown: "find out who deployed that system",
		consent.Rename:         "check whether the node has the address or the system of another host",
	}
	advice[consent.ChangeMachine] = advice[consent.DestroyMachine]
	for _, n := range needs {
		if !slices.Contains(hint, tfhosts.Advice{Text: advice[n.Kind]}) {
			hint = hint.Say(advice[n.Kind])
		}
	}
	verb, args := "apply", []string{"--allow", g.Allow.With(needs).String()}
	if g.Verb.Name == "destroy" {
		verb, args = "destroy", []string{"-auto-approve"}
	}
	if len(g.On) > 0 {
		args = append(args, "--on", strings.Join(g.On, ","))
	}
	return hint.Advise("if you want these changes, use a terminal, or add your other flags to", tfhosts.Cmd(verb, append(args, g.args.operands...)...))
}

// acceptDifferences asks whether to apply changes that the approved proposal did not show. It refuses them if there is nobody to ask.
func acceptDifferences(ctx context.Context, g *graph, title string, d proposal.Differences) error {
	if len(d.Foreign) > 0 {
		return errForeign(d.Foreign)
	}
	if len(d.All()) == 0 {
		return nil
	}
	difference := fmt.Sprintf("%s now differs from the first plan in %s", title, proposal.List(d.All()))
	if len(d.Edited) > 0 {
		difference += "; these files have changed since: " + proposal.List(d.Edited)
	}
	if ask := g.asker(); ask != nil {
		ok, err := ask(difference + "; continue?")
		if err = cmp.Or(tfhosts.Interrupted(ctx, "before "+title), err); ok || err != nil {
			return err
		}
	}
	if g.args.savedPlan != "" {
		return tfhosts.WithExit(tfhosts.ExitFailed, "check out the commit of the plan, or make and review a new plan", errors.New(difference))
	}
	hint := "the earlier stages are done; to plan the rest, run the same command again, without -replace"
	if len(d.Edited) == 0 {
		hint += "; if a value differs in every plan, as plantimestamp() does, use ignore_changes, or no waves and batches"
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, errors.New(difference))
}

// agree returns ErrDeclined unless the answer to a question is yes.
func agree(ask func(string) (bool, error), question string) error {
	ok, err := ask(question)
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", err, ErrDeclined)
	case !ok:
		return ErrDeclined
	}
	return nil
}

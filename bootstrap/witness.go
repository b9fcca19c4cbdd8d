package bootstrap

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// An apply also learns something about the hosts that it does not change. If a host is as the checkout wants it, the checkout has
// everything that was deployed, whatever Git says: the branch may have been squashed. And a host knows the steps of a run that was
// killed before it had stored a state.

// addUnchanged adds this run to the histories of the hosts that are as it wants them, if its checkout does not contain their last
// deploys. Their next change then needs no consent.
func (r *run) addUnchanged(ctx context.Context, p *proposal.Proposal) error {
	if !r.survey.asksAll() || r.Origin.Commit == "" || r.Origin.Dirty || r.args.savedPlan != "" {
		return nil
	}
	histories := r.survey.diverged(ctx, r.survey.unchangedHosts(p))
	if len(histories) == 0 {
		return nil
	}
	if isStale, err := r.hold(ctx, p); isStale || err != nil {
		return err
	}
	tfhosts.Each(len(histories), connectsAtOnce, func(i int) {
		host := histories[i].host
		if !histories[i].isNode {
			warn(r.Events, "history.write", r.Steps.History.AddUnchanged(ctx, host))
		} else {
			r.survey.addUnchangedNode(ctx, host)
		}
	})
	return nil
}

// addUnchangedNode adds this run to the history of a node that has answered.
func (s *survey) addUnchangedNode(ctx context.Context, name string) {
	if req, err := s.nodes[name].Request(); err == nil {
		req.Origin, req.Built, req.Keys = s.Origin, s.answers[name].Running, s.keys[name].files
		s.Hosts.AddUnchanged(ctx, req)
	}
}

// unchangedHosts returns the histories of the nodes, and of the steps by address, that are as a proposal wants them.
func (s *survey) unchangedHosts(p *proposal.Proposal) (histories []hostHistory) {
	changing := proposal.HostsOf(proposal.Where(p.Pending(), func(c proposal.Change) bool { return c.Kind != proposal.Step }))
	for _, name := range tfhosts.SortedNames(s.answers) {
		seen := s.answers[name]
		if seen.Runs(s.nodes[name].ConfigIdentity) && slices.Contains(p.Plan.Covers, name) && !slices.Contains(changing, name) {
			histories = append(histories, hostHistory{host: name, entries: seen.History, isNode: true})
		}
	}
	if !s.tofu.ServesSteps() || p.Scope.IsLimited() {
		return histories
	}
	ofSteps := s.Steps.History.All()
	for _, c := range p.Of(proposal.Step) {
		delete(ofSteps, provider.Address(c.Before["ssh"]))
		delete(ofSteps, provider.Address(c.After["ssh"]))
	}
	for _, address := range tfhosts.SortedNames(ofSteps) {
		histories = append(histories, hostHistory{host: address, entries: ofSteps[address]})
	}
	return histories
}

// recentCommits is how many commits diverged lists at once. It asks Git about older ones one by one.
const recentCommits = "5000"

// diverged returns the histories whose last deploy was completed with this state, and came from another line of commits.
func (s *survey) diverged(ctx context.Context, histories []hostHistory) []hostHistory {
	git := checkout{dir: history.GitDir(s.Setup, s.CallerDir), head: s.Origin.Commit}
	recent := sync.OnceValue(func() string {
		commits, _ := git.git(ctx, "rev-list", "--max-count="+recentCommits, git.head, "--")
		return commits
	})
	known := map[string]bool{git.head: false}
	isForeign := func(e *tfhosts.HistoryEntry) bool {
		if _, isKnown := known[e.Commit]; !isKnown {
			known[e.Commit] = !strings.Contains(recent(), e.Commit) && !git.reaches(ctx, git.head, e.Commit) && git.relationTo(ctx, e) == missing
		}
		return known[e.Commit]
	}
	return slices.DeleteFunc(histories, func(h hostHistory) bool {
		deploys := lastDeploys(h.entries, s.Origin.State)
		if len(deploys) != 1 || deploys[0].State != s.Origin.State || deploys[0].Verdict != tfhosts.Deployed && deploys[0].Verdict != tfhosts.Unchanged {
			return true
		}
		return slices.ContainsFunc(equalDeploys(h.entries, deploys[0]), func(e *tfhosts.HistoryEntry) bool { return !isForeign(e) })
	})
}

// findCutOff notes the hosts whose last apply of steps has no end. Only an apply of everything knows all steps that should be there.
func (s *survey) findCutOff(scope fleet.Scope) {
	if !s.asksAll() || scope.IsLimited() || !s.tofu.ServesSteps() || s.args.savedPlan != "" {
		return
	}
	for address, entries := range s.Steps.History.All() {
		last := tfhosts.LastEntry(entries, func(e tfhosts.HistoryEntry) bool { return e.State == s.Origin.State })
		if _, isNoted := s.cutOff[address]; !isNoted && last != nil && last.Verdict == "" {
			s.cutOff[address] = *last
		}
	}
}

// warnOfLeftSteps names the steps that killed runs have applied, and that no state has. Call it after an apply that has succeeded. Each
// is named once, because this run then is the last one in the history.
func (s *survey) warnOfLeftSteps(ctx context.Context) {
	addresses := tfhosts.SortedNames(s.cutOff)
	tfhosts.Each(len(addresses), connectsAtOnce, func(i int) {
		address, killed := addresses[i], s.cutOff[addresses[i]]
		titles, err := s.Steps.History.UnknownSteps(ctx, address, killed.Time)
		if err != nil {
			warnAbout(s.Events, "", fmt.Sprintf("cannot check what a killed run has left on %s: %v", address, err), nil)
			return
		}
		if len(titles) > 0 {
			warnAbout(s.Events, "", fmt.Sprintf("the run of %s was cut off, and has left steps on %s that your configuration does not have: %s",
				describeRun(&killed), address, strings.Join(titles, ", ")), tfhosts.Say("tf-hosts does not remove them; if you do not want them, undo them on the host"))
		}
		warn(s.Events, "history.write", s.Steps.History.AddUnchanged(ctx, address))
	})
}

// warnOfLeftKeys names the keys that hosts had in their last deploys, and that have left the setup. They stay, because an earlier
// generation may need them. Each is named once, because this run then is the last one in the history. done has the verdicts of the run.
// A run that has failed or was refused leaves the histories of the other nodes alone: its state may be the wrong one.
func (s *survey) warnOfLeftKeys(ctx context.Context, done map[string]tfhosts.Verdict, hasSucceeded bool) {
	s.asking.Wait()
	var unchanged []string
	for _, name := range tfhosts.SortedNames(s.answers) {
		node, seen := s.nodes[name], s.answers[name]
		last := lastDeploy(seen.History)
		keys, isCompared := s.keys[name]
		knowsKeys := node.Unread() == nil && (isCompared || len(node.Keys) == 0)
		_, hasEntry := done[name]
		if last == nil || !knowsKeys {
			continue
		}
		wanted := tfhosts.PathsOf(keys.files)
		left := slices.DeleteFunc(strings.Split(last.Keys, "\n"), func(path string) bool { return path == "" || slices.Contains(wanted, path) })
		if len(left) == 0 || !hasEntry && !hasSucceeded {
			continue
		}
		warnAbout(s.Events, name, "no longer in the setup, but still on the host: "+strings.Join(left, ", "),
			tfhosts.Advise("to remove it, run this as root there", tfhosts.Shell("rm -f "+shellescape.QuoteCommand(left))))
		if !hasEntry && seen.Runs(node.ConfigIdentity) && ctx.Err() == nil {
			unchanged = append(unchanged, name)
		}
	}
	tfhosts.Each(len(unchanged), connectsAtOnce, func(i int) { s.addUnchangedNode(ctx, unchanged[i]) })
}

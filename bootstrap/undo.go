package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// hostHistory is the history of a host that a proposal changes: that of its node, or that of its steps.
type hostHistory struct {
	host    string
	entries []tfhosts.HistoryEntry
	isNode  bool
}

// mayBeElsewhere reports whether the state of the hosts may be at another address.
func (s *survey) mayBeElsewhere() bool {
	return s.state.Acquaintance != state.KnowsHosts && !s.AllowLost
}

// startsSharedState reports whether the histories of steps count for checkAddress. Several projects can have steps on one host.
func (s *survey) startsSharedState() bool {
	return s.mayBeElsewhere() && s.state.Acquaintance == state.IsNew && s.Origin.State != ""
}

// checkAddress refuses hosts that the state does not know, if they were last changed with a shared state at another address. The verb plan
// only warns, unless a script reads its exit code. The other address comes from a host, so it is in no command.
func (s *survey) checkAddress(histories []hostHistory) error {
	if !s.mayBeElsewhere() {
		return nil
	}
	here := "at " + s.Origin.State
	if s.Origin.State == "" {
		here = "on this machine"
	}
	found := "there is no state " + here
	if s.state.Acquaintance == state.LacksNodes {
		found = "the state " + here + " has none of your nodes"
	}
	if !s.startsSharedState() {
		histories = slices.DeleteFunc(slices.Clone(histories), func(h hostHistory) bool { return !h.isNode })
	}
	for _, name := range tfhosts.SortedNames(s.answers) {
		histories = append(slices.Clip(histories), hostHistory{host: name, entries: s.answers[name].History})
	}
	for _, h := range histories {
		// If a state was moved to somebody's machine, or given up, later entries have no address.
		e := tfhosts.LastEntry(h.entries, func(e tfhosts.HistoryEntry) bool { return e.State != "" || s.Origin.State == "" })
		if e == nil || e.State == s.Origin.State {
			continue
		}
		hint := tfhosts.Advise(`check the address ("state", http_backend, TF_HTTP_ADDRESS); to use this one anyway`, tfhosts.Cmd("apply").With("BOOTSTRAP_ALLOW_LOST_STATE", "1"))
		why := tfhosts.Printable(fmt.Sprintf("%s, but %s changed %q with the state at %s", found, describeRun(e), h.host, e.State))
		if s.Verb.Name == "plan" && !s.args.detailedExitcode {
			warnAbout(s.Events, "", "an apply would stop: "+why, hint)
			return nil
		}
		return tfhosts.WithExit(tfhosts.ExitLostState, hint, errors.New(why))
	}
	return nil
}

// needsOfHistories returns a need for each host whose last deploy came from a commit that the checkout does not contain. If the clone
// does not have that commit at all, only the host vouches for it.
func (s *survey) needsOfHistories(ctx context.Context, histories []hostHistory) (needs []consent.Need) {
	if s.Origin.Commit == "" {
		return nil
	}
	git := checkout{dir: history.GitDir(s.Setup, s.CallerDir), head: s.Origin.Commit}
	relations := map[string]relation{}
	for _, h := range histories {
		if s.Allow.Has(consent.Undo, h.host) {
			continue
		}
		for _, last := range lastDeploys(h.entries, s.Origin.State) {
			for _, e := range equalDeploys(h.entries, last) {
				if _, known := relations[e.Commit]; !known {
					relations[e.Commit] = git.relationTo(ctx, e)
				}
				if relations[e.Commit] == contained {
					last = e
					break
				}
			}
			deploy := fmt.Sprintf("%s deployed commit %.12s", describeRun(last), last.Commit)
			hasStepsOfOthers := last.System == "" && last.State != s.Origin.State
			switch r := relations[last.Commit]; {
			case r != contained && hasStepsOfOthers && !git.has(ctx, last.Commit):
				warnAbout(s.Events, h.host, deploy+" with another state; your clone does not have it, so it counts as another project", nil)
			case r == missing:
				why := fmt.Sprintf("your checkout does not contain the last deploy of %s: %s", h.host, deploy)
				needs = append(needs, consent.Need{Kind: consent.Undo, Host: h.host, Why: why, Alone: h.isNode && !git.has(ctx, last.Commit)})
			case r == cutOff:
				warnAbout(s.Events, h.host, deploy+"; cannot check whether your checkout contains it, because it is not a full clone", tfhosts.Advise("to fetch all commits", tfhosts.Shell("git fetch --unshallow")))
			case last.Dirty && last.Who != s.Origin.Who:
				warnAbout(s.Events, h.host, deploy+" with uncommitted changes, which your checkout may not have", nil)
			}
		}
	}
	return needs
}

// lastDeploy returns the newest entry that has put a configuration on its host, or nil.
func lastDeploy(history []tfhosts.HistoryEntry) *tfhosts.HistoryEntry {
	return tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool { return !e.Rollback && !e.OnlyReboot && !e.Undone() })
}

// lastDeploys returns the last deploy in a history, if it has a commit. Several projects can have steps on one host, so for
// steps it adds the last deploy with this state.
func lastDeploys(history []tfhosts.HistoryEntry, state string) []*tfhosts.HistoryEntry {
	all := []*tfhosts.HistoryEntry{lastDeploy(history)}
	if last := all[0]; last != nil && last.System == "" && last.State != state {
		all = append(all, tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool { return e.System == "" && e.State == state }))
	}
	return slices.DeleteFunc(all, func(e *tfhosts.HistoryEntry) bool { return e == nil || e.Commit == "" })
}

// equalDeploys returns a deploy and, if that has changed nothing, the earlier ones that have left the host in the same way. The
// newest is first. A checkout that contains one of them undoes nothing.
func equalDeploys(history []tfhosts.HistoryEntry, last *tfhosts.HistoryEntry) []*tfhosts.HistoryEntry {
	all := []*tfhosts.HistoryEntry{last}
	for _, e := range slices.Backward(history[:max(0, slices.Index(history, *last))]) {
		if all[len(all)-1].Verdict != tfhosts.Unchanged || e.System != last.System || e.State != last.State || e.Commit == "" || e.Rollback {
			break
		}
		if !e.OnlyReboot {
			all = append(all, &e)
		}
	}
	return all
}

// describeRun returns who made an entry and when, as the subject of a sentence.
func describeRun(e *tfhosts.HistoryEntry) string {
	return fmt.Sprintf("%s (%s)", cmp.Or(e.Who, "somebody"), strings.TrimSuffix(e.Time.UTC().Format("2006-01-02 15:04 UTC")+", "+e.Link, ", "))
}

// stepHistories returns the histories of the hosts on which a proposal changes steps. The refresh has read most of them. A machine that
// is going to change has no history to lose.
func (s *survey) stepHistories(ctx context.Context, p *proposal.Proposal) (histories []hostHistory) {
	checksCommits := s.Origin.Commit != "" && !s.Allow.Has(consent.Undo, "")
	if isNeeded := checksCommits || s.startsSharedState(); !isNeeded || !s.tofu.ServesSteps() {
		return nil
	}
	changes := map[string]proposal.Change{} // one for each address
	for _, c := range p.Of(proposal.Step) {
		key, ssh := loginOf(c.Change)
		isLost := slices.ContainsFunc(c.Awaits, func(name string) bool { return p.Machines[name].Loses != nil && c.IsOn(s.Setup, name) })
		if key == "" || c.Action == "" || c.After["skipped"] == true || isLost {
			continue
		}
		if address := provider.Address(ssh); changes[address].Before == nil { // a new login may not work yet
			changes[address] = c
		}
	}
	known := s.Steps.History.All()
	unread := slices.DeleteFunc(tfhosts.SortedNames(changes), func(address string) bool {
		_, read := known[address]
		return read || s.Verb.Name == "plan"
	})
	tfhosts.Each(len(unread), connectsAtOnce, func(i int) {
		c := changes[unread[i]]
		_, ssh := loginOf(c.Change)
		if c.Unknown["ssh"] == true {
			warnAbout(s.Events, "", fmt.Sprintf("cannot check who changed %s last: its login is not known yet", unread[i]), nil)
		} else if err := s.Steps.History.Read(ctx, ssh, c.After == nil); err != nil && ctx.Err() == nil && !errors.Is(err, tfhosts.ErrNoMachine) {
			warnAbout(s.Events, "", fmt.Sprintf("cannot check who changed %s last: %v", unread[i], err), nil)
		}
	})
	known = s.Steps.History.All()
	for _, address := range tfhosts.SortedNames(changes) {
		histories = append(histories, hostHistory{host: cmp.Or(changes[address].Host, address), entries: known[address]})
	}
	return histories
}

// relation is whether a checkout contains a commit.
type relation int

const (
	contained relation = iota
	missing
	cutOff // unknown: the clone is shallow, or a CI job has no repository
)

// checkout is a Git repository at a commit.
type checkout struct{ dir, head string }

// git returns the output of a command, and whether it succeeded. A partial clone fetches nothing.
func (c checkout) git(ctx context.Context, args ...string) (string, bool) {
	cmd := exec.CommandContext(ctx, "git", args...)
	cmd.Dir, cmd.Env = c.dir, append(os.Environ(), "GIT_NO_LAZY_FETCH=1")
	out, err := cmd.Output()
	return strings.TrimSpace(string(out)), err == nil
}

// has reports whether a commit is anywhere in the repository.
func (c checkout) has(ctx context.Context, commit string) bool {
	_, ok := c.git(ctx, "cat-file", "-e", commit+"^{commit}")
	return ok
}

// reaches reports whether a commit is one of the tips, or an ancestor of one.
func (c checkout) reaches(ctx context.Context, commit string, tips ...string) bool {
	if slices.Contains(tips, commit) {
		return true
	}
	beyond, ok := c.git(ctx, slices.Concat([]string{"rev-list", "--max-count=1", commit, "--not"}, tips, []string{"--"})...)
	return ok && beyond == ""
}

func (c checkout) relationTo(ctx context.Context, deploy *tfhosts.HistoryEntry) relation {
	switch commit := deploy.Commit; {
	case c.reaches(ctx, commit, c.head):
		return contained
	case c.reaches(ctx, c.head, commit): // the checkout is older, however it got there
		return missing
	case c.reaches(ctx, commit, c.rewritten(ctx)...), c.repeats(ctx, deploy):
		return contained
	}
	if shallow, _ := c.git(ctx, "rev-parse", "--is-shallow-repository"); shallow != "false" {
		return cutOff
	}
	return missing
}

// repeats reports whether the files of a deploy were committed again after it, as in a squash merge. An earlier commit with the
// same files does not count, because the deploy may have been a revert to it.
func (c checkout) repeats(ctx context.Context, deploy *tfhosts.HistoryEntry) bool {
	if deploy.Tree == "" {
		return false
	}
	trees, _ := c.git(ctx, "log", "--no-show-signature", "--format=%T", fmt.Sprintf("--max-age=%d", deploy.Time.Unix()+1), c.head, "--")
	return slices.Contains(strings.Fields(trees), deploy.Tree)
}

// rewritten returns the head, and the commits that were amended or rebased in this clone to make it. Other entries of the reflogs
// do not count, such as a branch that was only checked out.
//
// The reflog of a branch also has the work of other worktrees, and knows what "git rebase UPSTREAM BRANCH" has replaced. That of
// HEAD is for branches that were deleted since.
func (c checkout) rewritten(ctx context.Context) []string {
	replaced := c.replacements(ctx, "HEAD")
	maps.Copy(replaced, c.replacements(ctx, "--branches"))
	tips := []string{c.head}
	for have := 0; have < len(tips) && len(replaced) > 0; {
		have = len(tips)
		// Git lists the results that the tips do not reach, and their ancestors.
		beyond, ok := c.git(ctx, slices.Concat([]string{"rev-list"}, tfhosts.SortedNames(replaced), []string{"--not"}, tips, []string{"--"})...)
		for result, old := range replaced {
			if ok && !strings.Contains(beyond, result) {
				tips = append(tips, old)
				delete(replaced, result)
			}
		}
	}
	return tips
}

// replacements returns the commit that each amend or rebase in some reflogs has replaced, by its result.
func (c checkout) replacements(ctx context.Context, refs string) map[string]string {
	log, _ := c.git(ctx, "log", "--walk-reflogs", "--no-show-signature", "--max-count=1000", "--format=%gD %H %gs", refs, "--") // there may be none
	replaced := map[string]string{}
	results, rebased := map[string]string{}, "" // results has the one that replaces the next commit of each reflog
	for line := range strings.Lines(log) {      // the newest is first
		words := strings.SplitN(line+"  ", " ", 3)
		ref, _, _ := strings.Cut(words[0], "@{")
		commit := words[1]
		if result := results[ref]; result != "" && result != commit {
			replaced[result] = commit
		}
		delete(results, ref)
		switch action, _, _ := strings.Cut(words[2], ": "); {
		case strings.HasSuffix(action, "(finish)") && ref == "HEAD":
			rebased = commit
		case strings.HasSuffix(action, "(start)"): // without a result, the rebase was aborted
			results[ref], rebased = rebased, ""
		case strings.HasSuffix(action, "(finish)"), strings.HasSuffix(action, "(amend)") && rebased == "":
			results[ref] = commit
		}
	}
	return replaced
}

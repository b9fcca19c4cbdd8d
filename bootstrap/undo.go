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
	"time"

	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// checkHistories refuses to change hosts if that would undo somebody's work, or start a second state for them. For the verb
// plan, it only warns.
func (s *session) checkHistories(ctx context.Context, histories map[string][]tfhosts.HistoryEntry) error {
	err := s.checkFirstApply(histories)
	if err == nil {
		err = s.checkCommits(ctx, histories)
	}
	if exit, ok := errors.AsType[*tfhosts.ExitError](err); ok && s.Verb.Name == "plan" {
		s.warnAbout("", "an apply would stop: "+err.Error(), exit.Hint)
		return nil
	}
	return cmp.Or(tfhosts.Interrupted(ctx, "while reading the histories; nothing was changed"), err)
}

// checkFirstApply refuses to start a shared state for hosts that have another one. A fresh machine has no other way to notice a
// mistyped address. It also looks at hosts that only the second cycle of a bootstrap would change.
func (s *session) checkFirstApply(histories map[string][]tfhosts.HistoryEntry) error {
	if !s.isFirst {
		return nil
	}
	for _, host := range slices.Concat(tfhosts.SortedNames(histories), tfhosts.SortedNames(s.fleet.answers)) {
		history := slices.Concat(s.fleet.answers[host].History, histories[host])
		if e := tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool { return e.State != "" }); e != nil && e.State != s.Origin.State {
			return tfhosts.WithExit(tfhosts.ExitLostState,
				tfhosts.Advise(`check the address ("state", http_backend, TF_HTTP_ADDRESS); to start a new state there`, tfhosts.Cmd("apply").With("BOOTSTRAP_ALLOW_LOST_STATE", "1")),
				errors.New(tfhosts.Printable(fmt.Sprintf("there is no state at %s, but %s changed %q with the state at %s", s.Origin.State, describeRun(e), host, e.State))))
		}
	}
	return nil
}

// checkCommits refuses to change hosts whose last deploy came from a commit that the checkout does not contain.
func (s *session) checkCommits(ctx context.Context, histories map[string][]tfhosts.HistoryEntry) error {
	if s.Origin.Commit == "" || s.AllowUndo {
		return nil
	}
	git := checkout{dir: history.GitDir(s.Setup, s.CallerDir), head: s.Origin.Commit}
	relations := map[string]relation{}
	var undone []string
	for _, host := range tfhosts.SortedNames(histories) {
		for _, last := range lastDeploys(histories[host], s.Origin.State) {
			if _, known := relations[last.Commit]; !known {
				relations[last.Commit] = git.relationTo(ctx, last)
			}
			deploy := fmt.Sprintf("%s deployed commit %.12s", describeRun(last), last.Commit)
			switch r := relations[last.Commit]; {
			case r != contained && last.System == "" && last.State != s.Origin.State && !git.has(ctx, last.Commit):
				s.warnAbout(host, deploy+" with another state; your clone does not have it, so it counts as another project", nil)
			case r == missing:
				undone = append(undone, host+": "+deploy)
			case r == cutOff:
				s.warnAbout(host, deploy+"; cannot check whether your checkout contains it, because it is not a full clone", tfhosts.Advise("to fetch all commits", tfhosts.Shell("git fetch --unshallow")))
			case last.Dirty && last.Who != s.Origin.Who:
				s.warnAbout(host, deploy+" with uncommitted changes, which your checkout may not have", nil)
			}
		}
	}
	if len(undone) == 0 {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, pullOrUndo+", add --allow-undo to the apply",
		errors.New(tfhosts.Printable("your checkout does not contain the last deploy of "+strings.Join(undone, "; "))))
}

const pullOrUndo = "pull or merge first; if that commit was rewritten in another clone, or to undo it on purpose"

// refuseAlone reports whether the last deploy of a node came from a commit that the clone does not have. Only the host vouches for
// that commit, so it must not stop other hosts: if checkCommits has an objection, only the deploy of this node fails.
func (s *session) refuseAlone(ctx context.Context, node string, entries []tfhosts.HistoryEntry) bool {
	git := checkout{dir: history.GitDir(s.Setup, s.CallerDir)}
	isUnknown := func(e *tfhosts.HistoryEntry) bool { return !git.has(ctx, e.Commit) }
	if s.Origin.Commit == "" || !slices.ContainsFunc(lastDeploys(entries, s.Origin.State), isUnknown) {
		return false
	}
	if err := s.checkCommits(ctx, map[string][]tfhosts.HistoryEntry{node: entries}); err != nil {
		s.warnAbout(node, "will not be deployed: "+err.Error(), tfhosts.Advise(pullOrUndo, tfhosts.Cmd("apply", "--on", node, "--allow-undo")))
		now := time.Now()
		s.fleet.refused[node] = tfhosts.Verdict{
			Node: node, Status: tfhosts.CheckRefused, Code: tfhosts.CheckRefused.ExitCode(), Sentence: err.Error() + "; nothing was changed",
			Hint: pullOrUndo + ", apply with --on " + node + " --allow-undo", Started: now, Ended: now,
		}
	}
	return true
}

// lastDeploys returns the last deploy in a history, if it has a commit. Several projects can have steps on one host, so for
// steps it adds the last deploy with this state.
func lastDeploys(history []tfhosts.HistoryEntry, state string) []*tfhosts.HistoryEntry {
	all := []*tfhosts.HistoryEntry{tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool { return !e.Rollback && !e.OnlyReboot && !e.Undone() })}
	if last := all[0]; last != nil && last.System == "" && last.State != state {
		all = append(all, tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool { return e.System == "" && e.State == state }))
	}
	return slices.DeleteFunc(all, func(e *tfhosts.HistoryEntry) bool { return e == nil || e.Commit == "" })
}

// describeRun returns who made an entry and when, as the subject of a sentence.
func describeRun(e *tfhosts.HistoryEntry) string {
	return fmt.Sprintf("%s (%s)", cmp.Or(e.Who, "somebody"), strings.TrimSuffix(e.Time.UTC().Format("2006-01-02 15:04 UTC")+", "+e.Link, ", "))
}

// stepHistories returns the histories of the hosts on which a plan changes steps, by address. The refresh has read most of them.
func (s *session) stepHistories(ctx context.Context, planned *tofu.Planned) map[string][]tfhosts.HistoryEntry {
	histories := map[string][]tfhosts.HistoryEntry{}
	if !s.tofu.ServesSteps() || !s.isFirst && (s.Origin.Commit == "" || s.AllowUndo) {
		return histories
	}
	changes := map[string]tofu.Change{} // one for each host
	for _, c := range planned.Others {
		if key, ssh := loginOf(c); key != "" && c.Action != "" && c.After["skipped"] != true {
			if address := provider.Address(ssh); changes[address].Before == nil { // a new login may not work yet
				changes[address] = c
			}
		}
	}
	known := s.Steps.Histories()
	unread := slices.DeleteFunc(tfhosts.SortedNames(changes), func(address string) bool {
		_, read := known[address]
		return read || s.Verb.Name == "plan"
	})
	tfhosts.Each(len(unread), connectsAtOnce, func(i int) {
		c := changes[unread[i]]
		_, ssh := loginOf(c)
		if c.Unknown["ssh"] == true {
			s.warnAbout("", fmt.Sprintf("cannot check who changed %s last: its login is not known yet", unread[i]), nil)
		} else if err := s.Steps.ReadHistory(ctx, ssh, c.After == nil); err != nil && ctx.Err() == nil && !errors.Is(err, tfhosts.ErrNoMachine) {
			s.warnAbout("", fmt.Sprintf("cannot check who changed %s last: %v", unread[i], err), nil)
		}
	})
	known = s.Steps.Histories()
	for address := range changes {
		histories[address] = known[address]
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

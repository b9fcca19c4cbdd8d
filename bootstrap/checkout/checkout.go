// Package checkout reads the Git repository of a setup: which deploys it contains, and which files its systems may be built from.
package checkout

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Checkout is a Git repository at a commit. It is safe for concurrent use.
type Checkout struct {
	dir, head, who string

	mu sync.Mutex
	// recent lists the last commits of head, and known has the commits that were compared with it.
	recent *string
	known  decide.Commits
}

// New returns the checkout in a directory. origin has its commit and its user.
func New(dir string, origin tfhosts.Origin) *Checkout {
	return &Checkout{dir: dir, head: origin.Commit, who: origin.Who, known: decide.Commits{}}
}

// Commits returns how the last deploys in a history relate to the checkout. state is the address in tfhosts.Origin.
func (c *Checkout) Commits(ctx context.Context, h decide.History, state string) decide.Commits {
	c.mu.Lock()
	defer c.mu.Unlock()
	commits := decide.Commits{}
	for _, equal := range h.Deploys(state) {
		for _, e := range equal {
			if _, isKnown := c.known[e.Commit]; !isKnown {
				c.known[e.Commit] = c.relationTo(ctx, e)
			}
			commits[e.Commit] = c.known[e.Commit]
			if commits[e.Commit].Contained {
				break
			}
		}
	}
	return commits
}

func (c *Checkout) relationTo(ctx context.Context, deploy *tfhosts.HistoryEntry) decide.Commit {
	switch commit := deploy.Commit; {
	case c.head == "":
		return decide.Commit{Unknown: true}
	case commit == c.head, c.isRecent(ctx, commit), c.reaches(ctx, commit, c.head):
		return decide.Commit{Contained: true}
	case c.reaches(ctx, c.head, commit): // the checkout is older, however it got there
		return decide.Commit{InClone: true, Newer: true}
	case c.reaches(ctx, commit, c.rewritten(ctx)...), c.repeats(ctx, deploy), c.hasReplacedOwn(ctx, deploy):
		return decide.Commit{Contained: true}
	}
	shallow, _ := c.git(ctx, "rev-parse", "--is-shallow-repository")
	return decide.Commit{InClone: c.has(ctx, deploy.Commit), Unknown: shallow != "false"}
}

// isRecent reports whether a commit is one of the last of the checkout. That needs one start of Git for all hosts.
func (c *Checkout) isRecent(ctx context.Context, commit string) bool {
	if c.recent == nil {
		commits, _ := c.git(ctx, "rev-list", "--max-count=5000", c.head, "--")
		c.recent = &commits
	}
	return strings.Contains(*c.recent, commit)
}

// git returns the output of a command, and whether it succeeded. A partial clone fetches nothing.
func (c *Checkout) git(ctx context.Context, args ...string) (string, bool) {
	cmd := exec.CommandContext(ctx, "git", args...)
	cmd.Dir = c.dir
	cmd.Env = append(os.Environ(), "GIT_NO_LAZY_FETCH=1")
	out, err := cmd.Output()
	return strings.TrimSpace(string(out)), err == nil
}

// has reports whether a commit is anywhere in the repository.
func (c *Checkout) has(ctx context.Context, commit string) bool {
	_, ok := c.git(ctx, "cat-file", "-e", commit+"^{commit}")
	return ok
}

// reaches reports whether a commit is one of the tips, or an ancestor of one.
func (c *Checkout) reaches(ctx context.Context, commit string, tips ...string) bool {
	if slices.Contains(tips, commit) {
		return true
	}
	beyond, ok := c.git(ctx, slices.Concat([]string{"rev-list", "--max-count=1", commit, "--not"}, tips, []string{"--"})...)
	return ok && beyond == ""
}

// repeats reports whether the files of a deploy were committed again after it, as in a squash merge. An earlier commit with the
// same files does not count, because the deploy may have been a revert to it.
func (c *Checkout) repeats(ctx context.Context, deploy *tfhosts.HistoryEntry) bool {
	if deploy.Tree == "" {
		return false
	}
	trees, _ := c.git(ctx, "log", "--no-show-signature", "--format=%T", fmt.Sprintf("--max-age=%d", deploy.Time.Unix()+1), c.head, "--")
	return slices.Contains(strings.Fields(trees), deploy.Tree)
}

var changeID = regexp.MustCompile(`\nchange-id \w+\n`)

// hasReplacedOwn reports whether the user has deployed a commit, and has since rewritten it in a way that no reflog names, as "git reset --soft"
// and jujutsu do. Then the checkout has its change ID, or has a newer change of its files while no branch has the commit any more.
func (c *Checkout) hasReplacedOwn(ctx context.Context, deploy *tfhosts.HistoryEntry) bool {
	if deploy.Who != c.who || deploy.Link != "" {
		return false
	}
	header, isInClone := c.git(ctx, "rev-list", "--timestamp", "--header", "--max-count=1", deploy.Commit, "--")
	if !isInClone {
		return false
	}
	committedAt, _, _ := strings.Cut(header, " ")
	newer := []string{"--max-age=" + committedAt, c.head, "--not", deploy.Commit, "--"}
	since, _ := c.git(ctx, append([]string{"rev-list", "--header"}, newer...)...)
	if id := changeID.FindString(header); id != "" && strings.Contains(since, id) {
		return true
	}
	if since == "" || c.reaches(ctx, deploy.Commit, "--branches", "--remotes") {
		return false
	}
	deployed := c.filesOf(ctx, "--max-count=1", deploy.Commit, "--")
	changed := c.filesOf(ctx, newer...)
	return len(deployed) == 0 || slices.ContainsFunc(deployed, func(file string) bool { return slices.Contains(changed, file) })
}

// filesOf returns the files that some commits have changed.
func (c *Checkout) filesOf(ctx context.Context, revisions ...string) []string {
	names, _ := c.git(ctx, append([]string{"log", "--no-show-signature", "--no-renames", "--format=", "--name-only"}, revisions...)...)
	return strings.FieldsFunc(names, func(r rune) bool { return r == '\n' })
}

// rewritten returns the head, and the commits that were amended or rebased in this clone to make it. Other entries of the reflogs
// do not count, such as a branch that was only checked out.
//
// The reflog of a branch also has the work of other worktrees, and knows what "git rebase UPSTREAM BRANCH" has replaced. That of
// HEAD is for branches that were deleted since.
func (c *Checkout) rewritten(ctx context.Context) []string {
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
func (c *Checkout) replacements(ctx context.Context, refs string) map[string]string {
	log, _ := c.git(ctx, "log", "--walk-reflogs", "--no-show-signature", "--max-count=1000", "--format=%gD %H %gs", refs, "--") // there may be none
	replaced := map[string]string{}
	// results has the one that replaces the next commit of each reflog
	results := map[string]string{}
	rebased := ""
	for line := range strings.Lines(log) { // the newest is first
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
			results[ref] = rebased
			rebased = ""
		case strings.HasSuffix(action, "(finish)"), strings.HasSuffix(action, "(amend)") && rebased == "":
			results[ref] = commit
		}
	}
	return replaced
}

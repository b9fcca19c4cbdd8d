package bootstrap

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// inGit runs a script in a directory, and returns its output. The function c commits a new file.
func inGit(t testing.TB, dir, script string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", `c() { echo "$1" >"$1"; git add "$1"; git commit -qm "$1"; }`+"\n"+script)
	cmd.Dir, cmd.Stderr = dir, &strings.Builder{}
	cmd.Env = append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null", "GIT_AUTHOR_NAME=a", "GIT_AUTHOR_EMAIL=a@example.org", "GIT_COMMITTER_NAME=a", "GIT_COMMITTER_EMAIL=a@example.org")
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, cmd.Stderr)
	}
	return strings.TrimSpace(string(out))
}

func TestSlowWhetherACheckoutContainsACommit(t *testing.T) {
	t.Parallel()
	// Each script begins at the deployed commit, on the branch main. The branch other has forked before it.
	const clone = `mv .git ../origin; rm -r ./*; git clone -q `
	for script, want := range map[string]relation{
		":":                            contained,
		"c newer":                      contained,
		"git commit -q --amend -m new": contained,
		"git commit -q --amend -m new; git rebase -q other; c more":                                                     contained,
		"c more; git pull -q --rebase . other":                                                                          contained,
		"git rebase -q other; git checkout -q other; git merge -q main":                                                 contained,
		"git checkout -q other; git rebase -q other main":                                                               contained,
		"git rebase -q other; git checkout -q other; git merge -q main; git branch -qD main":                            contained,
		"git checkout -q other; git worktree add -q ../w main; git -C ../w commit -q --amend -m new; git merge -q main": contained,
		"git checkout -qb side HEAD~; c side; git checkout -q main; git rebase -q other side":                           missing,
		"git reset -q --hard HEAD~":                                                                                     missing,
		"git checkout -q HEAD~":                                                                                         missing,
		"git rebase -q --onto HEAD~ HEAD":                                                                               missing,
		"git reset -q --hard HEAD~; c instead":                                                                          missing,
		"git checkout -q other; git commit -q --amend -m new":                                                           missing,
		"git commit -q --amend -m new; git checkout -q other":                                                           missing,
		"git rebase -q -x false other || git rebase --abort; git checkout -q other":                                     missing,
		clone + `--single-branch -b other "file://$PWD/../origin" .`:                                                    missing,
		"c newer; " + clone + `--depth 1 "file://$PWD/../origin" .`:                                                     cutOff,
		"c newer; " + clone + `--depth 2 "file://$PWD/../origin" .`:                                                     contained,
		clone + `--depth 2 "file://$PWD/../origin" .; git reset -q --hard origin/main~`:                                 missing,
		`GIT_COMMITTER_DATE=2090-01-01T00:00 git commit -q --amend -m new; ` + clone + `"file://$PWD/../origin" .`:      contained,
		`GIT_COMMITTER_DATE=2020-01-01T00:00 git commit -q --amend -m old; ` + clone + `"file://$PWD/../origin" .`:      missing,
	} {
		dir := filepath.Join(t.TempDir(), "clone")
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		deployed := inGit(t, dir, "git init -qb other; c first; git branch main; c aside; git checkout -q main; c deployed; git rev-parse HEAD")
		entry := &tfhosts.HistoryEntry{Origin: tfhosts.Origin{Commit: deployed, Tree: inGit(t, dir, "git rev-parse HEAD^{tree}")}, Time: time.Now()}
		head := inGit(t, dir, "{ "+script+"; } >&2; git rev-parse HEAD")
		if got := (checkout{dir, head}).relationTo(t.Context(), entry); got != want {
			t.Errorf("after %q: relation %d, want %d", script, got, want)
		}
	}
}

func TestProjectsShareTheHostOfACircuit(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	older := inGit(t, dir, "git init -q; c older; git rev-parse HEAD")
	newer, unknown := inGit(t, dir, "c newer; git rev-parse HEAD"), strings.Repeat("a", 40)
	s := &survey{graph: &graph{Config: &Config{Setup: &tfhosts.Setup{Dir: dir}, Origin: tfhosts.Origin{Commit: older, State: "ours"}}}}
	steps := func(state, commit string) tfhosts.HistoryEntry {
		return tfhosts.HistoryEntry{Origin: tfhosts.Origin{Commit: commit, State: state}}
	}
	node := steps("theirs", unknown)
	node.System = "/nix/store/other"
	for _, c := range []struct {
		history []tfhosts.HistoryEntry
		stops   bool
	}{
		{[]tfhosts.HistoryEntry{steps("ours", older), steps("theirs", unknown)}, false},
		{[]tfhosts.HistoryEntry{steps("ours", unknown), steps("theirs", older)}, true},
		{[]tfhosts.HistoryEntry{steps("theirs", newer)}, true},
		{[]tfhosts.HistoryEntry{node}, true},
	} {
		if needs := s.needsOfHistories(t.Context(), []hostHistory{{host: "web", entries: c.history}}); (needs != nil) != c.stops {
			t.Errorf("after %+v: %v", c.history, needs)
		}
	}
}

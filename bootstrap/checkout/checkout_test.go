package checkout

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/checkout/checkouttest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestSlowWhetherACheckoutContainsACommit(t *testing.T) {
	t.Parallel()
	// Each script begins at the deployed commit, on the branch main. The branch other has forked before it.
	const clone = `mv .git ../origin; rm -r ./*; git clone -q `
	const contained, missing, cutOff = "contained", "missing", "unknown"
	for script, want := range map[string]string{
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
		deployed := checkouttest.Run(t, dir, "git init -qb other; c first; git branch main; c aside; git checkout -q main; c deployed; git rev-parse HEAD")
		entry := &tfhosts.HistoryEntry{Origin: tfhosts.Origin{Commit: deployed, Tree: checkouttest.Run(t, dir, "git rev-parse HEAD^{tree}")}, Time: time.Now()}
		head := checkouttest.Run(t, dir, "{ "+script+"; } >&2; git rev-parse HEAD")
		if got := New(dir, tfhosts.Origin{Commit: head, Who: "me"}).relationTo(t.Context(), entry); got.Contained != (want == contained) || got.Unknown != (want == cutOff) {
			t.Errorf("after %q: relation %+v, want %s", script, got, want)
		}
	}
}

func TestOwnRewrittenCommit(t *testing.T) {
	t.Parallel()
	const squash = "git reset -q --soft HEAD~; c more"
	// withID gives HEAD the header with which jujutsu follows a change.
	const withID = `; git reset -q $(git cat-file commit HEAD | awk '1; /^committer/ { print "change-id kkk" }' | git hash-object -t commit -w --stdin)`
	for _, row := range []struct {
		who, script string
		want        bool
	}{
		{"me", squash, true},
		{"ann", squash, false},
		{"me", "git branch hotfix; " + squash, false},
		{"me", "git update-ref refs/remotes/origin/main HEAD; " + squash, false},
		{"me", "git update-ref refs/remotes/origin/main HEAD; " + squash + withID, true},
		{"me", "git update-ref refs/jj/keep/1 HEAD; " + squash, true},
		{"me", "git reset -q --hard HEAD~", false},
		{"me", "git reset -q --hard HEAD~; c unrelated", false},
		{"me", "export GIT_COMMITTER_DATE=2020-01-01T00:00; " + squash, false},
	} {
		dir := t.TempDir()
		deployed := checkouttest.Run(t, dir, "git init -q; c first; c deployed"+withID+"; git rev-parse HEAD")
		head := checkouttest.Run(t, dir, row.script+"; git rev-parse HEAD")
		entry := &tfhosts.HistoryEntry{Origin: tfhosts.Origin{Commit: deployed, Who: row.who}}
		if got := New(dir, tfhosts.Origin{Commit: head, Who: "me"}).relationTo(t.Context(), entry); got.Contained != row.want {
			t.Errorf("%+v: got %+v", row, got)
		}
	}
}

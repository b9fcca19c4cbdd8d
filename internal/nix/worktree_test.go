package nix

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// withSubmodule returns a new repository with the files a and link, and the submodule "my sub", which has the file b.
func withSubmodule(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	shell(t, dir, `git init -q; echo ONE >a; ln -s a link; git init -q 'my sub'
		(cd 'my sub'; echo 1 >b; git add .; git commit -qm a); git add .; git commit -qm a`)
	return dir
}

func TestHashOfAWorkTree(t *testing.T) {
	t.Parallel()
	dir, cache := withSubmodule(t), t.TempDir()
	hash := func(now time.Time) string {
		t.Helper()
		hash, err := hashWorkTree(t.Context(), cache, dir, now)
		if err != nil {
			t.Fatal(err)
		}
		return hash
	}
	before := hash(time.Now().Add(-time.Hour))
	if entries, err := os.ReadDir(cache); err != nil || len(entries) > 0 {
		t.Errorf("the times of files that have just changed are trusted: %v, %v", entries, err)
	}
	later := time.Now().Add(time.Hour)
	for _, step := range []struct {
		script  string
		changes bool
	}{
		{"touch a; echo >untracked; echo >'my sub/untracked'", false},
		{"echo 'a filter=c' >.git/info/attributes; git config filter.c.smudge 'tr A-Z a-z'; rm a; git checkout -q a", true},
		{"git add a", false},
		{"chmod +x a", true},
		{"ln -sf absent link", true},
		{"git mv link renamed", true},
		{"git add -N untracked", true},
		{"cd 'my sub'; echo 2 >b; git commit -qam b", true},
		{"git add 'my sub'", true},
		{"rm -rf 'my sub'; mkdir 'my sub'", true},
		{"git update-index --assume-unchanged a; touch -r a time; echo two >a; touch -r time a", true},
		{"rm a", true},
		{"mkfifo a", true},
	} {
		shell(t, dir, step.script)
		after := hash(later)
		if changed := after != before; changed != step.changes {
			t.Errorf("%s: the hash has changed: %t", step.script, changed)
		}
		before = after
	}
	shell(t, cache, `for entry in *; do echo '{"work_tree":"cached"}' >$entry; done`)
	if hash(later) != "cached" {
		t.Error("unchanged files are read again")
	}
}

func TestTrackedFilesInAHook(t *testing.T) {
	dir := withSubmodule(t)
	t.Setenv("GIT_INDEX_FILE", filepath.Join(dir, ".git/index"))
	files, err := trackedFiles(t.Context(), dir)
	if err != nil || len(files) != 4 || files[3].path != filepath.Join(dir, "my sub/b") {
		t.Errorf("%v, %v; want the file of the submodule", files, err)
	}
}

func TestHintCommitsASubmodule(t *testing.T) {
	t.Parallel()
	dir := withSubmodule(t)
	hintNow := func() (hint tfhosts.Hint) {
		New(Config{Events: func(e tfhosts.Event) { hint = e.Hint }}).warnOfSubmodules(t.Context(), dir)
		return hint
	}
	for script, commands := range map[string]int{
		"echo >untracked":             0,
		"echo >>b":                    2,
		"echo >>b; git commit -qam b": 1,
		"echo >>b; git commit -qam b; cd ..; git add .": 1,
	} {
		shell(t, filepath.Join(dir, "my sub"), script)
		hint := hintNow()
		for _, advice := range hint {
			shell(t, dir, advice.Command.String())
		}
		if left := hintNow(); len(hint) != commands || left != nil {
			t.Errorf("%s: the hint is %q, and after it %q", script, hint, left)
		}
	}
}

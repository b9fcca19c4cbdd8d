package nix

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"al.essio.dev/pkg/shellescape"
	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Nix copies only the files of a flake that Git tracks.

// untracked finds the file that is missing in Nix's copy of a flake. Nix 2.28 and newer mention Git, and Lix has its own
// message for flake.nix.
var untracked = regexp.MustCompile(`'/nix/store/[0-9a-z]{32}-source/([^']+)'|Path '([^']+)' in the repository .* is not tracked by Git|` +
	`does not contain a '/?([^']*flake\.nix)' file`)

// explainUntracked adds the reason and the way out to an error about a file that exists, but is not in Nix's copy of the flake.
func (c *Client) explainUntracked(ctx context.Context, dir, flake string, err error) error {
	failed, ok := errors.AsType[*commandError](err)
	if !ok {
		return err
	}
	message, _ := parseError(failed.stderr)
	missing := untracked.FindStringSubmatch(strings.Join(slices.DeleteFunc(message, func(line string) bool { return strings.HasPrefix(line, "       at ") }), "\n"))
	flake, _, _ = strings.Cut(flake, "?")
	if missing == nil || flake == "" || strings.Contains(flake, ":") {
		return err
	}
	if !filepath.IsAbs(flake) {
		flake = filepath.Join(dir, flake)
	}
	top, file := repositoryOf(flake), strings.Join(missing[1:], "")
	if top == "" || isMissing(filepath.Join(top, file)) {
		return err
	}
	reason, hint := c.whyLeftOut(ctx, top, file)
	if reason == "" {
		return err
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, fmt.Errorf("%s (%w)", reason, err))
}

// repositoryOf returns the top of the innermost Git repository that has a path, or "".
func repositoryOf(path string) string {
	for ; isMissing(filepath.Join(path, ".git")); path = filepath.Dir(path) {
		if path == filepath.Dir(path) {
			return ""
		}
	}
	return path
}

// git returns a command of Git for a hint.
func git(dir string, args ...string) tfhosts.Command {
	return tfhosts.Shell(shellescape.QuoteCommand(slices.Concat([]string{"git", "-C", dir}, args)))
}

// whyLeftOut returns why Nix does not copy a file of the repository at top, or "" if it does not know.
func (c *Client) whyLeftOut(ctx context.Context, top, file string) (reason string, _ tfhosts.Hint) {
	ask := func(dir string, args ...string) string { // a failure means no
		res, _ := c.runIn(ctx, dir, append([]string{"git"}, args...), nil)
		return res.stdout
	}
	inner := repositoryOf(filepath.Join(top, file))
	nested, _ := filepath.Rel(top, inner) // both are absolute
	own, _ := filepath.Rel(inner, filepath.Join(top, file))
	isTracked := ask(inner, "ls-files", "--", own) != ""
	switch {
	case inner != top && !strings.HasPrefix(ask(top, "ls-files", "--stage", "--", nested), submoduleMode):
		return fmt.Sprintf("%s is in %s, which is another Git repository", file, nested),
			tfhosts.Say("make it an input of the flake, or remove its .git and add its files to this repository")
	case inner != top && isTracked:
		return fmt.Sprintf("%s is in the submodule %s, and a flake contains submodules only on request", file, nested),
			tfhosts.Say(`in the setup file, write ".?submodules=1#" in place of ".#"; with Nix 2.27 or newer, you can add "inputs.self.submodules = true;" to flake.nix instead`)
	case !isTracked && ask(inner, "check-ignore", "--", own) != "":
		return fmt.Sprintf("git ignores %s, and a flake contains only tracked files", file),
			tfhosts.Advise("unless it has a secret, which everybody could read in the Nix store", git(inner, "add", "-N", "-f", own))
	case !isTracked:
		return fmt.Sprintf("git does not track %s, and a flake contains only tracked files", file), tfhosts.Advise("", git(inner, "add", "-N", own))
	}
	for path := file; path != "."; path = filepath.Dir(path) {
		if strings.HasSuffix(ask(top, "check-attr", "export-ignore", "--", path), ": set\n") {
			return fmt.Sprintf("%s has the attribute export-ignore, for which some versions of Nix leave it out", path), tfhosts.Say("remove that attribute from .gitattributes")
		}
	}
	return "", nil
}

// warnOfUnseenFiles warns about files that Nix may see differently than the user, once for each flake of some evaluations.
func (r *identification) warnOfUnseenFiles(ctx context.Context, evaluations []*evaluation) {
	for _, e := range evaluations {
		flake := e.attr.flake
		if _, done := r.warned.LoadOrStore("unseen files of "+flake, true); done || flake == "" {
			continue
		}
		r.warnUntracked(ctx, flake)
		for _, tree := range r.workTrees(r.loadFlake(ctx, r.dir, flake).metadata) {
			if tree.Submodules && tree.Rev != "" { // Nix takes the tree for clean
				r.warnOfSubmodules(ctx, tree.local())
			}
		}
	}
}

// changedSubmodule matches a submodule in "git status --porcelain=v2". The first group is "M" if its files have uncommitted changes.
var changedSubmodule = regexp.MustCompile(`^1 .. S.(.). (?:\S+ ){5}(.*)$`)

// warnOfSubmodules warns about each submodule that differs from the last commit of the repository at top. Staging it is not
// enough: with inputs.self.submodules, Determinate Nix still uses the old commit.
func (c *Client) warnOfSubmodules(ctx context.Context, top string) {
	res, err := c.runIn(ctx, top, []string{"git", "--no-optional-locks", "status", "-z", "--porcelain=v2", "--untracked-files=no", "--ignore-submodules=untracked"}, nil)
	if err != nil { // a bare repository has no changes
		return
	}
	for entry := range strings.SplitSeq(res.stdout, "\x00") {
		m := changedSubmodule.FindStringSubmatch(entry)
		if m == nil {
			continue
		}
		name := m[2]
		var hint tfhosts.Hint
		if m[1] == "M" {
			hint = tfhosts.Advise("commit its files", git(filepath.Join(top, name), "commit", "-am", "Update"))
		}
		hint = hint.Advise("commit the submodule", git(top, "commit", "-m", "Update "+name, "--", name))
		c.warnOnce(fmt.Sprintf("the submodule %s differs from the last commit, and some versions of Nix ignore that", name), hint...)
	}
}

// warnUntracked warns about files that Git does not track, overlooks or filters, although the evaluation may succeed. Without Git or
// a repository, there is nothing to warn about.
func (r *identification) warnUntracked(ctx context.Context, flake string) {
	if strings.Contains(flake, ":") {
		return
	}
	dir, _, _ := strings.Cut(flake, "?")
	if !filepath.IsAbs(dir) {
		dir = filepath.Join(r.dir, dir)
	}
	// With --directory, Git does not list the files of a directory in which it tracks nothing.
	res, err := r.runIn(ctx, dir, []string{"git", "ls-files", "-z", "-v", "--cached", "--others", "--exclude-standard", "--directory"}, nil)
	if err != nil {
		return
	}
	var added, hidden []string
	for entry := range strings.SplitSeq(res.stdout, "\x00") {
		switch tag, file, _ := strings.Cut(entry, " "); {
		case tag == "?" && strings.HasSuffix(file, ".nix"):
			added = append(added, file)
		case tag == "h", tag == "s", tag == "S":
			hidden = append(hidden, file)
		}
	}
	if len(added) > 0 { // a flake that imports all files of a directory does not notice
		text := fmt.Sprintf("git does not track %s, so Nix ignores %s", english.Plural(len(added), "new Nix file", ""), english.PluralWord(len(added), "it", "them"))
		r.cfg.Events.Warn("identify", text, tfhosts.Advise("to fix this", git(dir, append([]string{"add", "-N"}, added...)...))...)
	}
	source := r.loadFlake(ctx, r.dir, flake)
	for _, file := range source.differing(dir, hidden) {
		r.cfg.Events.Warn("identify", fmt.Sprintf("Nix may not see your changes of %s, because git was told to overlook them", file),
			tfhosts.Advise("to fix this", git(dir, "update-index", "--no-assume-unchanged", file)).Advise("and", git(dir, "update-index", "--no-skip-worktree", file))...)
	}
	res, err = r.runIn(ctx, dir, []string{"git", "ls-files", "-z", "--", ".", ":(exclude,attr:!filter)", ":(exclude,attr:-filter)"}, nil)
	if err != nil {
		return
	}
	if files := source.differing(dir, strings.Split(res.stdout, "\x00")); len(files) > 0 {
		r.cfg.Events.Warn("identify", fmt.Sprintf("Nix may see %s as committed, without the Git filter such as LFS or git-crypt", tfhosts.SomeOf(files)),
			tfhosts.Say(`to use the files of the work tree, write "path:.#" in place of ".#" in the setup file, which copies all files to the Nix store`)...)
	}
}

// differing returns those of some files in the directory of a flake that have another content in Nix's copy. Nix 2.34 can read
// the work tree in spite of that copy. Versions that make no copy read the work tree.
func (f *flakeSource) differing(dir string, files []string) []string {
	copied := storeRoot.FindString(f.Path)
	return slices.DeleteFunc(files, func(file string) bool {
		ours, err := os.ReadFile(filepath.Join(dir, file))
		theirs, missing := os.ReadFile(filepath.Join(copied, f.Resolved.Dir, file))
		return copied == "" || err != nil || missing != nil || bytes.Equal(ours, theirs)
	})
}

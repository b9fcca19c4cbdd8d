package nix

import (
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

// untracked finds the file that is missing in Nix's copy of a flake. Nix 2.28 and newer mention Git.
var untracked = regexp.MustCompile(`'/nix/store/[0-9a-z]{32}-source/([^']+)'|Path '([^']+)' in the repository .* is not tracked by Git`)

// explainUntracked adds a hint to an error about a file that exists, but that Git does not track.
func explainUntracked(dir, flake string, err error) error {
	failed, ok := errors.AsType[*commandError](err)
	if !ok {
		return err
	}
	message, _ := parseError(failed.stderr)
	missing := untracked.FindStringSubmatch(strings.Join(slices.DeleteFunc(message, func(line string) bool { return strings.HasPrefix(line, "       at ") }), "\n"))
	if missing == nil || flake == "" || strings.Contains(flake, ":") {
		return err
	}
	file := missing[1] + missing[2]
	if !filepath.IsAbs(flake) {
		flake = filepath.Join(dir, flake)
	}
	for top := flake; ; top = filepath.Dir(top) {
		if _, gitErr := os.Lstat(filepath.Join(top, ".git")); gitErr == nil {
			if _, fileErr := os.Lstat(filepath.Join(top, file)); fileErr == nil {
				return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("", tfhosts.Shell(fmt.Sprintf("git -C %s add -N %s", shellescape.Quote(top), shellescape.Quote(file)))),
					fmt.Errorf("git does not track %s, and a flake contains only tracked files (%w)", file, err))
			}
			return err
		}
		if top == filepath.Dir(top) {
			return err
		}
	}
}

// warnUntracked warns once about new Nix files beside files that Git tracks. Nix leaves them out, and a
// flake that imports all files of a directory does not notice. Without Git or a repository, there is
// nothing to warn about.
func (r *identification) warnUntracked(ctx context.Context, flake string) {
	if _, done := r.warned.LoadOrStore("untracked files of "+flake, true); done || strings.Contains(flake, ":") {
		return
	}
	if !filepath.IsAbs(flake) {
		flake = filepath.Join(r.dir, flake)
	}
	// With --directory, Git does not list the files of a directory in which it tracks nothing.
	res, err := r.runIn(ctx, flake, []string{"git", "ls-files", "-z", "--others", "--exclude-standard", "--directory"}, nil)
	if err != nil {
		return
	}
	var quoted []string
	for file := range strings.SplitSeq(res.stdout, "\x00") {
		if strings.HasSuffix(file, ".nix") {
			quoted = append(quoted, shellescape.Quote(file))
		}
	}
	if len(quoted) == 0 {
		return
	}
	text := fmt.Sprintf("git does not track %s, so Nix ignores %s", english.Plural(len(quoted), "new Nix file", ""), english.PluralWord(len(quoted), "it", "them"))
	r.cfg.Events.Warn("identify", text, tfhosts.Advise("to fix this", tfhosts.Shell("git -C "+shellescape.Quote(flake)+" add -N "+strings.Join(quoted, " ")))...)
}

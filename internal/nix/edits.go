package nix

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/rogpeppe/go-internal/diff"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const (
	// LargestText is the size in bytes of the largest file whose lines are compared.
	LargestText = 40 << 10
	// linesShown limits the lines of one edit.
	linesShown = 30
)

// Texts has the contents of files, by their paths in the store.
type Texts map[string]string

// OwnFiles returns where a system has units, scripts and configuration files that another closure lacks. NixOS writes each of them to a small
// store path without a version.
func OwnFiles(system string, closure, other []Path) (roots []string) {
	shared := map[string]bool{}
	for _, p := range other {
		shared[p.Path] = true
	}
	for _, p := range closure {
		name, version := p.Package()
		isWritten := version == "" && !isGlue(name) || strings.HasPrefix(name, "unit-script-")
		switch {
		case shared[p.Path]:
		case p.Path == system:
			roots = append(roots, system+"/etc")
		case isWritten && p.NarSize <= 2*LargestText:
			roots = append(roots, p.Path)
		}
	}
	return roots
}

// ReadTexts reads the small files below some roots on this machine. It follows no link.
func ReadTexts(roots []string) (Texts, error) {
	texts := Texts{}
	read := func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		info, err := entry.Info()
		if err != nil || info.Size() > LargestText {
			return err
		}
		content, err := os.ReadFile(path)
		texts[path] = string(content)
		return err
	}
	for _, root := range roots {
		err := filepath.WalkDir(root, read)
		lacksEtc := errors.Is(err, fs.ErrNotExist) && !IsStorePath(root)
		if err != nil && !lacksEtc {
			return nil, err
		}
	}
	return texts, nil
}

// Edits compares the files of two systems line by line. A file that only refers to other builds or versions of the same packages has not changed.
func Edits(before, after Texts) (edits []tfhosts.Edit) {
	was := before.byName()
	is := after.byName()
	for _, name := range tfhosts.Sorted(append(tfhosts.SortedNames(was), tfhosts.SortedNames(is)...)) {
		lines := changedLines(joinExcept(was[name], is[name]), joinExcept(is[name], was[name]))
		if more := len(lines) - linesShown; more > 1 {
			lines = append(lines[:linesShown], fmt.Sprintf("(%d more lines)", more))
		}
		if len(lines) > 0 {
			edits = append(edits, tfhosts.Edit{File: name, Lines: lines})
		}
	}
	return edits
}

// joinExcept joins the files of one name, such as a unit of the system and one of users, without those that others has too.
func joinExcept(texts, others []string) string {
	own := slices.DeleteFunc(slices.Sorted(slices.Values(texts)), func(text string) bool { return slices.Contains(others, text) })
	return strings.Join(own, "\n") + "\n"
}

// byName returns the comparable contents of the text files, by names that stay the same in every system.
func (texts Texts) byName() map[string][]string {
	all := map[string][]string{}
	for path, text := range texts {
		if utf8.ValidString(text) && !strings.ContainsRune(text, 0) {
			all[nameOfFile(path)] = append(all[nameOfFile(path)], withoutNoise(text))
		}
	}
	return all
}

// nameOfFile returns, for example, "sshd.service" for /nix/store/HASH-unit-sshd.service/sshd.service.
func nameOfFile(path string) string {
	root, inside, _ := strings.Cut(strings.TrimPrefix(path, DefaultStore+"/"), "/")
	name, _ := Path{Path: root}.Package()
	switch {
	case inside == "":
		return strings.TrimPrefix(name, "etc-")
	case strings.HasSuffix(name, filepath.Base(inside)):
		return filepath.Base(inside)
	case strings.HasPrefix(name, "nixos-system-"):
		return "/" + inside
	}
	return name + "/" + inside
}

var pathInText = regexp.MustCompile(DefaultStore + `/[0-9a-z]{32}-[\w+.-]+`)

// withoutNoise removes hashes and versions from the store paths in a text. It also gives each value of JSON its own line.
func withoutNoise(text string) string {
	var indented bytes.Buffer
	if json.Indent(&indented, []byte(text), "", "  ") == nil {
		text = indented.String()
	}
	return pathInText.ReplaceAllStringFunc(text, func(path string) string {
		name, _ := Path{Path: path}.Package()
		return "…-" + name
	})
}

// changedLines returns the removed and added lines that are not blank.
func changedLines(before, after string) (lines []string) {
	_, hunks, _ := strings.Cut(string(diff.Diff("old", []byte(before), "new", []byte(after))), "\n@@")
	for line := range strings.Lines(hunks) {
		if (line[0] == '-' || line[0] == '+') && strings.TrimSpace(line[1:]) != "" {
			lines = append(lines, tfhosts.ShortLine(line[:1]+" "+strings.TrimRight(line[1:], " \n")))
		}
	}
	return lines
}

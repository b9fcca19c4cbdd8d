package nix

import (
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
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const (
	// LargestText is the size in bytes of the largest file whose lines are compared.
	LargestText = 40 << 10
	// linesShown limits the lines of a file that is new or removed.
	linesShown = 30
)

// Texts has the contents of files, by their paths in the store.
type Texts map[string]string

// linksFile is the name under which Texts has all links of a store path, one on each line.
const linksFile = "(links)"

// AddFile adds a file with its mode, which in the store is only one bit. Of a file above LargestText, it adds only the size.
func (texts Texts) AddFile(path string, content []byte, size int64, isExecutable bool) {
	texts[path] = string(content)
	if size > LargestText {
		texts[path] = fmt.Sprintf("(%d bytes, too large to show)", size)
	}
	if isExecutable {
		texts[path] = "(executable)\n" + texts[path]
	}
}

// AddLinks adds symbolic links. targets has them by their paths.
func (texts Texts) AddLinks(targets map[string]string) {
	byRoot := map[string][]string{}
	for path, target := range targets {
		root, inside, _ := strings.Cut(strings.TrimPrefix(path, DefaultStore+"/"), "/")
		byRoot[root] = append(byRoot[root], inside+" -> "+target)
	}
	for root, lines := range byRoot {
		slices.Sort(lines)
		texts[DefaultStore+"/"+root+"/"+linksFile] = strings.Join(lines, "\n")
	}
}

// OwnFiles returns where a system has units, scripts and configuration files that another closure lacks. NixOS writes each of them to a small
// store path without a version, and links to them from a few large ones.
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
		case p.Path == system, hasOwnFiles(name):
			roots = append(roots, p.Path)
		case name == "system-path":
			roots = append(roots, p.Path+"/bin")
		case isWritten && p.NarSize <= 2*LargestText:
			roots = append(roots, p.Path)
		}
	}
	return roots
}

// hasOwnFiles reports whether a store path with this name has settings that are in no other, although it changes with nearly every system.
func hasOwnFiles(name string) bool {
	return slices.Contains([]string{"etc", "activate", "system-units", "user-units"}, name)
}

// ReadTexts reads the files and links below some roots on this machine. It follows no link.
func ReadTexts(roots []string) (Texts, error) {
	texts := Texts{}
	targets := map[string]string{}
	read := func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		if entry.Type() == fs.ModeSymlink {
			targets[path], err = os.Readlink(path)
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		var content []byte
		if info.Size() <= LargestText {
			content, err = os.ReadFile(path)
		}
		texts.AddFile(path, content, info.Size(), info.Mode()&0o100 != 0)
		return err
	}
	for _, root := range roots {
		err := filepath.WalkDir(root, read)
		lacksBin := errors.Is(err, fs.ErrNotExist) && !IsStorePath(root)
		if err != nil && !lacksBin {
			return nil, err
		}
	}
	texts.AddLinks(targets)
	return texts, nil
}

// Edits compares the files of two systems line by line. A file that only refers to other builds or versions of the same packages has not changed.
// A unit that is new or removed appears only by its name, without its scripts and links.
func Edits(before, after Texts) (edits []tfhosts.Edit) {
	was := before.byName()
	is := after.byName()
	all := compare(was, is)
	isWhole := func(name string) bool { return was[name] == nil || is[name] == nil }
	units := map[string]bool{}
	for _, e := range all {
		if isWhole(e.File) && unitName.MatchString(e.File) {
			units[filepath.Base(e.File)] = true
		}
	}
	for _, e := range all {
		switch name := filepath.Base(e.File); {
		case name == linksFile:
			e.Lines = slices.DeleteFunc(e.Lines, func(line string) bool { return units[filepath.Base(line)] })
		case !isWhole(e.File):
		case units[name] && was[e.File] == nil:
			e.Lines = []string{"+ (a new unit)"}
		case units[name]:
			e.Lines = []string{"- (the whole unit)"}
		case units[scriptOfUnit.ReplaceAllLiteralString(name, ".service")]:
			e.Lines = nil
		case len(e.Lines) > linesShown+1:
			e.Lines = append(e.Lines[:linesShown], fmt.Sprintf("(%d more lines)", len(e.Lines)-linesShown))
		}
		if len(e.Lines) > 0 {
			edits = append(edits, e)
		}
	}
	return edits
}

var (
	unitName     = regexp.MustCompile(`\.(service|socket|timer|target|path|mount|automount|slice)$`)
	scriptOfUnit = regexp.MustCompile(`(-pre|-post)?-(start|stop|reload)$`)
)

// compare returns all changed lines between the files of two systems, which are keyed by name.
func compare(was, is map[string][]string) (edits []tfhosts.Edit) {
	for _, name := range tfhosts.Sorted(append(tfhosts.SortedNames(was), tfhosts.SortedNames(is)...)) {
		repeatsOthers := name == "/boot.json" || name == "/dry-activate" || name == "/nixos-version"
		if lines := changedLines(joinExcept(was[name], is[name]), joinExcept(is[name], was[name])); len(lines) > 0 && !repeatsOthers {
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
	case strings.HasPrefix(name, "nixos-system-"), name == "etc":
		return "/" + inside
	}
	return name + "/" + inside
}

var pathInText = regexp.MustCompile(DefaultStore + `/[0-9a-z]{32}-[\w+.-]+`)

// withoutNoise removes hashes and versions from the store paths in a text. It also gives each value of JSON its own line.
func withoutNoise(text string) string {
	if json.Valid([]byte(text)) {
		text = strings.Join(linesOfJSON("", gjson.Parse(text), 0), "\n")
	}
	return pathInText.ReplaceAllStringFunc(text, func(path string) string {
		name, _ := Path{Path: path}.Package()
		return "…-" + name
	})
}

// linesOfJSON returns a line for each value. A small object with a name, such as a user or a group, stays on one line, so that a change shows whom
// it concerns. So does everything that is deeply nested, because the indentation of a hostile file could fill the memory.
func linesOfJSON(label string, value gjson.Result, depth int) []string {
	const deepest, smallObject = 12, 1000
	start := strings.Repeat("  ", depth) + label
	isNamed := depth > 0 && len(value.Raw) <= smallObject && value.Get("name").Exists()
	if value.Type != gjson.JSON || isNamed || depth == deepest {
		return []string{start + gjson.Get(value.Raw, "@ugly").Raw}
	}
	lines := []string{start + value.Raw[:1]}
	for key, member := range value.ForEach {
		lines = append(lines, linesOfJSON(strings.TrimPrefix(key.Raw+": ", ": "), member, depth+1)...)
	}
	return lines
}

// changedLines returns the removed and added lines that are not blank.
func changedLines(before, after string) (lines []string) {
	_, hunks, _ := strings.Cut(string(diff.Diff("old", []byte(before), "new", []byte(after))), "\n@@")
	for line := range strings.Lines(hunks) {
		if (line[0] == '-' || line[0] == '+') && strings.TrimSpace(line[1:]) != "" {
			lines = append(lines, line[:1]+" "+strings.TrimRight(line[1:], " \n"))
		}
	}
	return lines
}

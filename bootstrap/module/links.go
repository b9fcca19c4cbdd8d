package module

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit"
	"fediversity.eu/tf-hosts/tfgen"
)

// link links the directories of the root module's files into Dir. Their names there are the same on all machines,
// since expressions and states contain them.
func (t *Tree) link(root *circuit.Program) error {
	names := map[string]int{}
	for _, f := range root.Files {
		dir := t.absolute(filepath.Dir(f.Name))
		if t.Folder(f.Name) != "" {
			continue
		}
		name := folderName(t.SetupDir, dir)
		names[name]++
		if n := names[name]; n > 1 {
			name += "-" + strconv.Itoa(n)
		}
		if err := os.MkdirAll(t.inDir(tfgen.Links), 0o700); err != nil {
			return err
		}
		link := t.inDir(filepath.Join(tfgen.Links, name))
		for to := dir; ; to, link = filepath.Dir(to), link+tfgen.Above {
			if err := os.Symlink(to, link); err != nil && !errors.Is(err, fs.ErrExist) {
				return err
			}
			if to == filepath.Dir(to) {
				break
			}
		}
		t.folders[filepath.Dir(f.Name)] = path.Join(tfgen.Links, name)
	}
	return nil
}

// inStore matches a directory that Nix copied into its store, after the hash of its content.
var inStore = regexp.MustCompile(`^/nix/store/[0-9a-z]{32}-([^/]+)$`)

// folderName returns the name of the link to a directory. States contain it, so it must not change when a file in
// the directory does.
func folderName(setupDir, dir string) string {
	if m := inStore.FindStringSubmatch(dir); m != nil {
		return m[1]
	}
	if rel, err := filepath.Rel(setupDir, dir); err == nil && !strings.HasSuffix(rel, ".") {
		return filepath.Base(rel)
	}
	return tfgen.Links
}

// Folder returns the directory of a file of a module as OpenTofu sees it.
func (t *Tree) Folder(file string) string { return t.folders[filepath.Dir(file)] }

// SourcePath translates the path of a file as OpenTofu sees it into the path that messages show.
func (t *Tree) SourcePath(file string) string {
	plain := strings.ReplaceAll(file, tfgen.Above, "/..")
	for dir, folder := range t.folders {
		if rest, ok := strings.CutPrefix(plain, folder+"/"); ok {
			return filepath.Join(dir, rest)
		}
	}
	return file
}

// pathWord matches a path in a message, or a color, which can be right before a path.
var pathWord = regexp.MustCompile(`\x1b\[[0-9;]*m|[^\s"'()\x1b]+/[^\s"\x1b]+`)

// SourcePaths replaces each path in a message of OpenTofu with its SourcePath.
func (t *Tree) SourcePaths(message string) string {
	return pathWord.ReplaceAllStringFunc(message, func(word string) string {
		file := strings.TrimPrefix(strings.TrimPrefix(word, t.Dir+"/"), "./")
		if source := t.SourcePath(file); source != file {
			return source
		}
		return word
	})
}

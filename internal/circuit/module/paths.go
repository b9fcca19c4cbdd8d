package module

import (
	"errors"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/tfgen"
)

// locate decides by which paths OpenTofu finds the directories of the circuits. They are the same on all machines,
// since expressions and states contain them.
func (t *Tree) locate(root *language.Program) (err error) {
	names := map[string]int{}
	unique := func(name string) string {
		if names[name]++; names[name] > 1 {
			name += "-" + strconv.Itoa(names[name])
		}
		return name
	}
	for _, f := range root.Files {
		if t.Folder(f.Name) != "" {
			continue
		}
		dir, folder := t.absolute(filepath.Dir(f.Name)), ""
		top, name := StoreEntry(physical(dir))
		switch rootTop, _ := StoreEntry(physical(t.Root)); {
		case t.Root == "":
			folder = path.Join(tfgen.Links, unique(folderName(t.SetupDir, dir)))
			for to, name := dir, t.inDir(folder); err == nil; to, name = filepath.Dir(to), name+tfgen.Above {
				if err = link(to, name); to == filepath.Dir(to) {
					break
				}
			}
		case top == rootTop:
			folder, err = filepath.Rel(physical(t.Root), physical(dir))
		case top == "":
			folder = dir
		default: // its own path changes with its content
			name = path.Join(t.Downloads, tfgen.Links, unique(name))
			if folder, err = name+strings.TrimPrefix(physical(dir), top), t.Use(); err == nil {
				err = link(top, t.inDir(name))
			}
		}
		if err != nil {
			return err
		}
		t.folders[filepath.Dir(f.Name)] = folder
	}
	return nil
}

// link creates or replaces a link, and the directories above it.
func link(to, name string) error {
	if old, _ := os.Readlink(name); old == to {
		return nil
	}
	return errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.RemoveAll(name), os.Symlink(to, name))
}

// physical returns a path without links, or the path itself if it does not exist.
func physical(name string) string {
	if real, err := filepath.EvalSymlinks(name); err == nil {
		return real
	}
	return name
}

// resolve follows the links in the path of a local module, as OpenTofu does for path.module.
func (t *Tree) resolve(dir string) string {
	if t.Root == "" || filepath.IsAbs(dir) || strings.HasPrefix(dir, t.Downloads+"/") {
		return dir
	}
	root := physical(t.Root)
	real, err := filepath.Rel(root, physical(filepath.Join(root, dir)))
	if _, missing := os.Stat(t.inDir(real)); err != nil || missing != nil { // a copy may not have it
		return dir
	}
	return real
}

var inStore = regexp.MustCompile(`^/nix/store/[0-9a-z]{32}-([^/]+)`)

// StoreEntry returns the entry of the Nix store that contains a path, and its name without the hash. Both are "" for other
// paths.
func StoreEntry(path string) (entry, name string) {
	if m := inStore.FindStringSubmatch(path); m != nil {
		return m[0], m[1]
	}
	return "", ""
}

// folderName returns the name of the link to a directory. States contain it, so it must not change when a file in
// the directory does.
func folderName(setupDir, dir string) string {
	if entry, name := StoreEntry(dir); entry == dir {
		return name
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
	for _, f := range t.files.Files {
		if t.Folder(f.Name) == "." && filepath.Base(f.Name) == file && !f.HasCircuits() { // otherwise a generated file has this name
			return f.Name
		}
	}
	plain := strings.ReplaceAll(file, tfgen.Above, "/..")
	for dir, folder := range t.folders {
		if rest, ok := strings.CutPrefix(plain, folder+"/"); ok {
			return filepath.Join(dir, rest)
		}
	}
	return file
}

// pathWord matches a path in a message, or a color, which can be right before a path.
var pathWord = regexp.MustCompile(`\x1b\[[0-9;]*m|[^\s"'()\x1b]+(/[^\s"\x1b]+|\.(tf|tofu)(\.json)?\b)`)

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

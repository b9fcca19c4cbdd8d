package language

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Suffix ends the names of files with circuits. Other files of OpenTofu can contain them too.
const Suffix = ".circuit.hcl"

// suffixes returns the endings of the files that are read from a directory.
func suffixes() []string { return []string{Suffix, ".tofu", ".tf", ".tofu.json", ".tf.json"} }

// ErrNoFiles means that a directory has no circuits and no files of OpenTofu.
var ErrNoFiles = errors.New("no *" + Suffix + " or *.tf files")

// Read reads the circuits at paths: files, and directories with *.circuit.hcl and files of OpenTofu. Without a
// path it reads the current directory.
func Read(paths ...string) ([]Source, error) {
	if len(paths) == 0 {
		paths = []string{"."}
	}
	return read(paths, false)
}

// ReadAny is Read, but accepts directories without files: the user may have removed the last circuit.
func ReadAny(paths ...string) ([]Source, error) { return read(paths, true) }

func read(paths []string, mayBeEmpty bool) ([]Source, error) {
	var sources []Source
	seen := map[string]bool{}
	for _, path := range paths {
		files, err := filesAt(path)
		if err != nil && (!mayBeEmpty || !errors.Is(err, ErrNoFiles)) {
			return nil, tfhosts.WithExit(tfhosts.ExitUsage, "name a *"+Suffix+" or *.tf file, or a directory that contains one", fmt.Errorf("reading circuits: %w", err))
		}
		for _, file := range files {
			if seen[file] {
				continue
			}
			seen[file] = true
			text, err := os.ReadFile(file)
			if err != nil {
				return nil, tfhosts.WithExit(tfhosts.ExitUsage, "", fmt.Errorf("reading circuits: %w", err))
			}
			sources = append(sources, Source{Name: file, Text: text})
		}
	}
	return sources, nil
}

func filesAt(path string) ([]string, error) {
	info, err := os.Stat(path)
	if err != nil || !info.IsDir() {
		return []string{filepath.Clean(path)}, err
	}
	entries, err := os.ReadDir(path) // not a glob: the name of the directory may contain *
	if err != nil {
		return nil, err
	}
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return IsGenerated(path, e) })
	var files []string
	for _, e := range entries {
		if !e.IsDir() && isRead(e.Name(), entries) {
			files = append(files, filepath.Join(path, e.Name()))
		}
	}
	if len(files) == 0 {
		return nil, fmt.Errorf("%w in %q", ErrNoFiles, path)
	}
	return files, nil
}

// isRead reports whether a file belongs to the configuration. As in OpenTofu, hidden files do not, and x.tofu
// replaces x.tf.
func isRead(name string, beside []fs.DirEntry) bool {
	if strings.HasPrefix(name, ".") || !slices.ContainsFunc(suffixes(), func(s string) bool { return strings.HasSuffix(name, s) }) {
		return false
	}
	instead := ""
	for _, ending := range []string{".tf", ".tf.json"} {
		if base, ok := strings.CutSuffix(name, ending); ok {
			instead = base + strings.Replace(ending, ".tf", ".tofu", 1)
		}
	}
	return !slices.ContainsFunc(beside, func(e fs.DirEntry) bool { return e.Name() == instead })
}

// GeneratedDir is the name of the directory with the files that a run generates for a root module.
const GeneratedDir = "tf-hosts-generated"

// IsGenerated reports whether an entry of dir is a link into a GeneratedDir. A run adds such links to the root module
// while OpenTofu reads it.
func IsGenerated(dir string, e fs.DirEntry) bool {
	if e.Type() != fs.ModeSymlink {
		return false
	}
	target, err := os.Readlink(filepath.Join(dir, e.Name()))
	return errors.Is(err, fs.ErrNotExist) || filepath.Base(filepath.Dir(target)) == GeneratedDir
}

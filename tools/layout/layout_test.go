// Package layout_test checks that the code has the layout that CONTRIBUTING.md describes.
package layout_test

import (
	"go/build"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const (
	repository = "../.."
	module     = "fediversity.eu/tf-hosts/"
)

// imports returns the imports of each package of the program, for all operating systems and without tests.
func imports(t *testing.T) map[string][]string {
	t.Helper()
	all := map[string][]string{}
	anySystem := build.Context{UseAllFiles: true, Compiler: "gc"}
	var visit func(dir string)
	visit = func(dir string) {
		if _, seen := all[dir]; seen {
			return
		}
		pkg, err := anySystem.ImportDir(filepath.Join(repository, dir), 0)
		if err != nil {
			t.Fatal(err)
		}
		all[dir] = pkg.Imports
		for _, path := range pkg.Imports {
			if own, ok := strings.CutPrefix(path, module); ok {
				visit(own)
			}
		}
	}
	visit("cmd/tf-hosts")
	return all
}

// firstBlock returns the first lines after a heading of CONTRIBUTING.md that begin with prefix.
func firstBlock(t *testing.T, heading, prefix string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(repository, "CONTRIBUTING.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "\n## "+heading+"\n")
	return regexp.MustCompile(`(?m)(^` + regexp.QuoteMeta(prefix) + `.*\n+)+`).FindString(section)
}

func TestPackagesImportOnlyLowerLayers(t *testing.T) {
	all := imports(t)
	var layers []string
	for _, m := range regexp.MustCompile(`(?m)^    (\S+)`).FindAllStringSubmatch(firstBlock(t, "Layout", "    "), -1) {
		if _, ok := all[m[1]]; !ok {
			t.Errorf("CONTRIBUTING.md lists %s, which is not a package of the program", m[1])
		}
		layers = append(layers, m[1])
	}
	for pkg, paths := range all {
		below := layers[slices.Index(layers, pkg)+1:]
		for _, path := range paths {
			if own, ok := strings.CutPrefix(path, module); ok && !slices.Contains(below, own) {
				t.Errorf("%s imports %s, which is not below it in CONTRIBUTING.md", pkg, own)
			}
		}
	}
}

func TestLibrariesStayInTheirPackages(t *testing.T) {
	rows := regexp.MustCompile(`(?m)^\| (.*?) \| (.*?) \|`).FindAllStringSubmatch(firstBlock(t, "Direct dependencies", "|"), -1)
	allowed := func(pkg, path string) bool {
		for _, row := range rows {
			for library := range strings.SplitSeq(row[1], ", ") {
				if strings.Contains("/"+path+"/", "/"+library+"/") {
					return row[2] == "many" || slices.Contains(strings.Split(row[2], ", "), pkg)
				}
			}
		}
		return false
	}
	for pkg, paths := range imports(t) {
		for _, path := range paths {
			if strings.Contains(path, ".") && !strings.HasPrefix(path, module) && !allowed(pkg, path) {
				t.Errorf("%s imports %s, but the table in CONTRIBUTING.md does not list it as a user", pkg, path)
			}
		}
	}
}

func TestRootIsSmall(t *testing.T) {
	files, err := exec.Command("git", "-C", repository, "ls-files").Output()
	if err != nil {
		t.Fatal(err)
	}
	entries := slices.Compact(regexp.MustCompile(`(?m)^[^/\n]+`).FindAllString(string(files), -1))
	if len(entries) > 26 || slices.ContainsFunc(entries, func(name string) bool { return filepath.Ext(name) == ".go" }) {
		t.Errorf("the root has %d entries, want at most 26 and no Go file: %q", len(entries), entries)
	}
}

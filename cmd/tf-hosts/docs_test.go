package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// Tests that a page names must exist. The name of a subtest must be a string in the same file.
func TestDocsNameTestsThatExist(t *testing.T) {
	named := regexp.MustCompile(`([a-z][a-z0-9/-]*) ((?:Test|Benchmark)[A-Z]\w*(?:/[^\s|]*[^\s|,;])?)|(Benchmark[A-Z]\w*) in ([a-z][a-z0-9/-]*)`)
	forContributors, err := filepath.Glob(filepath.Join(repository, "contributing", "*.md"))
	if err != nil || len(forContributors) == 0 {
		t.Fatalf("no pages for contributors: %v", err)
	}
	for _, page := range append(pages(t), forContributors...) {
		for _, m := range named.FindAllStringSubmatch(readFile(t, page), -1) {
			folder, name := m[1], m[2]
			if name == "" {
				folder, name = m[4], m[3]
			}
			if !declares(t, filepath.Join(repository, folder), name) {
				t.Errorf("%s names %s %s, which does not exist", page, folder, name)
			}
		}
	}
}

// declares reports whether a test file of folder has the function and, after a slash, the subtest.
func declares(t *testing.T, folder, name string) bool {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(folder, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	name, subtest, _ := strings.Cut(name, "/")
	for _, file := range files {
		text := readFile(t, file)
		if !strings.Contains(text, "func "+name+"(") {
			continue
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), file, text, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range parsed.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok && f.Recv == nil && f.Name.Name == name {
				return subtest == "" || says(parsed, subtest)
			}
		}
	}
	return false
}

// says looks for the name of a subtest, as "go test" prints it, among the strings of a file.
func says(file *ast.File, subtest string) (found bool) {
	ast.Inspect(file, func(n ast.Node) bool {
		if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
			text, err := strconv.Unquote(lit.Value)
			found = found || err == nil && strings.ReplaceAll(text, " ", "_") == subtest
		}
		return !found
	})
	return found
}

// declares does not find a name that does not exist.
func TestDeclares(t *testing.T) {
	for name, want := range map[string]bool{
		"TestDeclares": true, "TestDeclares/a_name_of_its_own": true,
		"TestDeclare": false, "TestDeclares/another_name": false, "TestSlowFakeSwitches/a_name_of_its_own": false,
	} {
		if got := declares(t, ".", name); got != want {
			t.Errorf("declares(%q) = %v, want %v", name, got, want)
		}
	}
	t.Run("a name of its own", func(*testing.T) {})
}

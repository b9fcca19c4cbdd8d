package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/tfgen"
)

// The HCL examples in the documentation compile. The examples on the page about pass need no
// OpenTofu.
func TestDocsCircuitsCompile(t *testing.T) {
	seen := map[string]int{}
	for _, page := range append(pages(t), filepath.Join(repository, "README.md")) {
		for _, b := range fences(t, readFile(t, page)) {
			if b.info != "hcl" {
				continue
			}
			kind, err := checkHCL(t, b.text, filepath.Base(page) == "pass.md")
			if err != nil {
				t.Errorf("%s:%d: as a %s: %v", page, b.line, kind, err)
			}
			seen[kind]++
		}
	}
	for _, kind := range []string{"circuit", "circuit for pass", "part"} {
		if seen[kind] == 0 {
			t.Errorf("no page has a %s", kind)
		}
	}
}

func checkHCL(t *testing.T, text string, forPass bool) (kind string, err error) {
	t.Helper()
	dir := t.TempDir()
	source := language.Source{Name: filepath.Join(dir, "page.circuit.hcl"), Text: []byte(text)}
	if strings.HasPrefix(text, "step ") || strings.HasPrefix(text, "moved ") {
		_, err := language.Format(source)
		return "part", err
	}
	parsed, err := language.Parse([]language.Source{source}, steps.CircuitModules())
	if err == nil && forPass {
		if err := os.WriteFile(filepath.Join(dir, "site.conf"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		_, err = steps.NewPass(parsed, "")
		return "circuit for pass", err
	}
	if err == nil {
		_, err = tfgen.Circuits(parsed, tfgen.CircuitOptions{Source: provider.Source})
	}
	return "circuit", err
}

// The check finds errors on a page.
func TestCheckHCL(t *testing.T) {
	const host = `circuit "a" { hosts = { h = "192.0.2.1" } `
	for _, text := range []string{
		host + `step "s" { file { path = "/a", content = var.text } } }`,
		host + `step "s" { pakage { name = "x" } } }`,
		host + `step "s" { notify = ["gone"] package { name = "x" } } }`,
		`step "s" {`,
	} {
		if kind, err := checkHCL(t, text, true); err == nil {
			t.Errorf("nothing is wrong with the %s %q", kind, text)
		}
	}
}

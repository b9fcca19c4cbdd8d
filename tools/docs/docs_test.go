package main

import (
	"bytes"
	"encoding/xml"
	"errors"
	"flag"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

var update = flag.Bool("update", false, "rewrite the pictures")

var docs = filepath.Join("..", "..", "docs")

// TestPicturesGolden compares the pictures with those that the program draws. A page must show each of them.
func TestPicturesGolden(t *testing.T) {
	if *update {
		if err := writePictures(filepath.Join(docs, "pictures")); err != nil {
			t.Fatal(err)
		}
	}
	shown := ""
	files, err := filepath.Glob(filepath.Join(docs, "*", "*.md"))
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range append(files, filepath.Join(docs, "README.md")) {
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		shown += string(b)
	}
	want := map[string]bool{}
	for _, p := range pictures() {
		file := filepath.Join(docs, "pictures", p.name+".svg")
		want[file] = true
		b, err := os.ReadFile(file)
		if err != nil || !bytes.Equal(b, p.svg()) {
			t.Errorf("%s is stale (make update writes it): %v", file, err)
		}
		for d := xml.NewDecoder(bytes.NewReader(p.svg())); ; {
			if _, err := d.Token(); errors.Is(err, io.EOF) {
				break
			} else if err != nil {
				t.Fatalf("%s: %v", file, err)
			}
		}
		if !strings.Contains(shown, "pictures/"+p.name+".svg)") {
			t.Errorf("no page shows %s", file)
		}
	}
	files, err = filepath.Glob(filepath.Join(docs, "pictures", "*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		if !want[file] {
			t.Errorf("%s is not drawn by the program", file)
		}
	}
}

// TestLinks requires that all links work, and that README.md and the navigation list every page.
func TestLinks(t *testing.T) {
	s, err := read(docs)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.check(); err != nil {
		t.Error(err)
	}
	config, err := os.ReadFile(filepath.Join(docs, "..", "mkdocs.yml"))
	if err != nil {
		t.Fatal(err)
	}
	found := s.reachable()
	listed := map[string]bool{"README.md": true}
	for _, l := range s.pages["README.md"].links {
		listed[string(l.Destination)] = true
	}
	for name, p := range s.pages {
		if !found[name] {
			t.Errorf("there is no link to %s", name)
		}
		if strings.Count(name, "/") < 2 && (!listed[name] || !bytes.Contains(config, []byte(" "+name+"\n"))) {
			t.Errorf("README.md or the navigation in mkdocs.yml lacks %s", name)
		}
		if p.title == "" {
			t.Errorf("%s has no title", name)
		}
	}
}

var blocks = regexp.MustCompile(`</(pre|ol|ul|table|h[1-6])>`)

// TestSlowSite builds the website. Mkdocs refuses links that it cannot follow. It reads Markdown in another way than GitHub, so
// each page must have the same blocks of code, lists and tables with both.
func TestSlowSite(t *testing.T) {
	if _, err := exec.LookPath("mkdocs"); err != nil {
		t.Skip("no mkdocs; install it: sudo apt-get install mkdocs-material")
	}
	out := t.TempDir()
	build := exec.CommandContext(t.Context(), "mkdocs", "build", "--quiet", "--site-dir", out)
	build.Dir = filepath.Dir(docs)
	if text, err := build.CombinedOutput(); err != nil {
		t.Fatalf("mkdocs: %v\n%s", err, text)
	}
	s, err := read(docs)
	if err != nil {
		t.Fatal(err)
	}
	for name := range s.pages {
		source, unread := os.ReadFile(filepath.Join(docs, name))
		built, unbuilt := os.ReadFile(filepath.Join(out, strings.NewReplacer("README.md", "index.html", ".md", ".html").Replace(name)))
		var onGitHub strings.Builder
		if err := errors.Join(unread, unbuilt, markdown.Convert(source, &onGitHub)); err != nil {
			t.Fatal(err)
		}
		_, article, _ := strings.Cut(string(built), "<article")
		article, _, _ = strings.Cut(article, "</article>")
		if diff := cmp.Diff(blocks.FindAllString(onGitHub.String(), -1), blocks.FindAllString(article, -1)); diff != "" {
			t.Errorf("%s (-GitHub +site):\n%s", name, diff)
		}
	}
	b, err := os.ReadFile(filepath.Join(out, "explanation", "bootstrap.html"))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`src="../pictures/bootstrap.svg"`, `href="../how-to/state-server.html#bootstrap-a-fleet-that-serves-its-own-state"`} {
		if !strings.Contains(string(b), want) {
			t.Errorf("the page has no %s", want)
		}
	}
}

// TestLinksOfTheRepository checks the links in pages outside of docs.
func TestLinksOfTheRepository(t *testing.T) {
	s, err := read(docs)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{
		"README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md",
		"contributing/recipes.md", "contributing/spec.md", "contributing/security.md", "contributing/known-failures.md", "contributing/known-failures-steps.md",
	} {
		b, err := os.ReadFile(filepath.Join(docs, "..", name))
		if err != nil {
			t.Fatal(err)
		}
		for _, l := range parse(b).links {
			if bytes.Contains(l.Destination, []byte("://")) {
				continue
			}
			to := path.Join(path.Dir(name), string(l.Destination))
			if inside, ok := strings.CutPrefix(to, "docs/"); ok {
				err = s.resolve("README.md", inside)
			} else {
				file, _, _ := strings.Cut(to, "#")
				_, err = os.Stat(filepath.Join(docs, "..", file))
			}
			if err != nil {
				t.Errorf("%s: the link %q: %v", name, to, err)
			}
		}
	}
}

// TestCheckFindsBrokenLinks makes sure that the check works.
func TestCheckFindsBrokenLinks(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"README.md":     "# A\n\n[a](how-to/b.md#two-words) [b](https://example.org/) [c](#a) ![d](p.svg)\n",
		"how-to/b.md":   "# Two words\n\n## Two words\n\n## x_y\n\n[1](../README.md) [2](#two-words-1) [3](#x_y)\n",
		"p.svg":         "<svg/>",
		"how-to/bad.md": "# C\n\n[1](c.md) [2](b.md#three) [3](../p.svg#x) ![4](q.svg) [5](mailto:a@b) [6](../../x.md)\n",
	} {
		file := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	s, err := read(dir)
	if err != nil {
		t.Fatal(err)
	}
	err = s.check()
	if err == nil {
		t.Fatal("no broken link was found")
	}
	lines := strings.Split(err.Error(), "\n")
	if len(lines) != 6 {
		t.Errorf("%d broken links, want 6:\n%s", len(lines), err)
	}
	for _, line := range lines {
		if !strings.HasPrefix(line, "how-to/bad.md: ") {
			t.Errorf("a good link is reported: %s", line)
		}
	}
}

package main

import (
	"bytes"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

var update = flag.Bool("update", false, "rewrite the generated parts of the documentation")

// repository is the root of the repository, relative to the directory of this package.
var repository = filepath.Join("..", "..")

// The reference pages contain blocks that are generated from the program:
//
//	<!-- generated: NAME -->
//	…
//	<!-- end -->
//
// Everything else on these pages is written by hand.
func TestReferenceGolden(t *testing.T) {
	makers := map[string]func(*testing.T) string{
		"commands": commandsDoc, "variables": variablesDoc,
		"setup": setupDoc, "exit-codes": exitCodesDoc, "statuses": statusesDoc,
		"verdict": func(t *testing.T) string {
			return fieldsDoc(t, "internal/tfhosts/verdict.go", "Verdict", reflect.TypeFor[tfhosts.Verdict]())
		},
		"health-result": func(t *testing.T) string {
			return fieldsDoc(t, "internal/tfhosts/health.go", "HealthResult", reflect.TypeFor[tfhosts.HealthResult]())
		},
		"observed": func(t *testing.T) string {
			return fieldsDoc(t, "internal/tfhosts/observed.go", "Observed", reflect.TypeFor[tfhosts.Observed]()) +
				fieldsDoc(t, "internal/tfhosts/observed.go", "NodeStatus", reflect.TypeFor[tfhosts.NodeStatus]())
		},
		"observed-step": func(t *testing.T) string {
			return fieldsDoc(t, "internal/tfhosts/observed.go", "ObservedStep", reflect.TypeFor[tfhosts.ObservedStep]())
		},
		"host-history": func(t *testing.T) string {
			return fieldsDoc(t, "internal/tfhosts/history.go", "HostHistory", reflect.TypeFor[tfhosts.HostHistory]())
		},
		"history-entry": func(t *testing.T) string {
			return fieldsDoc(t, "internal/tfhosts/history.go", "HistoryEntry", reflect.TypeFor[tfhosts.HistoryEntry]())
		},
		"origin": func(t *testing.T) string {
			return fieldsDoc(t, "internal/tfhosts/history.go", "Origin", reflect.TypeFor[tfhosts.Origin]())
		},
		"event": func(t *testing.T) string {
			return fieldsDoc(t, "internal/tfhosts/event.go", "Event", reflect.TypeFor[tfhosts.Event]())
		},
		"diff": func(t *testing.T) string {
			return fieldsDoc(t, "internal/tfhosts/event.go", "Diff", reflect.TypeFor[tfhosts.Diff]())
		},
		"package-change": func(t *testing.T) string {
			return fieldsDoc(t, "internal/tfhosts/event.go", "PackageChange", reflect.TypeFor[tfhosts.PackageChange]())
		},
		"event-kinds": eventKindsDoc,
		"routes":      routesDoc, "answers": answersDoc, "users": usersDoc, "nix": nixDoc,
		"ssh-options": sshOptionsDoc, "nixos-options": nixosOptionsDoc,
	}
	used := map[string]bool{}
	block := regexp.MustCompile(`(?s)(<!-- generated: ([a-z-]+) -->\n).*?(<!-- end -->)`)
	for _, page := range pages(t) {
		text := readFile(t, page)
		got := block.ReplaceAllStringFunc(text, func(old string) string {
			m := block.FindStringSubmatch(old)
			maker := makers[m[2]]
			if maker == nil {
				t.Errorf("%s asks for %q, which nothing makes", page, m[2])
				return old
			}
			used[m[2]] = true
			made := maker(t)
			if made == "" {
				return old // it cannot be created on this machine
			}
			return m[1] + "\n" + strings.TrimSpace(made) + "\n\n" + m[3]
		})
		golden(t, page, []byte(got))
	}
	for name := range makers {
		if !used[name] {
			t.Errorf("no page shows what is generated as %q", name)
		}
	}
}

// The man pages in the repository are those that the commands generate.
func TestManPagesGolden(t *testing.T) {
	dir := filepath.Join(repository, "docs", "man")
	root := documented()
	want := map[string]bool{}
	write := func(c *cobra.Command) {
		// Use a fixed time and remove it from the page, so that the result does not depend on the
		// day.
		when := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)
		var b bytes.Buffer
		if err := doc.GenMan(c, &doc.GenManHeader{Title: strings.ToUpper(strings.ReplaceAll(c.CommandPath(), " ", "-")), Section: "1", Date: &when, Source: "tf-hosts", Manual: "tf-hosts"}, &b); err != nil {
			t.Fatal(err)
		}
		name := strings.ReplaceAll(c.CommandPath(), " ", "-") + ".1"
		want[name] = true
		golden(t, filepath.Join(dir, name), bytes.Replace(b.Bytes(), []byte(`"Jan 2000"`), []byte(`""`), 1))
	}
	write(root)
	for _, c := range below(root) {
		c.Long = manText(c.Long)
		write(c)
	}
	files, err := filepath.Glob(filepath.Join(dir, "*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		if want[filepath.Base(file)] {
			continue
		}
		t.Errorf("%s does not belong to a command", file)
		if *update {
			if err := os.Remove(file); err != nil {
				t.Error(err)
			}
		}
	}
}

// manText marks indented text as preformatted.
func manText(long string) string {
	var b strings.Builder
	indented := false
	for line := range strings.Lines(long) {
		if is := strings.HasPrefix(line, "  "); is != indented {
			b.WriteString("\n")
			indented = is
		}
		if indented {
			line = "  " + line
		}
		b.WriteString(line)
	}
	return b.String()
}

// golden compares a file with the expected content, and writes it with -update.
func golden(t *testing.T, file string, got []byte) {
	t.Helper()
	want, err := os.ReadFile(file)
	if err == nil && bytes.Equal(want, got) {
		return
	}
	if *update {
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, got, 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	t.Errorf("%s is stale (make update writes it): -is +must be\n%s", file, cmp.Diff(string(want), string(got)))
}

// pages returns all pages of the documentation.
func pages(t *testing.T) []string {
	t.Helper()
	var all []string
	err := filepath.WalkDir(filepath.Join(repository, "docs"), func(file string, _ fs.DirEntry, err error) error {
		if filepath.Ext(file) == ".md" {
			all = append(all, file)
		}
		return err
	})
	if err != nil || len(all) == 0 {
		t.Fatalf("no pages: %v", err)
	}
	return all
}

func readFile(t testing.TB, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// documented returns the commands without "all", which repeats the same verbs for groups.
func documented() *cobra.Command {
	root := newRootCommand(newProgram())
	for _, c := range root.Commands() {
		if c.Name() == "all" {
			c.RemoveCommand(c.Commands()...)
		}
	}
	root.DisableAutoGenTag = true
	for _, c := range below(root) {
		c.DisableAutoGenTag = true
	}
	return root
}

// below returns the commands below c, without the help.
func below(c *cobra.Command) []*cobra.Command {
	return slices.DeleteFunc(commandsBelow(c), func(c *cobra.Command) bool { return c.Name() == "help" })
}

func fenced(kind, text string) string {
	return "```" + kind + "\n" + strings.TrimRight(text, "\n") + "\n```\n\n"
}

// commandsDoc returns the help of each command. Commands with nothing to say beyond their summary share a list.
func commandsDoc(*testing.T) string {
	var b, others strings.Builder
	for _, c := range below(documented()) {
		help, _, _ := strings.Cut(commandHelp(c, false), "\nMore flags: ")
		switch {
		case c.Long != "":
			fmt.Fprintf(&b, "## %s\n\n%s", c.CommandPath(), fenced("text", help))
		case !c.HasSubCommands():
			usage := strings.NewReplacer("tf-hosts ", "", " [flags]", "").Replace(c.UseLine())
			others.WriteString(item(usage, nil, c.Short))
		}
	}
	return b.String() + "## Other commands\n\n" + others.String()
}

// item returns an item of a Markdown list that describes a name. Empty notes are left out.
func item(name string, notes []string, meaning string) string {
	text := "- " + code(name)
	if notes = slices.DeleteFunc(notes, func(note string) bool { return note == "" }); len(notes) > 0 {
		text += " (" + strings.Join(notes, ", ") + ")"
	}
	if meaning != "" {
		text += ": " + meaning
	}
	return strings.Join(strings.Fields(text), " ") + "\n"
}

// labelled returns a value after its label, or "" for an empty value.
func labelled(label, value string) string {
	if value == "" {
		return ""
	}
	return label + value
}

// table returns a Markdown table. Cells can have several lines.
func table(head []string, rows [][]string) string {
	var b strings.Builder
	line := func(cells []string) {
		for _, c := range cells {
			c = strings.Join(strings.Fields(c), " ")
			b.WriteString("| " + strings.ReplaceAll(c, "|", `\|`) + " ")
		}
		b.WriteString("|\n")
	}
	line(head)
	b.WriteString(strings.Repeat("|---", len(head)) + "|\n")
	for _, row := range rows {
		line(row)
	}
	return b.String()
}

func code(s string) string {
	if s == "" {
		return ""
	}
	return "`" + s + "`"
}

package language

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/hcl/v2"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Pos is a position in a file. Lines and columns start at 1, and columns count characters. Byte starts
// at 0.
type Pos struct{ Line, Column, Byte int }

// After returns the position at the end of a text that begins at p.
func (p Pos) After(text string) Pos {
	p.Byte += len(text)
	if end := strings.LastIndexByte(text, '\n'); end >= 0 {
		p.Line += strings.Count(text, "\n")
		p.Column = 1
		text = text[end+1:]
	}
	p.Column += utf8.RuneCountInString(text)
	return p
}

// Range is a part of a file, without the position at its end.
type Range struct {
	File       string
	Start, End Pos
}

func (r Range) String() string {
	return fmt.Sprintf("%s:%d:%d", r.File, r.Start.Line, r.Start.Column)
}

func rangeOf(r hcl.Range) Range {
	return Range{
		File:  r.Filename,
		Start: Pos(r.Start),
		End:   Pos(r.End),
	}
}

// Diagnostic is a problem in a circuit file.
type Diagnostic struct {
	Range   Range
	Summary string
	// Hint says how to fix it. It may be empty.
	Hint string
	// Line is the first line of Range.
	Line string
}

// String returns the problem with its position, the line and the hint:
//
//	web.circuit.hcl:9:5: there is no module "fille"
//	  9 |     fille {
//	    |     ^^^^^
//	  did you mean "file"?
func (d Diagnostic) String() string {
	var b strings.Builder
	if d.Range.File != "" {
		fmt.Fprintf(&b, "%s: ", d.Range)
	}
	b.WriteString(d.Summary)
	if d.Line != "" {
		number := fmt.Sprint(d.Range.Start.Line)
		// Copy tabs, so that the carets are below the right columns.
		var indent strings.Builder
		for i, c := range []rune(d.Line) {
			if i >= d.Range.Start.Column-1 {
				break
			}
			if c != '\t' {
				c = ' '
			}
			indent.WriteRune(c)
		}
		width := len([]rune(d.Line)) - d.Range.Start.Column + 1
		if d.Range.End.Line == d.Range.Start.Line {
			width = d.Range.End.Column - d.Range.Start.Column
		}
		fmt.Fprintf(&b, "\n  %s | %s\n  %s | %s%s", number, tfhosts.Printable(d.Line),
			strings.Repeat(" ", len(number)), indent.String(), strings.Repeat("^", min(max(width, 1), 120)))
	}
	if d.Hint != "" {
		b.WriteString("\n  " + d.Hint)
	}
	return b.String()
}

// Diagnostics are all problems, in the order of files and lines.
type Diagnostics []Diagnostic

func (d Diagnostics) Error() string {
	all := make([]string, len(d))
	for i, one := range d {
		all[i] = one.String()
	}
	return strings.Join(all, "\n")
}

// Errors returns each problem as an error. It is not Unwrap, which would hide As.
func (d Diagnostics) Errors() []error {
	all := make([]error, len(d))
	for i, one := range d {
		all[i] = errors.New(one.String())
	}
	return all
}

// As makes the problems a usage error of the program.
func (d Diagnostics) As(target any) bool {
	exit, ok := target.(**tfhosts.ExitError)
	if ok {
		*exit = &tfhosts.ExitError{Code: tfhosts.ExitUsage, Hint: tfhosts.Say("correct the file"), Err: d}
	}
	return ok
}

// sorted sorts the problems by their positions. The files keep their order.
func (d Diagnostics) sorted(files []string) Diagnostics {
	slices.SortStableFunc(d, func(a, b Diagnostic) int {
		byFile := slices.Index(files, a.Range.File) - slices.Index(files, b.Range.File)
		return cmp.Or(byFile, a.Range.Start.Byte-b.Range.Start.Byte)
	})
	return d
}

// Diagnose returns a problem at a position in the files of the program.
func (p *Program) Diagnose(r Range, hint, format string, args ...any) Diagnostic {
	d := Diagnostic{Range: r, Summary: fmt.Sprintf(format, args...), Hint: hint}
	for _, f := range p.Files {
		if f.Name == r.File {
			d.Line = lineAt(f.Text, r.Start.Byte)
		}
	}
	return d
}

// diagnoseAll returns the errors of HCL. elsewhere is the range of those that have none.
func (p *Program) diagnoseAll(diags hcl.Diagnostics, elsewhere Range) Diagnostics {
	var all Diagnostics
	for _, d := range diags {
		r := elsewhere
		if d.Subject != nil {
			r = rangeOf(*d.Subject)
		}
		all = append(all, p.Diagnose(r, "", "%s: %s", strings.TrimSuffix(d.Summary, "."), strings.TrimSuffix(d.Detail, ".")))
	}
	return all
}

// Warn sends the warnings of the program.
func (p *Program) Warn(to tfhosts.Events) {
	for _, d := range p.Warnings {
		to.Warn("circuit", fmt.Sprintf("%s: %s; %s", d.Range, d.Summary, d.Hint))
	}
}

// longLine limits how much of a line is shown.
const longLine = 200

func lineAt(text []byte, at int) string {
	if at > len(text) {
		return ""
	}
	start := bytes.LastIndexByte(text[:at], '\n') + 1
	if at-start > longLine {
		return ""
	}
	line, _, _ := strings.Cut(string(text[start:min(len(text), start+longLine)]), "\n")
	return strings.TrimRight(line, "\r")
}

// manyListed limits how many names a hint lists.
const manyListed = 30

// ansible has the name that circuits have for a term of Ansible.
var ansible = map[string]string{
	"loop":        "for_each",
	"with_items":  "for_each",
	"copy":        "file",
	"apt":         "package",
	"dnf":         "package",
	"yum":         "package",
	"get_url":     "download",
	"lineinfile":  "line",
	"shell":       "command",
	"systemd":     "service",
	"unarchive":   "archive",
	"dest":        "path",
	"src":         "source",
	"become_user": "run_as",
}

// near returns a hint for an unknown name: the most similar one, or a list.
func near(word string, known []string) string {
	n := ansible[word]
	if !slices.Contains(known, n) {
		n = tfhosts.Near(word, known)
	}
	if n != "" {
		return fmt.Sprintf("did you mean %q?", n)
	}
	switch n := len(known); {
	case n == 0:
		return ""
	case n > manyListed:
		return fmt.Sprintf("known names: %s and %d more", strings.Join(known[:manyListed], ", "), n-manyListed)
	}
	return "known names: " + strings.Join(known, ", ")
}

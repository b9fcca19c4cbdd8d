package tfgen

import (
	"bytes"
	"sort"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
)

// Span maps a part of a generated text to its source.
type Span struct {
	// Start and End are positions in the generated text.
	Start, End int
	From       language.Range
	// Exact means that the part is a copy of From, so each position in it has a position in From.
	Exact bool
	// Errors replaces errors of OpenTofu in this part, which would describe the generated text and not the circuit.
	Errors Errors
}

// Errors maps the summaries of OpenTofu's errors to their replacements.
type Errors map[string]Error

// Error is the text of an error.
type Error struct{ Summary, Detail string }

// SourceMap has the spans of a generated text in order.
type SourceMap []Span

// Place returns the source of a position in the generated text.
func (m SourceMap) Place(text []byte, at int) (language.Range, bool) {
	i := sort.Search(len(m), func(i int) bool { return m[i].End > at })
	if i == len(m) || m[i].Start > at {
		return language.Range{}, false
	}
	s := m[i]
	if !s.Exact {
		return s.From, true
	}
	r := s.From
	r.Start = r.Start.After(string(text[s.Start:min(at, len(text))]))
	if r.End.Byte < r.Start.Byte {
		r.End = r.Start
	}
	return r, true
}

// Line returns the source of a line in the generated text. Lines start at 1.
func (m SourceMap) Line(text []byte, line int) (language.Range, bool) {
	return m.Place(text, lineStart(text, line))
}

// lineStart returns the position of the first word of a line, or the end of the text.
func lineStart(text []byte, line int) int {
	at := 0
	for ; line > 1; line-- {
		n := bytes.IndexByte(text[at:], '\n')
		if n < 0 {
			return len(text)
		}
		at += n + 1
	}
	for at < len(text) && (text[at] == ' ' || text[at] == '\t') {
		at++
	}
	return at
}

// writer writes a generated text and its source map.
type writer struct {
	b    strings.Builder
	m    SourceMap
	from language.Range
}

// gen writes generated text. Its source is w.from.
func (w *writer) gen(s string) { w.span(s, w.from, false) }

// line writes a line of generated text that has its own errors.
func (w *writer) line(s string, errs Errors) {
	if errs == nil {
		w.gen(s + "\n")
		return
	}
	w.m = append(w.m, Span{Start: w.b.Len(), End: w.b.Len() + len(s) + 1, From: w.from, Errors: errs})
	w.b.WriteString(s + "\n")
}

func (w *writer) span(s string, from language.Range, exact bool) {
	if s == "" {
		return
	}
	start := w.b.Len()
	w.b.WriteString(s)
	if n := len(w.m); !exact && n > 0 && !w.m[n-1].Exact && w.m[n-1].Errors == nil && w.m[n-1].From == from && w.m[n-1].End == start {
		w.m[n-1].End = w.b.Len()
		return
	}
	w.m = append(w.m, Span{Start: start, End: w.b.Len(), From: from, Exact: exact})
}

// edit replaces a part of an expression.
type edit struct {
	start, end int
	text       string
}

// splice copies an expression and applies edits, which must be in order and must not overlap.
func (w *writer) splice(e language.Expr, edits []edit) {
	at, pos := 0, e.Range.Start
	advance := func(to int) { at, pos = to, pos.After(e.Src[at:to]) }
	for _, d := range append(edits, edit{start: len(e.Src), end: len(e.Src)}) {
		from := language.Range{File: e.Range.File, Start: pos, End: e.Range.End}
		w.span(e.Src[at:d.start], from, true)
		advance(d.start)
		from.Start = pos
		w.span(d.text, from, false)
		advance(d.end)
	}
}

// LineOrigin returns the source of a line in a generated file.
func LineOrigin(all []Generated, file string, line int) (language.Range, bool) {
	for _, g := range all {
		if g.Name == file {
			return g.Map.Line(g.Text, line)
		}
	}
	return language.Range{}, false
}

// Reworded returns the replacement for an error of OpenTofu at a line of a generated file, if there is one.
func Reworded(all []Generated, file string, line int, summary string) (Error, bool) {
	for _, g := range all {
		if g.Name != file {
			continue
		}
		at := lineStart(g.Text, line)
		for _, s := range g.Map {
			if e, ok := s.Errors[summary]; ok && s.Start <= at && at < s.End {
				return e, true
			}
		}
	}
	return Error{}, false
}

// Origin returns the source of a position in a generated file.
func Origin(all []Generated, file string, at int) (language.Range, bool) {
	for _, g := range all {
		if g.Name == file {
			return g.Map.Place(g.Text, at)
		}
	}
	return language.Range{}, false
}

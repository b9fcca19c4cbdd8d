package terminal

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"unicode/utf8"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Tables prints the results of verbs. The zero value prints them for a log: without colours, and with
// lines of any length.
type Tables struct {
	// Columns returns the width of the terminal. It is nil for other devices.
	Columns func() int
	Colour  bool
	// FoldOutputs shortens the outputs of an apply, whose JSON would push the plan off the screen.
	FoldOutputs bool
	// Verbose shows every host on its own, and the store paths in the status.
	Verbose bool
	// HintFlags is for the commands below the tables.
	HintFlags tfhosts.HintFlags
}

// Width returns the greatest length of a line.
func (t Tables) Width() int {
	if t.Columns == nil {
		return math.MaxInt
	}
	return t.Columns()
}

func (t Tables) hint(hint tfhosts.Hint) string { return wrapHint("", hint.In(t.HintFlags), t.Width()) }

// inGroup returns tables for a group, with room for its name in front of each line.
func (t Tables) inGroup(group string) Tables {
	if width := t.Width; group != "" {
		t.HintFlags.Group = group
		t.Columns = func() int { return width() - len("["+group+"] ") }
	}
	return t
}

// Colours of a terminal. The text must contain everything that a colour shows.
const (
	bold   = "\x1b[1m"
	dim    = "\x1b[2m"
	red    = "\x1b[31m"
	green  = "\x1b[32m"
	yellow = "\x1b[33m"
)

// cell is a part of a row, with its colour or "".
type cell struct{ text, colour string }

// cells returns a row in one colour.
func cells(colour string, texts ...string) []cell {
	row := make([]cell, len(texts))
	for i, text := range texts {
		row[i] = cell{text, colour}
	}
	return row
}

// gapOf returns the space between two columns. It is narrower if the rows would not fit otherwise.
func (t Tables) gapOf(rows [][]cell, widths []int) string {
	const wide, narrow = "   ", "  "
	for _, row := range rows {
		length := 0
		for i, part := range row {
			if part.text != "" && length+utf8.RuneCountInString(part.text) > t.Width() {
				return narrow
			}
			length += widths[i] + len(wide)
		}
	}
	return wide
}

// withoutEmptyEnd removes the last title from the first row of a table if no row has a text below it.
func withoutEmptyEnd(rows [][]cell) [][]cell {
	last := len(rows[0]) - 1
	if !slices.ContainsFunc(rows[1:], func(row []cell) bool { return len(row) > last && row[last].text != "" }) {
		rows[0] = rows[0][:last]
	}
	return rows
}

// write prints rows with aligned columns, and notes below them. What does not fit into the terminal is
// cut off the rows, so the most important columns come first.
func (t Tables) write(w io.Writer, rows [][]cell, notes ...string) error {
	var widths []int
	for _, row := range rows {
		for i, part := range row {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			if i < len(row)-1 { // the end of a short row may be a long remark, which must not push the other rows apart
				widths[i] = max(widths[i], utf8.RuneCountInString(part.text))
			}
		}
	}
	gap := t.gapOf(rows, widths)
	var b strings.Builder
	for _, row := range rows {
		for len(row) > 0 && row[len(row)-1].text == "" { // no spaces at the end of a line
			row = row[:len(row)-1]
		}
		left := t.Width()
		for i, part := range row {
			text := tfhosts.Printable(part.text)
			isLastTitle := part.colour == dim && widths[i]+len(gap) >= left // only values get a mark for what is cut off
			if i < len(row)-1 && !isLastTitle {
				text += strings.Repeat(" ", widths[i]-utf8.RuneCountInString(text)) + gap
			}
			if text = cut(text, left); part.colour != "" && t.Colour {
				text = part.colour + text + "\x1b[0m"
			}
			b.WriteString(text)
			if left -= widths[i] + len(gap); left <= 0 {
				break
			}
		}
		b.WriteString("\n")
	}
	for _, note := range notes {
		b.WriteString(tfhosts.Printable(note) + "\n")
	}
	_, err := io.WriteString(w, b.String())
	if err != nil {
		return fmt.Errorf("printing the table: %w", err)
	}
	return nil
}

// cut shortens a text to a number of characters. It cuts a list after one of its items.
func cut(text string, width int) string {
	runes := []rune(text)
	if len(runes) <= width {
		return text
	}
	kept := string(runes[:max(0, width-1)])
	if i := strings.LastIndex(kept, ", "); i > 0 {
		return kept[:i+2] + "…"
	}
	if strings.Contains(text, ", ") && !strings.Contains(kept, " ") { // not even the first item fits
		return "…"
	}
	return kept + "…"
}

func orDash(text string) string {
	return cmp.Or(text, "-")
}

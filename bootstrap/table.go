package bootstrap

import (
	"cmp"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"text/tabwriter"
	"unicode/utf8"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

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

// gap is the space between two columns.
const gap = "   "

// writeRows prints rows with aligned columns for a person. What does not fit into the terminal is cut
// off, so the most important columns come first.
func (c *Config) writeRows(w io.Writer, rows [][]cell) error {
	var widths []int
	for _, row := range rows {
		for i, part := range row {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			if len(row) > 1 {
				widths[i] = max(widths[i], utf8.RuneCountInString(part.text))
			}
		}
	}
	var b strings.Builder
	for _, row := range rows {
		left := c.Width()
		for i, part := range row {
			text := tfhosts.Printable(part.text)
			if i < len(row)-1 {
				text += strings.Repeat(" ", widths[i]-utf8.RuneCountInString(text)) + gap
			}
			if text = cut(text, left); part.colour != "" && c.Color {
				text = part.colour + text + "\x1b[0m"
			}
			b.WriteString(text)
			if left -= widths[i] + len(gap); left <= 0 {
				break
			}
		}
		b.WriteString("\n")
	}
	_, err := io.WriteString(w, b.String())
	if err != nil {
		return fmt.Errorf("printing the table: %w", err)
	}
	return nil
}

// writeTable prints rows with aligned columns for programs and logs. Nothing is cut off.
func writeTable(w io.Writer, rows [][]string) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, row := range rows {
		fmt.Fprintln(t, tfhosts.Printable(strings.Join(row, "\t"))) //nolint:errcheck // tabwriter keeps the error for Flush
	}
	return t.Flush()
}

// cut shortens a text to a number of characters. It cuts a list after one of its items.
func cut(text string, width int) string {
	runes := []rune(text)
	if len(runes) <= width {
		return text
	}
	text = string(runes[:max(0, width-1)])
	if i := strings.LastIndex(text, ", "); i > 0 {
		text = text[:i+2]
	}
	return text + "…"
}

// shortPath shortens a store path to the start of its hash and its name.
func shortPath(path string) string {
	base := filepath.Base(path)
	hash, name, ok := strings.Cut(base, "-")
	if path == "" || !ok || len(hash) < 8 {
		return path
	}
	return hash[:8] + "…-" + name
}

func orDash(text string) string {
	return cmp.Or(text, "-")
}

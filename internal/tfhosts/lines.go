package tfhosts

import (
	"slices"
	"strings"
	"unicode/utf8"
)

// longestLine is the length in bytes from which ShortLine cuts a line off. A host can send lines of many megabytes.
const longestLine = 4000

// ShortLine returns a line, or its beginning if it is very long.
func ShortLine(line string) string {
	if len(line) > longestLine {
		return strings.ToValidUTF8(line[:longestLine], "") + "…"
	}
	return line
}

// LastLines returns the last n lines of a text, or all of them if there are fewer. Blank
// lines at both ends do not count, and very long lines are cut off.
func LastLines(text string, n int) []string {
	text = strings.TrimSpace(text)
	if text == "" {
		return nil
	}
	var lines []string
	for end := len(text); end >= 0 && len(lines) < n; { // from the end, because a host can send millions of lines
		start := strings.LastIndexByte(text[:end], '\n') + 1
		line := ShortLine(text[start:end])
		lines, end = append(lines, strings.Clone(line)), start-1 // the clone does not keep the whole text in memory
	}
	slices.Reverse(lines)
	return lines
}

// Wrap breaks a text at spaces, so that its lines have at most width characters. The lines after
// the first one are indented. Longer words stay whole, since they may be paths or commands.
func Wrap(text string, width int) string {
	const indent = "  "
	var b strings.Builder
	column := 0
	isFirst := true
	for word := range strings.SplitSeq(text, " ") {
		length := utf8.RuneCountInString(word)
		switch {
		case isFirst:
			isFirst = false
		case column+1+length > width:
			b.WriteString("\n" + indent)
			column = len(indent)
		default:
			b.WriteString(" ")
			column++
		}
		b.WriteString(word)
		column += length
	}
	return b.String()
}

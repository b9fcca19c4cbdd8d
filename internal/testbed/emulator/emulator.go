// Package emulator renders text as a terminal does. Tests compare the result, and the pictures of
// the documentation are drawn from it.
package emulator

import (
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Cell is a character on the screen. Style has the colour sequences before it, such as "\x1b[1m\x1b[32m".
type Cell struct {
	Rune  rune
	Style string
}

// Screen has every row since the start, also those that scrolled out of view.
type Screen struct {
	Rows [][]Cell
	// Wrapped is the number of rows that continue the one above, because it was too long.
	Wrapped int

	columns, height int
	row, column     int
	top             int // the first row that did not scroll out of view
	style           string
}

// Show returns what a terminal of the given size shows. It supports what package terminal writes:
// lines, colours, and the sequences that replace the live lines. Others are an error.
func Show(text string, columns, height int) (*Screen, error) {
	s := &Screen{Rows: make([][]Cell, 1), columns: columns, height: height}
	for len(text) > 0 {
		r, size := utf8.DecodeRuneInString(text)
		if r == '\x1b' {
			n, err := s.control(text)
			if err != nil {
				return nil, err
			}
			text = text[n:]
			continue
		}
		s.put(r)
		text = text[size:]
	}
	return s, nil
}

func (s *Screen) put(r rune) {
	switch r {
	case '\r':
		s.column = 0
		return
	case '\n':
		s.down()
		return
	}
	if s.column == s.columns {
		s.down()
		s.column = 0
		s.Wrapped++
	}
	line := s.Rows[s.row]
	for len(line) <= s.column {
		line = append(line, Cell{Rune: ' '})
	}
	line[s.column] = Cell{r, s.style}
	s.Rows[s.row] = line
	s.column++
}

func (s *Screen) down() {
	if s.row++; s.row == len(s.Rows) {
		s.Rows = append(s.Rows, nil)
	}
	s.top = max(s.top, s.row+1-s.height)
}

// control handles a control sequence and returns its length.
func (s *Screen) control(text string) (int, error) {
	end := strings.IndexFunc(text, func(r rune) bool { return r >= 'A' && r <= 'Z' || r >= 'a' && r <= 'z' })
	if end < 2 || text[1] != '[' {
		return 0, fmt.Errorf("unsupported control sequence at %q", text[:min(len(text), 20)])
	}
	n, _ := strconv.Atoi(text[2:end]) // nothing is 0
	switch text[end] {
	case 'm':
		if s.style += text[:end+1]; n == 0 {
			s.style = ""
		}
	case 'A':
		s.row = max(s.row-max(1, n), s.top)
	case 'J':
		s.Rows = s.Rows[:s.row+1]
		s.Rows[s.row] = s.Rows[s.row][:min(s.column, len(s.Rows[s.row]))]
	default:
		return 0, fmt.Errorf("unsupported control sequence %q", text[:end+1])
	}
	return end + 1, nil
}

// String returns the text of all rows, without colours and without spaces at the end of a line.
func (s *Screen) String() string {
	var b strings.Builder
	for _, row := range s.Rows {
		var line strings.Builder
		for _, c := range row {
			line.WriteRune(c.Rune)
		}
		b.WriteString(strings.TrimRight(line.String(), " ") + "\n")
	}
	return strings.TrimRight(b.String(), "\n") + "\n"
}

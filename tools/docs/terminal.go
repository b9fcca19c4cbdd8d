package main

import (
	"embed"
	"html"
	"regexp"
	"strings"

	"fediversity.eu/tf-hosts/internal/testbed/emulator"
)

// recordings are what real runs printed. "make pictures" writes those of a terminal, and links.txt has the log of BenchmarkLinks.
//
//go:embed recordings
var recordings embed.FS

// The size of a terminal that has a recording, and of a character in its picture.
const (
	columns    = 80
	charWidth  = 7.5
	lineHeight = 18
	margin     = 16
)

func recording(name string) string {
	b, err := recordings.ReadFile("recordings/" + name + ".txt")
	if err != nil {
		panic(err) // the file is part of the program
	}
	return string(b)
}

// terminalPicture shows a terminal at the end of a recording, or with a text that it showed before.
func terminalPicture(name, title, with string) *picture {
	text := recording(name)
	if with != "" {
		at := strings.LastIndex(text, with) + 1
		end, _, _ := strings.Cut(text[at:], "\x1b[") // the next frame replaces the live lines
		text = text[:at] + end
	}
	return drawTerminal(name, title, rowsOf(text))
}

// essential matches the commands, the results and the reason for the stop in the recordings of undoPicture.
var essential = regexp.MustCompile(`^\$ |^NODE |^web\d+ +(degraded|restored) |^web1: |^tf-hosts: (\[canary|error)|^  (still )?pending`)

// undoPicture shows a bad release and its undo. "…" replaces the details.
func undoPicture() *picture {
	var rows [][]emulator.Cell
	isCut := false
	for _, row := range rowsOf(recording("bad-release") + recording("undo")) {
		var text strings.Builder
		for _, c := range row {
			text.WriteRune(c.Rune)
		}
		if !essential.MatchString(text.String()) {
			isCut = true
			continue
		}
		if isCut {
			rows = append(rows, []emulator.Cell{{Rune: '…', Style: "\x1b[2m"}})
		}
		isCut = false
		rows = append(rows, row)
	}
	return drawTerminal("undo", "A bad release stops, and one command undoes it", rows)
}

// rowsOf returns what a terminal shows after a text.
func rowsOf(text string) [][]emulator.Cell {
	screen, err := emulator.Show(text, columns, 100)
	if err != nil {
		panic(err)
	}
	rows := screen.Rows
	for len(rows) > 0 && len(rows[len(rows)-1]) == 0 {
		rows = rows[:len(rows)-1]
	}
	return rows
}

func drawTerminal(name, title string, rows [][]emulator.Cell) *picture {
	p := &picture{name: "terminal-" + name, title: title, style: terminalStyle, width: 2*margin + columns*charWidth, height: 2*margin + len(rows)*lineHeight}
	p.add(`<rect x="0" y="0" width="%d" height="%d" style="fill:#0d1117;stroke:none"/>`, p.width, p.height)
	for i, row := range rows {
		for from := 0; from < len(row); {
			if row[from].Rune == ' ' {
				from++
				continue
			}
			// Each word has its own place, so that columns are straight in any font.
			word, to := "", from
			for ; to < len(row) && row[to].Rune != ' ' && row[to].Style == row[from].Style; to++ {
				word += string(row[to].Rune)
			}
			p.add(`<text%s x="%.1f" y="%d">%s</text>`, classes(row[from].Style), margin+float64(from)*charWidth, margin+13+i*lineHeight, html.EscapeString(word))
			from = to
		}
	}
	return p
}

// terminalStyle has a class for each colour sequence: c31 is red.
const terminalStyle = `text{font:12.5px ui-monospace,Menlo,Consolas,monospace;fill:#e6edf3}` +
	`.c1{font-weight:bold}.c2{fill:#8b949e}.c31{fill:#ff7b72}.c32{fill:#7ee787}.c33{fill:#e3b341}.c36{fill:#76e3ea}`

// classes returns the attribute for colour sequences such as "\x1b[1m\x1b[31m".
func classes(sequences string) string {
	if sequences == "" {
		return ""
	}
	return ` class="` + strings.TrimSpace(strings.NewReplacer("\x1b[", "c", "m", " ").Replace(sequences)) + `"`
}

package main

import (
	"cmp"
	"fmt"
	"html"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// picture is a drawing of boxes and arrows. Its unit is the pixel.
type picture struct {
	name          string // of its file, without ".svg"
	title         string
	width, height int
	style         string // CSS; default boxStyle
	body          string
}

// Kinds of boxes, by their colours.
const (
	plain  = "plain"  // a step, a program
	stored = "stored" // a file, a state
	remote = "remote" // on a host
	danger = "danger" // a rollback
	area   = "area"   // contains other boxes
)

const boxStyle = `text{font:12px sans-serif;fill:#1b1f24}` +
	`.head{font-weight:bold}.note{font-size:11px;fill:#57606a}` +
	`rect{stroke-width:1.2;rx:5}` +
	`.plain{fill:#eef4fb;stroke:#4a7ab5}.stored{fill:#fdf6e3;stroke:#b58900}` +
	`.remote{fill:#eaf6ec;stroke:#3d8b4f}.danger{fill:#fbecec;stroke:#b5494a}` +
	`.area{fill:none;stroke:#8c959f;stroke-dasharray:5 4}` +
	`path{fill:none;stroke:#39424c;stroke-width:1.4}.back{stroke:#b5494a;stroke-dasharray:6 4}`

func (p *picture) add(format string, args ...any) {
	p.body += fmt.Sprintf(format, args...) + "\n"
}

// box draws a box with lines of text in its middle. In an area, the text is at the top.
func (p *picture) box(kind string, x, y, w, h int, lines ...string) {
	p.add(`<rect class="%s" x="%d" y="%d" width="%d" height="%d"/>`, kind, x, y, w, h)
	if kind == area {
		p.text("head", x+10, y+19, "start", lines...)
		return
	}
	p.text("", x+w/2, y+h/2+5-9*(len(lines)-1), "middle", lines...)
}

// text draws lines of text. anchor is start, middle or end.
func (p *picture) text(class string, x, y int, anchor string, lines ...string) {
	for i, line := range lines {
		c := ""
		if class != "" {
			c = ` class="` + class + `"`
		}
		p.add(`<text%s x="%d" y="%d" text-anchor="%s">%s</text>`, c, x, y+18*i, anchor, html.EscapeString(line))
	}
}

// arrow draws an arrow through points (x, y, x, y, …). class "both" has two heads, "back" is for
// rollbacks.
func (p *picture) arrow(class string, points ...int) {
	d := fmt.Sprintf("M%d %d", points[0], points[1])
	for point := range slices.Chunk(points[2:], 2) {
		d += fmt.Sprintf("L%d %d", point[0], point[1])
	}
	attributes := ` marker-end="url(#head)"`
	if class == "both" {
		attributes += ` marker-start="url(#tail)"`
	}
	if class == "back" {
		attributes += ` class="back"`
	}
	p.add(`<path d="%s"%s/>`, d, attributes)
}

// svg returns the picture as an SVG file.
func (p *picture) svg() []byte {
	var b strings.Builder
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" role="img" aria-label="%s">`+"\n",
		p.width, p.height, html.EscapeString(p.title))
	fmt.Fprintf(&b, "<title>%s</title>\n<style>%s</style>\n", html.EscapeString(p.title), cmp.Or(p.style, boxStyle))
	// There are two arrowheads, because not every program can reverse one for the start of a line.
	b.WriteString("<defs>")
	for _, m := range []struct{ id, refX, d string }{{"head", "9", "M0 0L10 5L0 10z"}, {"tail", "1", "M10 0L0 5L10 10z"}} {
		fmt.Fprintf(&b, `<marker id="%s" viewBox="0 0 10 10" refX="%s" refY="5" markerWidth="7" markerHeight="7" orient="auto">`+
			`<path d="%s" style="fill:#39424c;stroke:none"/></marker>`, m.id, m.refX, m.d)
	}
	b.WriteString("</defs>\n")
	fmt.Fprintf(&b, `<rect x="0" y="0" width="%d" height="%d" style="fill:#fff;stroke:none"/>`+"\n", p.width, p.height)
	b.WriteString(p.body)
	b.WriteString("</svg>\n")
	return []byte(b.String())
}

func writePictures(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("drawing the pictures: %w", err)
	}
	for _, p := range pictures() {
		if err := os.WriteFile(filepath.Join(dir, p.name+".svg"), p.svg(), 0o644); err != nil {
			return fmt.Errorf("drawing the pictures: %w", err)
		}
	}
	return nil
}

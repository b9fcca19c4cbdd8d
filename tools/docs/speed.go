package main

import (
	"fmt"
	"regexp"
	"strconv"
)

// comparison matches a line that BenchmarkLinks logs for a slow link: the case, and the seconds and megabytes of the peer and of tf-hosts.
var comparison = regexp.MustCompile(`(\w[\w ]*) \| \d+ MB \| peer (\S+) s (\S+) MB [1-9]\d* trips \| tf-hosts (\S+) s (\S+) MB`)

// speedPicture has two bars for the time of each case in recordings/links.txt, and two for its bytes. Each pair has its own scale.
func speedPicture() *picture {
	const top, rowHeight, barHeight, longest = 64, 44, 15, 250
	cases := comparison.FindAllStringSubmatch(recording("links"), -1)
	p := &picture{name: "speed", title: "tf-hosts and nix copy over 20 Mbit/s", width: 900, height: top + len(cases)*rowHeight + 8}
	p.text("note", 12, 20, "start", "green: tf-hosts apply · yellow: nix copy with compression and ControlMaster, then the switch · shorter is better")
	for row, c := range cases {
		p.text("", 12, top+row*rowHeight+20, "start", c[1])
	}
	for column, quantity := range []struct{ title, unit string }{{"time", "s"}, {"sent", "MB"}} {
		x := 240 + 330*column
		p.text("head", x, top-12, "start", quantity.title)
		for row, c := range cases {
			own, peer := number(c[4+column]), number(c[2+column])
			for i, bar := range []struct {
				kind  string
				value float64
			}{{remote, own}, {stored, peer}} {
				y, width := top+row*rowHeight+i*(barHeight+2), max(2, int(longest*bar.value/max(own, peer)))
				p.box(bar.kind, x, y, width, barHeight)
				p.text("note", x+width+6, y+12, "start", fmt.Sprintf("%.3g %s", bar.value, quantity.unit))
			}
		}
	}
	return p
}

func number(text string) float64 {
	n, err := strconv.ParseFloat(text, 64)
	if err != nil {
		panic(err) // the recording is part of the program
	}
	return n
}

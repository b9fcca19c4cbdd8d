package terminal

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const (
	// heartbeatEvery is how often the running deploys are printed if stderr is not a terminal.
	// CI systems kill jobs that print nothing.
	heartbeatEvery = 15 * time.Second
	// redrawEvery is how often the live lines are drawn.
	redrawEvery = 200 * time.Millisecond
	// liveColumns limits the length of a live line. A terminal that is made narrower would wrap
	// longer ones, and they could not be replaced.
	liveColumns = 72
	// longName is the length of a name that does not move the texts of other nodes to the right.
	longName = 24
)

// progress shows the running deploys. On a terminal, each has a live line below everything
// else; otherwise a heartbeat names them. If nothing runs it shows nothing, so that a question
// has the terminal to itself. Only jobs of the printer's queue use it.
type progress struct {
	// w gets the live lines; nil if there are none. size returns its columns and rows.
	w    io.Writer
	size func() (columns, rows int)
	now  func() time.Time

	// run is what the run does as a whole, nil if it has no live line. nodes are the running
	// deploys.
	run   *running
	nodes map[string]*running
	// total counts the nodes of all rollouts, ended those that have a verdict, and failed those among them that have failed.
	total, ended, failed int
	// expected is the part of total that each group has announced, and has not ended.
	expected map[string]int
	// drawn are the live lines on the screen. While a question is on it, there are none.
	drawn  []string
	asking bool
	// waits has what the whole run waits for, by operation. That may be a program that asks on this terminal, such as pinentry.
	waits map[string]string
	// hidesInput reports whether some program reads a secret from this terminal. It may be nil.
	hidesInput func() bool
}

// running is the deploy of one node, or an operation of the whole run.
type running struct {
	op string
	// doing describes the operation. note is the last message about it.
	doing, note string
	// wait is the last event of the kind wait. While it has a message, that replaces doing.
	wait tfhosts.Event
	// began is the time of the first operation, opBegan that of the current one.
	began, opBegan time.Time
	// copied and total are unpacked bytes. rate is that of the link in bytes per second, and left the time that the rest will take.
	copied, total int64
	rate          float64
	left          time.Duration
	// before is what had been copied at opBegan.
	before tfhosts.Event
}

// event follows the event of a node. It returns true if the live lines show everything about it.
func (p *progress) event(e tfhosts.Event) (shown bool) {
	n, known := p.nodes[e.Node]
	switch {
	case e.Kind == tfhosts.EventRollout: // after machines or a first cycle, a run announces the rest again
		p.total += int(e.Total) - p.expected[e.Group]
		p.expected[e.Group] = int(e.Total)
	case e.Node == "" && e.Kind == tfhosts.EventWait:
		p.noteWait(e)
		return e.Message == "" || p.w != nil
	case e.Node == "":
		return false
	case e.Op == "contact.done", e.Op == "copy.done": // no verdict may follow
		delete(p.nodes, e.Node)
	case e.Kind == tfhosts.EventStep:
		now := p.now()
		if !known {
			n = &running{began: now}
			p.nodes[e.Node] = n
		}
		if n.op != e.Op {
			n.op, n.doing, n.note, n.opBegan = e.Op, doing(e.Op), "", now
		}
		if e.Op == "activate.watch" {
			_, n.doing, _ = strings.Cut(e.Message, "; ")
		}
	case e.Kind == tfhosts.EventWait:
		if known {
			n.wait = e
		}
		return e.Message == "" || p.w != nil
	case e.Kind == tfhosts.EventWarning && e.Op == "activate.watch" && known:
		n.doing = "waiting for crashed services to stay up"
	case e.Kind == tfhosts.EventBytes:
		if !known { // a table has cleared the line of a copy that runs ahead
			n = &running{op: e.Op, doing: doing(e.Op), began: p.now(), opBegan: p.now(), before: e}
			p.nodes[e.Node] = n
		}
		n.copied, n.total = e.Done, e.Total
		if spent, done := p.now().Sub(n.opBegan), e.Done-n.before.Done; spent > 0 && done > 0 {
			n.rate = float64(e.Sent-n.before.Sent) / spent.Seconds()
			n.left = time.Duration(float64(spent) * float64(e.Total-e.Done) / float64(done))
		}
		return true
	case e.Kind == tfhosts.EventVerdict:
		delete(p.nodes, e.Node)
		p.countVerdict(e)
	}
	return e.Kind == tfhosts.EventStep && p.w != nil
}

// noteWait begins or ends a wait of the whole run.
func (p *progress) noteWait(e tfhosts.Event) {
	if p.waits == nil {
		p.waits = map[string]string{}
	}
	delete(p.waits, e.Op)
	if e.Message != "" {
		p.waits[e.Op] = e.Message
	}
}

// countVerdict counts a node of a rollout. One that was not begun is still pending.
func (p *progress) countVerdict(e tfhosts.Event) {
	isDone := e.Verdict != nil && e.Verdict.Steps == nil && e.Verdict.Status != tfhosts.NotStarted
	if !isDone || p.expected[e.Group] == 0 {
		return
	}
	p.expected[e.Group]--
	p.ended++
	if e.Verdict.IsError() {
		p.failed++
	}
}

// count returns how far the rollout is, as in "11 of 40 done, 2 failed".
func (p *progress) count() string {
	text := fmt.Sprintf("%d of %d done", p.ended-p.failed, p.total)
	if p.failed > 0 {
		text += fmt.Sprintf(", %d failed", p.failed)
	}
	return text
}

// bar draws count, as in "[#####x..............]". A failure is never too small to be seen.
func (p *progress) bar() string {
	const width = 20
	failed := (p.failed*width + p.total - 1) / p.total
	done := max(0, p.ended*width/p.total-failed)
	return "[" + strings.Repeat("#", done) + strings.Repeat("x", failed) + strings.Repeat(".", width-done-failed) + "]"
}

// begin shows an operation of the whole run in a live line, until the next one begins.
func (p *progress) begin(e tfhosts.Event) {
	if e.Total > 0 && p.run != nil && p.run.op == e.Op { // it has come further
		p.run.doing = e.Message
		return
	}
	now := p.now()
	p.run = &running{op: e.Op, doing: e.Message, began: now, opBegan: now}
}

// noted reports whether a message is about a running operation with a live line, which then shows it.
func (p *progress) noted(e tfhosts.Event) bool {
	n := p.nodes[e.Node]
	if e.Node == "" {
		n = p.run
	}
	// What an activation prints may arrive during the next operation, and builds begin during the evaluation.
	if n == nil || n.op != e.Op && e.Op != "activate.wait" && e.Op != "build" && e.Op != "install.log" {
		return false
	}
	n.note = e.Message
	return true
}

// clear removes the live lines until the next operation begins.
func (p *progress) clear() {
	p.run = nil
	clear(p.nodes)
	if p.w != nil {
		p.draw(nil)
	}
}

// draw writes text, which is whole lines, in place of the live lines. Without text it draws them.
func (p *progress) draw(text []byte) {
	isReadingSecret := p.hidesInput != nil && p.hidesInput()
	if isReadingSecret || len(p.waits) > 0 && len(text) > 0 {
		// The question of another program may be below the live lines, so they stay where they are.
		if len(text) > 0 {
			p.drawn = nil
			_, _ = p.w.Write(text) // see below
		}
		return
	}
	var lines []string
	if len(text) == 0 {
		if lines = p.lines(); slices.Equal(lines, p.drawn) {
			return
		}
	}
	var b bytes.Buffer
	if len(p.drawn) > 0 {
		fmt.Fprintf(&b, "\r\x1b[%dA\x1b[J", len(p.drawn))
	}
	b.Write(text)
	for _, line := range lines {
		b.WriteString(line + "\n")
	}
	p.drawn = lines
	_, _ = p.w.Write(b.Bytes()) // a run does not end because nobody reads its messages
}

// lines returns the live lines.
func (p *progress) lines() []string {
	if p.asking {
		return nil
	}
	var lines []string
	if len(p.waits) > 0 { // these lines have no clock, so they are not drawn again
		for _, op := range tfhosts.SortedNames(p.waits) {
			lines = append(lines, p.waits[op])
		}
		return p.fitted(lines)
	}
	names := tfhosts.SortedNames(p.nodes)
	width := 0
	for _, name := range names {
		width = max(width, min(len(name), longName))
	}
	for _, name := range names {
		lines = append(lines, fmt.Sprintf("%-*s   %s", width, name, p.nodes[name].text(p.now())))
	}
	var last []string
	if p.run != nil && p.total > 1 {
		last = []string{p.bar() + " " + p.count() + "; " + p.run.text(p.now())}
	} else if p.run != nil {
		last = []string{p.run.text(p.now())}
	}
	_, rows := p.size()
	if room := max(1, rows-2-len(last)); len(lines) > room { // a line that scrolls out of view cannot be replaced
		lines = append(lines[:room-1], fmt.Sprintf("and %d more", len(lines)-room+1))
	}
	return p.fitted(append(lines, last...))
}

// fitted shortens some lines to the terminal. It also makes them ASCII, so that their length is known.
func (p *progress) fitted(lines []string) []string {
	columns, _ := p.size()
	for i, line := range lines {
		line = strings.Map(func(r rune) rune {
			if r < ' ' || r > '~' {
				return '?'
			}
			return r
		}, line)
		lines[i] = line[:min(len(line), max(0, columns-1), liveColumns)]
	}
	return lines
}

// storeHash matches the part of a store path that no person reads.
var storeHash = regexp.MustCompile(`/nix/store/[0-9a-z]{32}-`)

// text describes an operation as in "copying 12 of 300 MiB, 4.0 MiB/s, 48s left".
func (n *running) text(now time.Time) string {
	if n.wait.Message != "" {
		return describeWait(n.wait, now, now.Sub(n.began))
	}
	text := n.doing
	if n.total > 0 && n.op == "copy" {
		text += " " + n.copyText()
	} else {
		text += ", " + now.Sub(n.began).Truncate(time.Second).String()
	}
	if n.note != "" {
		text += ": " + storeHash.ReplaceAllLiteralString(n.note, "")
	}
	return text
}

// describeWait returns the message of a wait, with the time until the host rolls back, or else with the time that was spent.
func describeWait(e tfhosts.Event, now time.Time, spent time.Duration) string {
	switch left := e.Rollback.Sub(now).Round(time.Second); {
	case e.Rollback.IsZero() && spent == 0:
		return e.Message
	case e.Rollback.IsZero():
		return e.Message + ", " + spent.Truncate(time.Second).String()
	case left > 0:
		return e.Message + "; it rolls back in " + left.String()
	}
	return e.Message + "; it should be rolling back"
}

func (n *running) copyText() string {
	if n.rate == 0 {
		return share(n.copied, n.total)
	}
	return fmt.Sprintf("%s, %s/s, %s left", share(n.copied, n.total), humanize.IBytes(uint64(n.rate)), n.left.Round(time.Second))
}

// share returns a part of a number of bytes, as in "12 of 40 MiB".
func share(part, total int64) string {
	unit, name := int64(1), "B"
	for _, next := range []string{"KiB", "MiB", "GiB", "TiB"} {
		if total < 1024*unit {
			break
		}
		unit, name = 1024*unit, next
	}
	digits := 0
	if unit > 1 && total < 10*unit {
		digits = 1
	}
	return fmt.Sprintf("%.*f of %.*f %s", digits, float64(part)/float64(unit), digits, float64(total)/float64(unit), name)
}

// doing describes an operation on a host.
func doing(op string) string {
	first, _, _ := strings.Cut(op, ".")
	words := map[string]string{
		"build": "building", "connect": "connecting", "observe": "connecting", "status": "connecting", "record": "connecting",
		"root": "copying", "substitute": "downloading", "space": "copying", "copy": "copying", "copy.sync": "checking its store",
		"activate": "activating", "activate.reconnect": "logging in again", "activate.confirm": "confirming",
		"activate.result": "waiting for the result", "health": "checking its health",
		"verify": "verifying", "units": "checking its units", "history": "finishing", "root.release": "finishing",
		"keys": "syncing keys", "rollback": "rolling back", "reboot": "rebooting", "reboot.check": "checking its boot loader",
		"contact": "waiting for its machine", "install": "checking the host for the installation",
		"install.kexec": "starting the installer (kexec), and waiting for its network", "install.disko": "formatting the disks (disko)",
		"install.keys": "copying the keys", "install.system": "copying and installing the system", "install.reboot": "leaving the installer",
		"install.boot": "waiting for the first boot",
	}
	return cmp.Or(words[op], words[first], op)
}

// heartbeat returns all running deploys, sorted by node, as in
// "prod.app1 copying 12 of 300 MiB, 4.0 MiB/s, 48s left". Without deploys, it returns what the run does.
func (p *progress) heartbeat() string {
	if len(p.nodes) == 0 && p.run != nil && !p.asking {
		return p.run.text(p.now())
	}
	var all []string
	activity := func(name string) string {
		if p.total <= tfhosts.SmallFleet {
			return name
		}
		return p.nodes[name].doing + p.nodes[name].wait.Message
	}
	for _, same := range tfhosts.GroupBy(tfhosts.SortedNames(p.nodes), activity) {
		n := *p.nodes[same[0]]
		n.note = "" // a log has it already
		all = append(all, rowTitle(same)+" "+n.text(p.now()))
	}
	return strings.Join(all, "; ")
}

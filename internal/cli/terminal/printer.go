package terminal

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"math"
	"strings"
	"time"

	"golang.org/x/sync/semaphore"

	"fediversity.eu/tf-hosts/internal/lines"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Printer prints a run on stderr: events, errors with their hints, and OpenTofu's output,
// which is written to it. Every line is printed as a whole.
//
// Printing does not block the run for long, even if the reader stops reading (Ctrl-S, a
// pager). Otherwise, a deploy could not confirm its new system in time, and the host would
// roll back.
type Printer struct {
	*lines.Writer
	queue queue
	// questions is held during a question.
	questions *semaphore.Weighted
	// ticker returns the clock of the live lines and heartbeats; tests replace it.
	ticker func(every time.Duration) (ticks <-chan time.Time, stop func())

	// Only jobs of the queue use what follows.

	w io.Writer
	// clean replaces control characters; nil if w is not a terminal.
	clean  func([]byte) []byte
	asJSON bool
	// setup is the value of --setup, for the commands in hints.
	setup string
	// brief is set by Brief, and colours by Colour.
	brief, colours bool
	progress       *progress
	// repeats is used with Brief, and gathering is its timer.
	repeats   repeats
	gathering *time.Timer
	// asked is set while the cursor stands behind a question.
	asked bool
	// held collects the output during a question of Answer, and is nil otherwise.
	held *bytes.Buffer
	// stopTicks ends the clock and waits for it; nil before the first deploy.
	stopTicks func()
}

// NewPrinter returns a Printer for w. Live lines are shown if w comes from Filter and is a
// terminal. Close must be called.
func NewPrinter(w io.Writer) *Printer {
	p := &Printer{w: w, progress: &progress{now: time.Now, nodes: map[string]*running{}, expected: map[string]int{}}}
	p.questions = semaphore.NewWeighted(1)
	p.Writer = lines.New(func(line []byte) error {
		line = bytes.Clone(line)
		p.queue.addAndWait(len(line), func() { p.output(line) })
		return nil
	})
	p.ticker = func(every time.Duration) (<-chan time.Time, func()) {
		t := time.NewTicker(every)
		return t.C, t.Stop
	}
	if s, ok := w.(*screen); ok && !s.piped {
		p.w, p.clean, p.progress.w, p.progress.size = s.file, s.clean, s.file, s.size
		p.progress.hidesInput = func() bool { return hidesInput(s.file) }
	}
	return p
}

// PrintJSON makes every line a JSON object, without live lines.
func (p *Printer) PrintJSON() {
	<-p.queue.add(func() { p.asJSON, p.progress.w = true, nil })
}

// UseSetup adds --setup to the commands in hints, unless file is empty.
func (p *Printer) UseSetup(file string) {
	<-p.queue.add(func() { p.setup = file })
}

// Brief leaves out what the tables of a run also show: the diffs and verdicts of nodes. Operations of
// the whole run get a live line, or a part of the heartbeat.
func (p *Printer) Brief() {
	<-p.queue.add(func() { p.brief = true })
}

// NoAnimation prints heartbeats in place of live lines, even on a terminal.
func (p *Printer) NoAnimation() {
	<-p.queue.add(func() { p.progress.w = nil })
}

// Colour prints errors and warnings in colours.
func (p *Printer) Colour() {
	<-p.queue.add(func() { p.colours = true })
}

// Close ends the live lines and waits until everything is printed.
func (p *Printer) Close() {
	var stop func()
	<-p.queue.add(func() {
		p.progress.clear()
		stop = p.stopTicks
	})
	if stop != nil { // it may be printing
		stop()
	}
	p.wait()
}

// wait returns when everything is printed.
func (p *Printer) wait() {
	_ = p.Flush() // a line is only queued, which never fails
	<-p.queue.add(func() { p.printRepeats(true) })
}

// Event prints an event.
func (p *Printer) Event(e tfhosts.Event) {
	if e.Time.IsZero() {
		e.Time = time.Now()
	}
	p.queue.addAndWait(len(e.Message), func() { p.event(e) })
}

// Notice prints a message.
func (p *Printer) Notice(message string, hint ...tfhosts.Advice) {
	p.Event(tfhosts.Event{Kind: tfhosts.EventNotice, Message: message, Hint: hint})
}

// Error prints an error and its hints.
func (p *Printer) Error(err error) {
	p.wait()
	<-p.queue.add(func() {
		for _, single := range joined(err) {
			p.failure(single.Error())
		}
		printed := map[string]bool{"": true}
		for _, exit := range tfhosts.ExitErrors(err) {
			for _, way := range exit.Hint.Ways() {
				if text := way.String(); !printed[text] {
					printed[text] = true
					p.event(tfhosts.Event{Time: time.Now(), Kind: tfhosts.EventHint, Hint: way})
				}
			}
		}
	})
}

// joined returns the errors of errors.Join or of a list of problems, or the error itself.
func joined(err error) []error {
	if inner := errors.Unwrap(err); inner != nil && inner.Error() == err.Error() { // such as an exit code
		return joined(inner)
	}
	if list, ok := err.(interface{ Errors() []error }); ok {
		return list.Errors()
	}
	parts := tfhosts.Joined(err)
	if parts == nil {
		return []error{err}
	}
	var all []error
	for _, part := range parts {
		all = append(all, joined(part)...)
	}
	return all
}

// failure prints an error. In JSON, each line is an event.
func (p *Printer) failure(message string) {
	first := true
	for line := range strings.SplitSeq(message, "\n") {
		switch {
		case line == "": // an error may be an exit code alone
			continue
		case p.asJSON:
			p.object(tfhosts.Event{Time: time.Now(), Kind: tfhosts.EventError, Message: line})
		case first:
			p.message(tfhosts.EventError, "tf-hosts: error: ", tfhosts.Say(line), p.width())
		case nix.IsSourceLine(line): // a break would move the caret
			p.line(tfhosts.Printable(line))
		default:
			p.message(tfhosts.EventNotice, "  ", tfhosts.Say(strings.TrimPrefix(line, "  ")), p.width())
		}
		first = false
	}
}

// message prints a text after a prefix, with a colour for "error:", "warning:" or "hint:".
func (p *Printer) message(kind, prefix string, body tfhosts.Hint, width int) {
	text := tfhosts.Printable(wrapHint(prefix, body, width))
	styles := map[string]string{tfhosts.EventError: "\x1b[1m\x1b[31m", tfhosts.EventWarning: "\x1b[1m\x1b[33m", tfhosts.EventHint: "\x1b[1m"}
	if style := styles[kind]; p.colours && style != "" {
		text = strings.Replace(text, kind+":", style+kind+":\x1b[0m", 1)
	}
	p.line(text)
}

// width returns the length at which lines are broken. Only a terminal has one.
func (p *Printer) width() int {
	if p.progress.size == nil {
		return math.MaxInt
	}
	columns, _ := p.progress.size()
	return columns
}

// What follows runs in the queue.

// output prints a line of OpenTofu. In JSON it becomes an event, unless it is an object of
// OpenTofu's own -json.
func (p *Printer) output(line []byte) {
	p.printRepeats(false)
	text := bytes.TrimRight(line, "\r\n")
	switch {
	case !p.asJSON:
		p.line(string(bytes.TrimSuffix(line, []byte("\n"))))
	case len(text) == 0:
	case text[0] == '{' && json.Valid(text):
		p.line(string(text))
	default:
		p.object(tfhosts.Event{Time: time.Now(), Kind: tfhosts.EventOutput, Message: string(text)})
	}
}

func (p *Printer) event(e tfhosts.Event) {
	if p.brief && e.Kind == tfhosts.EventStep && e.Node == "" {
		p.progress.begin(e)
	}
	shown := p.progress.event(e)
	if len(p.progress.nodes) > 0 || p.progress.run != nil {
		p.startTicks()
	}
	switch {
	case p.asJSON:
		e.Message = append(tfhosts.Say(e.Message), p.hintOf(e)...).String()
		p.object(e)
		return
	case e.Kind == tfhosts.EventBytes, e.Kind == tfhosts.EventRollout, e.Kind == tfhosts.EventVerdict && e.Verdict == nil:
		return
	case p.brief && p.isInTables(e):
		shown = true
	}
	if e.Kind == tfhosts.EventPhase && e.Op == "verdict" {
		p.printRepeats(true)
	}
	switch {
	case shown:
		p.print(nil)
	case p.brief && canRepeat(e):
		p.repeats.add(e)
		if p.gathering == nil {
			p.gathering = time.AfterFunc(gatherFor, func() { p.queue.add(func() { p.printRepeats(false) }) })
		}
	case p.brief && e.Kind == tfhosts.EventVerdict && p.progress.total > tfhosts.SmallFleet: // the table has each cause, once
		p.printEvent(tfhosts.Event{Kind: tfhosts.EventNotice, Group: e.Group, Node: e.Node, Message: e.Verdict.Result() + " (" + p.progress.count() + ")"})
	case e.Kind == tfhosts.EventVerdict && e.Verdict.Status == tfhosts.BuildFailed && p.brief: // the table has its log
		p.printEvent(tfhosts.Event{Kind: tfhosts.EventNotice, Group: e.Group, Node: e.Node, Message: e.Verdict.Result()})
	default:
		p.printRepeats(false)
		p.printEvent(e)
	}
}

// printRepeats prints the messages that several hosts have caused, each once.
func (p *Printer) printRepeats(isEnd bool) {
	if p.gathering != nil {
		p.gathering.Stop()
		p.gathering = nil
	}
	for _, e := range p.repeats.take(isEnd) {
		p.printEvent(e)
	}
}

func (p *Printer) hintOf(e tfhosts.Event) tfhosts.Hint {
	return e.Hint.In(tfhosts.HintFlags{Setup: p.setup, Group: e.Group})
}

// printEvent prints an event as text.
func (p *Printer) printEvent(e tfhosts.Event) {
	hint := p.hintOf(e)
	prefix := "tf-hosts: "
	if e.Group != "" {
		prefix = "[" + e.Group + "] " + prefix
	}
	width := p.width()
	if e.Kind == tfhosts.EventStep {
		width = math.MaxInt
	}
	if head := text(e); e.Message == "" && head != "" && hint != nil {
		p.message(e.Kind, prefix+head+" ", hint, width)
	} else {
		p.message(e.Kind, prefix, append(tfhosts.Say(head), hint...), width)
	}
	if e.Diff != nil {
		lines := Diff(e.Diff)
		if p.brief {
			lines = lines[:1]
		}
		for _, line := range lines {
			p.line(tfhosts.Printable(prefix + e.Node + ": " + line))
		}
	}
}

// isInTables reports whether Brief leaves out an event, because a table or a live line shows it.
func (p *Printer) isInTables(e tfhosts.Event) bool {
	switch e.Kind {
	case tfhosts.EventDiff:
		return e.Op == "plan" // others are about systems that their hosts have built
	case tfhosts.EventPhase: // the marker is for scripts, and a person sees the table
		return e.Op == "verdict" && p.progress.w != nil
	case tfhosts.EventStep:
		return e.Op != "activate.watch" // a log would have no reason for the pause
	case tfhosts.EventVerdict: // the log of a job that is killed must show which nodes have finished
		return p.progress.w != nil
	case tfhosts.EventNotice:
		return e.Op == "plan" && e.Node != "" || p.progress.noted(e)
	case tfhosts.EventWarning: // the verdict repeats why a new system was not confirmed
		return (e.Op == "health.after" || e.Op == "activate.confirm") && (p.progress.noted(e) || p.progress.w != nil)
	}
	return false
}

// startTicks starts the clock that updates the live lines, or prints heartbeats.
func (p *Printer) startTicks() {
	if p.stopTicks != nil {
		return
	}
	every := heartbeatEvery
	if p.progress.w != nil {
		every = redrawEvery
	}
	ticks, stopTicker := p.ticker(every)
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-ticks:
				select { // if the terminal is stopped, skip frames
				case <-p.queue.add(p.tick):
				case <-stop:
					return
				}
			case <-stop:
				return
			}
		}
	}()
	p.stopTicks = func() {
		stopTicker()
		close(stop)
		<-stopped
	}
}

func (p *Printer) tick() {
	if p.progress.w != nil {
		p.print(nil)
	} else if text := p.progress.heartbeat(); text != "" {
		p.event(tfhosts.Event{Time: time.Now(), Kind: tfhosts.EventHeartbeat, Message: text})
	}
}

// text returns an event as one line.
func text(e tfhosts.Event) string {
	var parts []string
	switch e.Kind {
	case tfhosts.EventPhase:
		parts = append(parts, "["+e.Op+"]")
	case tfhosts.EventWarning:
		parts = append(parts, "warning:")
	case tfhosts.EventVerdict:
		return e.Verdict.String()
	}
	if e.Node != "" {
		parts = append(parts, e.Node+":")
	}
	if e.Kind == tfhosts.EventHeartbeat {
		parts = append(parts, "still running:")
	}
	if e.Kind == tfhosts.EventHint {
		parts = append(parts, "hint:")
	}
	if e.Kind == tfhosts.EventWait {
		parts = append(parts, describeWait(e, e.Time, 0))
	} else if e.Message != "" {
		parts = append(parts, e.Message)
	} else if e.Kind == tfhosts.EventStep {
		parts = append(parts, e.Op)
	}
	return strings.Join(parts, " ")
}

func (p *Printer) object(e tfhosts.Event) {
	if b, err := json.Marshal(e); err == nil {
		p.line(string(b))
	}
}

func (p *Printer) line(text string) {
	if p.asked { // for example after Ctrl-C instead of an answer
		p.asked, text = false, "\n"+text
	}
	p.print([]byte(text + "\n"))
}

// print writes text above the live lines, which the next tick draws again. It ignores errors: a run
// does not end because nobody reads its messages.
func (p *Printer) print(text []byte) {
	if p.held != nil {
		p.held.Write(text)
		return
	}
	if p.clean != nil {
		text = p.clean(text)
	}
	if p.progress.w != nil {
		p.progress.draw(text)
	} else if len(text) > 0 {
		_, _ = p.w.Write(text) // see above
	}
}

package tfhosts

import (
	"context"
	"errors"
	"strings"
	"time"
	"unicode"
)

// Kinds of Event.
const (
	EventStep      = "step"      // an operation has begun
	EventBytes     = "bytes"     // progress of a copy; done, total and sent have the bytes
	EventRollout   = "rollout"   // the deploys begin; total has the number of nodes
	EventWait      = "wait"      // what a node or the whole run waits for; without a message, the wait is over
	EventVerdict   = "verdict"   // a node is finished; verdict has the result
	EventPhase     = "phase"     // a phase of the run has begun; op has its name
	EventNotice    = "notice"    // information
	EventWarning   = "warning"   // a problem that does not stop the run
	EventHeartbeat = "heartbeat" // what is running at the moment, if stderr is not a terminal
	EventOutput    = "output"    // a line that OpenTofu printed, with --json
	EventError     = "error"     // the reason why the run failed
	EventHint      = "hint"      // how to fix the error
	EventDiff      = "diff"      // what a deploy will change on a node; diff has the packages
)

// Event reports something that happens in a run. Packages report through a func(Event) and
// never print. The command line prints events as text or JSON.
type Event struct {
	Time time.Time `json:"time"`
	Kind string    `json:"kind"`
	// Group is the group of nodes, with "tf-hosts all".
	Group string `json:"group,omitempty"`
	// Node is the name of the node. It is empty if the event is about the whole run.
	Node string `json:"node,omitempty"`
	// Op is the name of the operation, such as "copy" or "activate.start".
	Op string `json:"op,omitempty"`
	// Message is a line of text for people. It contains no secrets.
	Message string `json:"message,omitempty"`
	// Hint is printed as the end of Message.
	Hint Hint `json:"-"`
	// Done and Total count the unpacked bytes of a copy, or the systems of an evaluation.
	Done  int64 `json:"done,omitempty"`
	Total int64 `json:"total,omitempty"`
	// Sent counts the bytes that a copy has needed for Done, which are fewer if it is compressed.
	Sent int64 `json:"sent,omitempty"`
	// Rollback is when the host of a wait rolls back at the earliest.
	Rollback time.Time `json:"rollback,omitzero"`
	Verdict  *Verdict  `json:"verdict,omitempty"`
	Diff     *Diff     `json:"diff,omitempty"`
}

// Diff lists the packages that a deploy changes on a node.
type Diff struct {
	// Old and New are the store paths of the two systems. Old is what the host runs, or else what was deployed last.
	// New is a derivation if its output is not known yet.
	Old string `json:"old,omitempty"`
	New string `json:"new,omitempty"`
	// Reason explains why an unchanged node is deployed: "failed" (the last deploy), "restored" (by a rollback),
	// "interrupted", "tainted", "drifted" or "requested".
	Reason string `json:"reason,omitempty"`
	// Unavailable explains why there is no list of packages.
	Unavailable string `json:"unavailable,omitempty"`
	// Added, Removed and Changed are sorted by name. A package counts as changed if its
	// version differs, or its size by 8 KiB or more.
	Added   []PackageChange `json:"added,omitempty"`
	Removed []PackageChange `json:"removed,omitempty"`
	Changed []PackageChange `json:"changed,omitempty"`
	// Rebuilt counts the packages that were built again with the same version.
	Rebuilt int `json:"rebuilt,omitempty"`
	// Files are the units and configuration files that differ, with the units first.
	Files []string `json:"files,omitempty"`
	// Parts has a text for each thing that changes. Nodes that share a change have the same text.
	Parts []string `json:"-"`
	// OldSize and NewSize are the unpacked sizes of the systems in bytes.
	OldSize   int64 `json:"old_size,omitempty"`
	NewSize   int64 `json:"new_size,omitempty"`
	SizeDelta int64 `json:"size_delta,omitempty"`
}

// PackageChange is one package of a Diff.
type PackageChange struct {
	Name string `json:"name"`
	// Old and New are the versions before and after. There can be several, or none.
	Old []string `json:"old,omitempty"`
	New []string `json:"new,omitempty"`
	// SizeDelta is the difference of the sizes in bytes.
	SizeDelta int64 `json:"size_delta,omitempty"`
}

// Printable replaces control characters, except for tab and newline, and characters that
// change the direction of text. Otherwise text from a host, a file or a state could control
// the terminal of the user.
func Printable(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && r != '\t' && r != '\n' || unicode.In(r, unicode.Bidi_Control, unicode.Zl, unicode.Zp) {
			return unicode.ReplacementChar
		}
		return r
	}, s)
}

// Events receives the events of a run. It may be nil.
type Events func(Event)

// Send passes an event on.
func (f Events) Send(e Event) {
	if f != nil {
		f(e)
	}
}

// Phase reports that a phase of the run begins, such as "migrate".
func (f Events) Phase(word, message string) {
	f.Send(Event{Kind: EventPhase, Op: word, Message: message})
}

// Step reports that an operation begins.
func (f Events) Step(op, message string) {
	f.Send(Event{Kind: EventStep, Op: op, Message: message})
}

// Report announces an operation that the operator must not miss, such as a repair. It stays on the screen and in logs.
func (f Events) Report(op, message string) {
	f.Send(Event{Kind: EventNotice, Op: op, Message: message})
}

// Wait reports that the whole run waits for something that may need the user. An empty message ends the wait.
func (f Events) Wait(op, message string) {
	f.Send(Event{Kind: EventWait, Op: op, Message: message})
}

// Notice reports something that the operator should know.
func (f Events) Notice(message string) { f.Send(Event{Kind: EventNotice, Message: message}) }

// Warn reports something that the operator should act on.
func (f Events) Warn(op, message string, hint ...Advice) {
	f.Send(Event{Kind: EventWarning, Op: op, Message: message, Hint: hint})
}

// WarnOf reports an error that does not stop the run. It ignores nil, and errors that come from an interrupt.
func (f Events) WarnOf(op string, err error) {
	if err != nil && !errors.Is(err, context.Canceled) {
		f.Warn(op, err.Error())
	}
}

// WarnAbout reports a warning whose text may come from a host. node and hint may be empty.
func (f Events) WarnAbout(node, message string, hint Hint) {
	f.Send(Event{Kind: EventWarning, Node: node, Op: "ask", Message: Printable(message), Hint: hint})
}

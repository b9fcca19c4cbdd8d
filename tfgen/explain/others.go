package explain

import (
	"errors"
	"io"
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/lines"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Others is a writer for the output of OpenTofu, with colours, that passes on only what is not about
// nodes: a person sees the nodes in tables. Text that it does not recognize is passed on.
type Others struct {
	*lines.Writer
	w       *lines.Writer
	colours bool
	isShown func(node string) bool
	// HidesSteps leaves out the changes of steps and handlers in a plan, which Plan describes.
	HidesSteps bool

	// end and stop match the last line of a part that is left out, and the first line behind it if its
	// end is missing. They are nil outside of such a part.
	end, stop *regexp.Regexp
	// box has the lines of an error or warning, until its end. Flush passes on boxes, so that the output of
	// another stream does not come between their lines.
	box   []string
	boxes [][]string
	// held are headings and empty lines, which are printed only if something follows them. inHeading is
	// set until the last line of a heading.
	held      []string
	inHeading bool
	// printed is set when something was passed on.
	printed bool
}

// NewOthers returns a writer to w. isShown reports whether a table has the failure of a node, so that
// its error can be left out.
func NewOthers(w *lines.Writer, colours bool, isShown func(node string) bool) *Others {
	o := &Others{w: w, colours: colours, isShown: isShown}
	o.Writer = lines.New(func(line []byte) error { return o.line(strings.TrimSuffix(string(line), "\n")) })
	return o
}

// Flush passes on errors and warnings, also one that has no end, and flushes the writer below.
func (o *Others) Flush() error {
	err := o.Writer.Flush()
	all := append(mergeBoxes(o.boxes), o.box...)
	o.box, o.boxes, o.held = nil, nil, nil // nothing follows the headings
	return errors.Join(err, o.show(all...), o.w.Flush())
}

var (
	style = regexp.MustCompile(`\x1b\[[0-9;]*m`)
	// In a plan, nodeBlock begins the change of a node, and nodeOutput that of our own output.
	nodeBlock = regexp.MustCompile(`^  # terraform_data\.nixos\["`)
	// stepBlock begins the change of a step, of a handler, or of a data source that a circuit is compiled to.
	stepBlock  = regexp.MustCompile(`^  # (?:module\.\S+\.)?(?:data\.conn3x_logins\.|(?:data\.)?conn3x_\w+\.[\w-]+?__)`)
	nodeOutput = regexp.MustCompile(`^ *[-+~/<=]+ nodes +=.*\{$`)
	blockEnd   = regexp.MustCompile(`^    \}`)
	afterBlock = regexp.MustCompile(`^  # [^(]|^[A-Z╷]`)
	// outputs begin the last part of an apply. Warnings may follow.
	outputs  = regexp.MustCompile(`^Outputs:$`)
	boxStart = regexp.MustCompile(`^╷`)
	never    = regexp.MustCompile(`$.`)
	// left out are lines that an apply prints about a node, and those that a plan prints about every
	// resource that it reads. Tables and messages of tf-hosts replace the others: their counts include
	// the nodes.
	leftOut = regexp.MustCompile(`^terraform_data\.nixos\["[^"]+"\](?: \([^)]*\))?: ` +
		`|^\S.*: (?:Refreshing state|Reading|Still reading)\.\.\.|^\S.*: Read complete after ` +
		`|^ *[-+~/<=]+ nodes +=` +
		`|^Resource instance terraform_data\.nixos\["[^"]+"\] has been marked as tainted\.$` +
		`|^Plan: |^(?:Apply|Destroy) complete! |^Releasing state lock\. ` +
		`|^Either you have not created any objects yet |^already deleted outside of \S+$` +
		`|^You can apply this plan to save these new output values |^state, without changing any real infrastructure\.$` +
		`|^No changes\. |^\S+ has compared your real infrastructure|^(?:and )?found no differences, so no changes are needed\.` +
		`|^Interrupt received\.|^Please wait for \S+ to exit or data loss may occur\.|^Gracefully shutting down\.\.\.|^Stopping operation\.\.\.`)
	headingStart = regexp.MustCompile(` used the selected providers to generate |^Note: Objects have changed outside of `)
	headingEnd   = regexp.MustCompile(`^\S+ (?:will perform|planned) the following actions| affected this plan:$`)
	// driftEnd is the paragraph below the objects that have changed, and rule the line that follows it.
	driftEnd = regexp.MustCompile(`^Unless you have made equivalent changes `)
	rule     = regexp.MustCompile(`^─+$`)
	// nodeFailed is the place of an error about a node.
	nodeFailed = regexp.MustCompile(`^│\s+with terraform_data\.nixos\["([^"]+)"\],`)
	// ownMessages are warnings about -target, which tf-hosts uses itself, errors without a reason, and those about the
	// state. OpenTofu recommends a flag that tf-hosts refuses, and to store errored.tfstate, which the next run does.
	ownMessages = regexp.MustCompile(`^│ (?:Warning: (?:Resource targeting is in effect|Applied changes may be incomplete)|Error: execution halted$|Error message: (?:HTTP remote state already locked|Unexpected HTTP response code)|Error: Failed to (?:save state|persist state to backend)$)`)
)

func (o *Others) line(text string) error {
	plain := style.ReplaceAllLiteralString(text, "")
	if o.end != nil {
		last, behind := o.end.MatchString(plain), o.stop.MatchString(plain)
		if last || behind {
			o.end, o.stop = nil, nil
		}
		if !behind {
			return nil
		}
	}
	switch {
	case o.box != nil || boxStart.MatchString(plain):
		return o.inBox(text, plain)
	case nodeBlock.MatchString(plain), nodeOutput.MatchString(plain), o.HidesSteps && stepBlock.MatchString(plain):
		o.end, o.stop = blockEnd, afterBlock
	case driftEnd.MatchString(plain) && slices.ContainsFunc(o.held, isDriftHeading): // no object was shown
		o.held = nil
		o.end, o.stop = rule, headingStart
	case outputs.MatchString(plain):
		o.end, o.stop = never, boxStart
	case leftOut.MatchString(plain):
	case plain == "Changes to Outputs:": // no resource was shown below the headings before it
		o.held = []string{"", text}
	case headingStart.MatchString(plain), headingEnd.MatchString(plain), o.inHeading, plain == "":
		o.inHeading = (o.inHeading || headingStart.MatchString(plain)) && !headingEnd.MatchString(plain)
		if plain == "" {
			text = "" // it may have colours
		}
		o.held = append(o.held, text)
	default:
		return o.show(text)
	}
	return nil
}

func isDriftHeading(line string) bool {
	return strings.Contains(line, "Objects have changed outside of ")
}

// show prints lines, after the headings that were held.
func (o *Others) show(text ...string) error {
	if len(text) == 0 {
		return nil
	}
	all := slices.Concat(o.held, text)
	o.held = nil
	for i, line := range all {
		if line == "" && (!o.printed || i > 0 && all[i-1] == "") { // something before it was left out
			continue
		}
		o.printed = true
		if !o.colours {
			line = style.ReplaceAllLiteralString(line, "")
		}
		if _, err := io.WriteString(o.w, line+"\n"); err != nil {
			return err
		}
	}
	return nil
}

func (o *Others) inBox(text, plain string) error {
	o.box = append(o.box, text)
	if !strings.HasPrefix(plain, "╵") {
		return nil
	}
	box := o.box
	o.box = nil
	for _, line := range box {
		line = style.ReplaceAllLiteralString(line, "")
		if m := nodeFailed.FindStringSubmatch(line); m != nil && o.isShown(m[1]) || ownMessages.MatchString(line) {
			return nil
		}
	}
	o.boxes = append(o.boxes, box)
	return nil
}

// stepFailed is the place of an error about a step of a circuit. Its group is the host.
var stepFailed = regexp.MustCompile(`with \S*conn3x_\w+\.[\w-]+\["([^"/]+)`)

// mergeBoxes returns the lines of some errors and warnings. If a step has the same one on several hosts, it appears once, and names them.
func mergeBoxes(boxes [][]string) (all []string) {
	wordsOf := func(box []string) string { // OpenTofu wraps the lines
		return strings.Join(strings.Fields(strings.ReplaceAll(style.ReplaceAllLiteralString(strings.Join(box, " "), ""), "│", "")), " ")
	}
	cause := func(box []string) string {
		if m := stepFailed.FindStringSubmatch(wordsOf(box)); m != nil {
			return tfhosts.CauseOf(m[1], wordsOf(box))
		}
		return wordsOf(box)
	}
	for _, same := range tfhosts.GroupBy(boxes, cause) {
		var hosts []string
		for _, box := range same {
			if m := stepFailed.FindStringSubmatch(wordsOf(box)); m != nil {
				hosts = append(hosts, m[1])
			}
		}
		box := same[0]
		if hosts = tfhosts.Sorted(hosts); len(hosts) > 1 {
			border, _, _ := strings.Cut(box[1], " ")
			box = slices.Insert(box, len(box)-1, border, border+" This has happened on "+tfhosts.ListHosts(hosts)+".")
		}
		all = append(all, box...)
	}
	return all
}

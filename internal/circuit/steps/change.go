package steps

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// change is a script that changes the host. It calls the shell function receipt right before the
// change becomes visible. scripts/receipt/functions.sh and scripts/path.sh define this function, and
// others for such scripts.
type change struct {
	script string
	args   []string
	input  io.Reader // its stdin, or nil
	// limit is 5 minutes by default.
	limit time.Duration
	// ownSession is for a script that can leave a program behind which keeps stderr open.
	ownSession bool
	// output gets what the script prints, if it is not nil.
	output *string
}

// errFound means that a change did nothing, because its target exists: see canSkipReading.
var errFound = errors.New("the target already exists")

// codeFound is the exit code of such a change.
const codeFound = 95

// declare assigns shell variables. It has to include empty ones, because the environment of the login can have others.
func declare(variables map[string]string) string {
	var b strings.Builder
	for _, name := range tfhosts.SortedNames(variables) {
		b.WriteString(name + "=" + quote(variables[name]) + "\n")
	}
	return b.String()
}

// flag returns word if the condition is true, and "" otherwise.
func flag(is bool, word string) string {
	if is {
		return word
	}
	return ""
}

// change runs a script that does an action, and reads the step again in the same round trip. The reading is nil if the
// host did not answer completely.
func (h *Host) change(ctx context.Context, s *Step, action string, c change) (*Reading, error) {
	op := s.Type.Name + "." + action
	if h.cfg.Fault != nil {
		if err := h.cfg.Fault(op); err != nil {
			return nil, err
		}
	}
	h.DropCache()
	c.limit = cmp.Or(c.limit, 5*time.Minute)
	b := newBatch()
	b.takeTurn(h, s)
	guard := ""
	if s.onlyIfAbsent {
		q := s.Type.observe([]*Step{s})
		guard = "found() (\nset -- " + quoteAll(q.args) + "\n" + q.script + "\n)\n" + `case $(found </dev/null) in - | "-
"*) ;; *) exit ` + strconv.Itoa(codeFound) + " ;; esac\n"
	}
	entry := ""
	if action != "receipt" { // a plan may write one, before the run has its ID
		entry = h.beginEntry()
	}
	b.add(section{script: guard + entry + s.receiptFunctions() + c.script, args: c.args, stdin: true, raw: c.output == nil})
	queries := b.addQueries([]*Step{s})
	answers, res, err := b.run(ctx, h, script{input: c.input, limit: c.limit, ownSession: c.ownSession})
	if err != nil {
		return nil, fmt.Errorf("%s on %q: %w", op, h.cfg.Name, err)
	}
	if c.output != nil {
		*c.output = answers[0].out
	}
	h.noteMachineID(answers[1+len(queries)].out)
	var after *Reading
	if readings, err := readAnswers(queries, answers[1:], []*Step{s}); err == nil {
		after = &readings[0]
	}
	code := answers[0].code
	if s.onlyIfAbsent && code == codeFound {
		return after, errFound
	}
	if entry != "" {
		h.entered.Store(true)
	}
	if after != nil && after.Link && after.Err == nil {
		after.Err = fmt.Errorf("%s was replaced with a symbolic link right after it was written", s.Name)
	}
	if code != 0 {
		stderr := strings.TrimSpace(string(res.Stderr))
		output := tfhosts.LastLines(stderr, 21)
		if first, _, more := strings.Cut(stderr, "\n"); more {
			output[0] = endOf(first, 1) // what failed, and then how it ended
		}
		return after, &ScriptError{Host: h.cfg.Name, What: op, Code: code, Output: strings.Join(output, "\n")}
	}
	return after, nil
}

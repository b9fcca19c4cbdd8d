package steps

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"al.essio.dev/pkg/shellescape"
	"github.com/dustin/go-humanize"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// query is a script that reads steps of one type and changes nothing. read turns its output into
// a reading for each of them.
type query struct {
	script string
	args   []string
	read   func(out string) ([]Reading, error)

	steps []int // indexes
}

// each returns the observe of a type whose steps are read one by one. script defines the shell function look. It gets the
// arguments that ask returns, or by default the target of the step, and parse makes a reading of its output. If anything
// cannot be read, look calls the shell function unreadable, which prints a line with "r " and the reason. parse is then not
// called, so that no type can take "cannot read" for "absent". For that, look must encode any text of a file, or begin
// its output with "=".
func each(script string, ask func(s *Step) []string, parse func(s *Step, out string) Reading) func(steps []*Step) query {
	return func(steps []*Step) query {
		end := rand.Text()
		var b strings.Builder
		if steps[0].Type.paths != nil {
			var paths []string
			for _, s := range steps {
				paths = append(paths, s.Type.paths(s.Args)...)
			}
			b.WriteString(lookAt(paths))
		}
		b.WriteString(script + "end() { echo " + end + "; }\n")
		for _, s := range steps {
			words := []string{s.Target()}
			if ask != nil {
				words = ask(s)
			}
			b.WriteString("look " + quoteAll(words) + "\nend\n")
		}
		return query{script: b.String(), read: func(out string) ([]Reading, error) {
			answers := strings.SplitN(out, end+"\n", len(steps)+2)
			if len(answers) != len(steps)+1 {
				return nil, errAnswer
			}
			return readingsOf(steps, answers, parse)
		}}
	}
}

// together returns the observe of a type whose script runs once. parse gets its whole output for each step.
func together(script string, parse func(s *Step, out string) Reading) func(steps []*Step) query {
	return func(steps []*Step) query {
		return query{script: script, read: func(out string) ([]Reading, error) {
			return readingsOf(steps, slices.Repeat([]string{out}, len(steps)), parse)
		}}
	}
}

func readingsOf(steps []*Step, answers []string, parse func(s *Step, out string) Reading) ([]Reading, error) {
	readings := make([]Reading, len(steps))
	for i, s := range steps {
		out, isRaw := strings.CutPrefix(strings.TrimSuffix(answers[i], "\n"), "=")
		if err := unreadableIn(out); err != nil && !isRaw {
			readings[i].Err = err
		} else if readings[i] = parse(s, out); errors.Is(readings[i].Err, errAnswer) {
			return nil, errAnswer
		}
	}
	return readings, nil
}

// unreadableIn returns the first reason that the shell function unreadable printed, or nil.
func unreadableIn(out string) error {
	rest, found := strings.CutPrefix(out, "r ")
	if !found {
		_, rest, found = strings.Cut(out, "\nr ")
	}
	if !found {
		return nil
	}
	reason, _, _ := strings.Cut(rest, "\n")
	return errors.New(endOf(reason, 1))
}

// parseExists is for a script that prints 1 if the target is on the host as wanted, and 0 if it is not.
func parseExists(_ *Step, out string) Reading {
	if out != "0" && out != "1" {
		return Reading{Err: errAnswer}
	}
	return Reading{Exists: out == "1"}
}

// parseContent returns the text that the shell function content printed. It is nil only if nothing is at the path.
func parseContent(line string, limit int) ([]byte, error) {
	if err := unreadableIn(line); err != nil || line == "-" {
		return nil, err
	}
	kind, rest, _ := strings.Cut(line, " ")
	text, err := base64.StdEncoding.DecodeString(rest)
	if err != nil || kind != "f" {
		return nil, errAnswer
	}
	if len(text) > limit {
		return nil, fmt.Errorf("the file has more than %s", humanize.IBytes(uint64(limit)))
	}
	return append([]byte{}, text...), nil
}

// maxQuery is how many steps one query reads: their names must fit into the arguments of a program.
const maxQuery = 200

// addQueries adds the scripts that read steps, and one for their receipts. If a step needs a receipt and has none, the
// host reads only the receipts.
func (b *batch) addQueries(steps []*Step) []query {
	b.text.WriteString("allowed=y\n")
	for _, s := range steps {
		if s.NeedsReceipt {
			fmt.Fprintf(&b.text, "covered \"$state_dir/receipts/%s\" %s || allowed=\n", s.receiptKey(), s.Fingerprint())
		}
	}
	var groups []string
	byGroup := make(map[string][]int)
	for i, s := range steps {
		group := s.Type.Name
		if s.Type.group != nil {
			group += " " + s.Type.group(s.Args)
		}
		if byGroup[group] == nil {
			groups = append(groups, group)
		}
		byGroup[group] = append(byGroup[group], i)
	}
	var queries []query
	for _, group := range groups {
		for indexes := range slices.Chunk(byGroup[group], maxQuery) {
			some := make([]*Step, len(indexes))
			for i, index := range indexes {
				some[i] = steps[index]
			}
			q := some[0].Type.observe(some)
			q.steps = indexes
			queries = append(queries, q)
			b.add(section{script: `[ -n "$allowed" ] || exit` + "\n" + q.script, args: q.args, raw: some[0].Type.printsRaw})
		}
	}
	keys := make([]string, len(steps))
	for i, s := range steps {
		keys[i] = s.receiptKey()
	}
	b.add(section{script: receiptsScript, args: keys})
	return queries
}

// readAnswers turns the answers to addQueries into readings. If the error is ErrNoReceipt, nothing was read, and the
// readings of the steps that lack their receipt have an Err.
func readAnswers(queries []query, answers []answer, steps []*Step) ([]Reading, error) {
	readings, err := parseReceipts(answers[len(queries)].out, steps)
	if err != nil {
		return readings, err
	}
	for i, q := range queries {
		name := steps[q.steps[0]].Type.Name
		if answers[i].code != 0 {
			return nil, fmt.Errorf("reading %s: exit code %d", name, answers[i].code)
		}
		got, err := q.read(answers[i].out)
		if err == nil && len(got) != len(q.steps) {
			err = errAnswer
		}
		if err != nil {
			return nil, fmt.Errorf("reading %s: %w", name, err)
		}
		for j, index := range q.steps {
			got[j].Revision, got[j].ByAnother = readings[index].Revision, readings[index].ByAnother
			readings[index] = got[j]
		}
	}
	return readings, nil
}

// parseReceipts is the part of readAnswers for the receipts.
func parseReceipts(out string, steps []*Step) (readings []Reading, err error) {
	lines := strings.Split(out, "\n")
	if len(lines) < len(steps) {
		return nil, fmt.Errorf("reading receipts: %w", errAnswer)
	}
	readings = make([]Reading, len(steps))
	for i, s := range steps {
		words, unreadable := append(strings.Split(lines[i], " "), ""), unreadableIn(lines[i])
		if s.NeedsReceipt && !slices.Contains(words[2:], s.Fingerprint()) {
			readings[i].Err, err = cmp.Or(unreadable, ErrNoReceipt), ErrNoReceipt
		} else if unreadable == nil {
			readings[i].Revision, readings[i].ByAnother = words[0], words[1] != "" && s.Key != "" && words[1] != s.Key
		}
	}
	return readings, err
}

// batch is one script of several sections. A random mark separates their answers.
type batch struct {
	mark string
	raw  []bool // for each section
	text strings.Builder
}

// section is a script that runs in a subshell with its own arguments.
type section struct {
	script string
	args   []string
	stdin  bool // the section gets the stdin of the batch
	raw    bool // its output is never split, so checkSize does not apply
}

var preamble = "state_dir=" + stateDir + "\n" + withoutComments(remote.LineFunctions) + environmentFunction + loadScript("preamble.sh") + pathScript + loadScript("receipt/load.sh")

func newBatch() *batch {
	b := &batch{mark: rand.Text()}
	b.text.WriteString(preamble)
	return b
}

func (b *batch) add(s section) {
	b.text.WriteString("(\nset -- " + quoteAll(s.args) + "\n" + s.script + "\n)")
	if !s.stdin {
		b.text.WriteString(" </dev/null")
	}
	fmt.Fprintf(&b.text, "\nprintf '\\n%%s %%s\\n' %s $?\n", b.mark)
	b.raw = append(b.raw, s.raw)
}

func quote(s string) string { return shellescape.Quote(s) }

func quoteAll(words []string) string { return shellescape.QuoteCommand(words) }

// answer is the output and the exit code of a section.
type answer struct {
	out  string
	code int
}

var errAnswer = errors.New("the host's response is incomplete")

// run runs the batch. The text of s is replaced.
func (b *batch) run(ctx context.Context, h *Host, s script) ([]answer, remote.Result, error) {
	s.text = b.text.String()
	res, err := h.run(ctx, s)
	if err != nil {
		return nil, res, err
	}
	if pids, busy := bytes.CutPrefix(res.Stdout, []byte(b.mark+" ")); busy {
		return nil, res, fmt.Errorf("%w (process IDs: %s)", errBusy, endOf(string(pids), 1))
	}
	answers := make([]answer, 0, len(b.raw))
	rest := res.Stdout
	for _, raw := range b.raw {
		out, after, ok := bytes.Cut(rest, []byte("\n"+b.mark+" "))
		code, after, ok2 := bytes.Cut(after, []byte("\n"))
		n, err := strconv.Atoi(string(code))
		if !ok || !ok2 || err != nil {
			return nil, res, fmt.Errorf("%w: %s", errAnswer, endOf(string(res.Stderr), 3))
		}
		text := string(out)
		if !raw {
			if err := checkSize(text); err != nil {
				return nil, res, err
			}
		}
		answers = append(answers, answer{text, n})
		rest = after
	}
	return answers, res, nil
}

// endOf returns the last n lines of an output as one line.
func endOf(output string, n int) string { return strings.Join(tfhosts.LastLines(output, n), " | ") }

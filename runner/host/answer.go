package host

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Answer is what a script has printed on stdout. It is data: the host can put anything there. AnswerOf limits its lines and
// words, so a parser may split it at white space.
type Answer string

// ScriptError is a script that has ended with another exit code than 0.
type ScriptError struct {
	Code   int
	Stderr []byte
}

func (e *ScriptError) Error() string {
	return cmp.Or(tfhosts.Printable(Tail(e.Stderr, 3)), fmt.Sprint("exit code ", e.Code))
}

// ExitCode returns the exit code in an error of Ask. It is 0 without an error, and also if the script has not come to its end.
func ExitCode(err error) int {
	if failed, ok := errors.AsType[*ScriptError](err); ok {
		return failed.Code
	}
	return 0
}

// Ask runs a script until ctx ends, as root if IsRoot. If the script fails, Ask returns its answer together with a *ScriptError. If the
// connection is lost, it runs the script again over a new one, so the script must allow that.
func (h *Host) Ask(ctx context.Context, script string, stdin []byte, args ...string) (Answer, error) {
	cmd := Command(script, args...)
	cmd.Stdin = stdin
	cmd.Become = h.IsRoot()
	return h.AskCommand(ctx, cmd)
}

// AskCommand runs a prepared command on the host, and returns its answer.
func (h *Host) AskCommand(ctx context.Context, cmd remote.Command) (answer Answer, err error) {
	err = h.WithConn(ctx, func(conn *remote.Conn) (err error) {
		cmd.Timeout = Remaining(ctx)
		answer, err = AnswerOf(conn.RunInPersistentShell(ctx, cmd))
		return err
	})
	return answer, err
}

// AnswerOf returns what Ask does, for a Command that has run in a session of its own.
func AnswerOf(res remote.Result, err error) (Answer, error) {
	if hasTooManyParts(res.Stdout) {
		return "", cmp.Or(err, ErrTooLong)
	}
	if err == nil && res.Code != 0 {
		err = &ScriptError{Code: res.Code, Stderr: bytes.Clone(res.Stderr[max(0, len(res.Stderr)-longestText):])}
	}
	return Answer(res.Stdout), err
}

// A parser needs up to 100 bytes for each line or word, however short it is. So a limit for the bytes of an answer is not enough.
const (
	mostLines = 1 << 18 // two closures of 65,000 paths, with their sizes
	mostWords = 1 << 20 // 500 full lines of the log of an activation
	// longestText is how much is kept of stderr, and of the value of a Fact.
	longestText = 64 << 10
)

// ErrTooLong means that an answer has more lines or words than any of our scripts prints.
var ErrTooLong = errors.New("the output of the host has too many lines or words")

func hasTooManyParts(output []byte) bool {
	words := 0
	for range bytes.FieldsSeq(output) {
		words++
	}
	return words > mostWords || bytes.Count(output, []byte("\n")) > mostLines
}

// Words returns the words of an answer.
func (a Answer) Words() []string { return strings.Fields(string(a)) }

// Fact is a line of the form "KEY VALUE".
type Fact struct{ Key, Value string }

// ErrIncomplete means that an answer is cut off.
var ErrIncomplete = errors.New("the output of the host is incomplete")

// Facts returns the lines before the line "end yes". Without that line, the error is ErrIncomplete.
func (a Answer) Facts() ([]Fact, error) {
	var facts []Fact
	for line := range strings.Lines(string(a)) {
		key, value, _ := strings.Cut(strings.TrimRight(line, "\n"), " ")
		if key == "end" {
			return facts, nil
		}
		facts = append(facts, Fact{key, value[:min(len(value), longestText)]})
	}
	return nil, ErrIncomplete
}

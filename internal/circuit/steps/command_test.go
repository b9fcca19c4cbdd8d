package steps

import (
	"errors"
	"testing"
)

// The host sends the sizes of the output. If somebody else controls the host, they can be anything.
func TestHostAnswersWithASizeOfMinusOne(t *testing.T) {
	for _, sizes := range []string{"0 -1 0", "0 0 -1", "0 7 0", "0 0 7", "0 9223372036854775807 1", "0 9223372036854775807 9223372036854775807"} {
		h := NewHost(Config{})
		h.shell = []string{"/bin/sh", "-c", `/bin/sh "$@" | sed 's/^0 6 0$/` + sizes + `/'`, "sh"}
		res := h.Converge(t.Context(), newStep(t, "command", Values{"command": "echo hello"}))
		if err := res.Err; !errors.Is(err, errAnswer) {
			t.Errorf("%s: %v, want errAnswer", sizes, err)
		}
	}
}

// TestErrorOfALongCommand: the reason must not be at the end of a page of source code.
func TestErrorOfALongCommand(t *testing.T) {
	const script = "set -e\n: second line\necho no good >&2\nexit 4\n"
	for _, args := range []Values{{"command": script}, {"argv": []string{"sh", "-c", script}}} {
		h := NewHost(Config{})
		h.shell = []string{"/bin/sh"}
		err := h.Converge(t.Context(), newStep(t, "command", args)).Err
		if err == nil || err.Error() != `the command on "this machine": no good (exit code 4)` {
			t.Errorf("%v: %v", args, err)
		}
	}
}

// Programs such as rg search the working directory only if their stdin is not a pipe.
func TestCommandWithoutStdinGetsNoPipe(t *testing.T) {
	for stdin, command := range map[string]string{"": "test ! -p /dev/stdin", "text": "test -p /dev/stdin"} {
		if err := NewHost(Config{}).Converge(t.Context(), newStep(t, "command", Values{"command": command, "stdin": stdin})).Err; err != nil {
			t.Errorf("stdin %q: %v", stdin, err)
		}
	}
}

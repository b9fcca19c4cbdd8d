package lines

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
)

// writes records each call of Write.
type writes []string

func (w *writes) Write(b []byte) (int, error) {
	*w = append(*w, string(b))
	return len(b), nil
}

func TestPrefix(t *testing.T) {
	for name, tt := range map[string]struct{ in, want []string }{
		"a line in pieces":        {[]string{"a", "b\nc", "\n"}, []string{"n: ab\n", "n: c\n"}},
		"many lines in one piece": {[]string{"a\n\nb\n"}, []string{"n: a\n", "n: \n", "n: b\n"}},
		"no final newline":        {[]string{"a\nb"}, []string{"n: a\n", "n: b\n"}},
	} {
		var got writes
		w := Prefix(&got, "n: ")
		for _, piece := range tt.in {
			_, _ = w.Write([]byte(piece)) // it never fails
		}
		if err := w.Flush(); err != nil || !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %q, %v, want %q", name, got, err, tt.want)
		}
	}
}

// A host that never ends its line must not fill the memory.
func TestLongLineIsPassedOn(t *testing.T) {
	var out bytes.Buffer
	w := New(func(line []byte) error {
		_, err := out.Write(line)
		return err
	})
	piece := []byte(strings.Repeat("x", 1<<20))
	for range longest>>20 + 1 {
		_, _ = w.Write(piece) // it never fails
	}
	if out.Len() != longest || len(w.rest) != len(piece) {
		t.Errorf("%d bytes passed on and %d held back, want %d and %d", out.Len(), len(w.rest), longest, len(piece))
	}
}

func TestErrorComesFromFlush(t *testing.T) {
	gone := errors.New("pipe closed")
	calls := 0
	w := New(func([]byte) error { calls++; return gone })
	if n, err := w.Write([]byte("a\nb\n")); n != 4 || err != nil {
		t.Errorf("Write = %d, %v, want 4 and no error", n, err)
	}
	if err := w.Flush(); !errors.Is(err, gone) || calls != 1 {
		t.Errorf("Flush = %v after %d calls, want the error of the first", err, calls)
	}
}

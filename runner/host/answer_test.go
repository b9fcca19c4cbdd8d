package host

import (
	"bytes"
	"errors"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
)

func TestAnswerHasLimitedParts(t *testing.T) {
	for _, c := range []struct {
		part  string
		count int
		want  error
	}{
		{"path /nix/store/x\nsize 1\n", 100_000, nil},
		{"\n", 300_000, ErrTooLong},
		{"a ", 1_100_000, ErrTooLong},
		{"a\u00a0", 1_100_000, ErrTooLong},
	} {
		answer, err := AnswerOf(remote.Result{Stdout: bytes.Repeat([]byte(c.part), c.count)}, nil)
		if !errors.Is(err, c.want) || err != nil && answer != "" {
			t.Errorf("%d times %q: %d bytes and %v, want %v", c.count, c.part, len(answer), err, c.want)
		}
	}
}

func TestLongTextsOfAHostAreCut(t *testing.T) {
	long := bytes.Repeat([]byte("x"), 1<<20)
	answer, err := AnswerOf(remote.Result{Code: 1, Stdout: []byte("key " + string(long) + "\nend yes\n"), Stderr: long}, nil)
	if failed, ok := errors.AsType[*ScriptError](err); !ok || len(failed.Stderr) != longestText {
		t.Errorf("stderr is not cut: %T", err)
	}
	if facts, err := answer.Facts(); err != nil || len(facts[0].Value) != longestText {
		t.Errorf("the value is not cut: %v", err)
	}
}

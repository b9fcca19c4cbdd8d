package tfhosts

import (
	"runtime"
	"slices"
	"strings"
	"testing"
)

func TestLastLines(t *testing.T) {
	long := strings.Repeat("ä", longestLine) // two bytes each
	for _, tt := range []struct {
		text string
		n    int
		want []string
	}{
		{"\na\nb\n\nc\n\n", 2, []string{"", "c"}},
		{"a\nb", 5, []string{"a", "b"}},
		{" \n ", 1, nil},
		{"a\nx" + long, 1, []string{"x" + long[:longestLine-2] + "…"}},
	} {
		if got := LastLines(tt.text, tt.n); !slices.Equal(got, tt.want) {
			t.Errorf("LastLines(%.20q, %d) = %.80q, want %.80q", tt.text, tt.n, got, tt.want)
		}
	}
}

// A host can answer with 64 MiB of short lines.
func TestLastLinesDoesNotSplitEverything(t *testing.T) {
	text := strings.Repeat("a\n", 16<<20)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	LastLines(text, 3)
	runtime.ReadMemStats(&after)
	if used := after.TotalAlloc - before.TotalAlloc; used > uint64(len(text)) {
		t.Errorf("three lines of a text of %d bytes took %d bytes", len(text), used)
	}
}

func TestWrap(t *testing.T) {
	for _, tt := range []struct{ text, want string }{
		{"short", "short"},
		{"one two three four", "one two\n  three\n  four"},
		{"a /nix/store/long path", "a\n  /nix/store/long\n  path"},
		{"äöü äöü ä", "äöü äöü\n  ä"},
		{"", ""},
	} {
		if got := Wrap(tt.text, 8); got != tt.want {
			t.Errorf("Wrap(%q) = %q, want %q", tt.text, got, tt.want)
		}
	}
}

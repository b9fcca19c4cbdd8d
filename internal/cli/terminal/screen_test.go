package terminal

import (
	"io"
	"os"
	"testing"

	"github.com/creack/pty"
)

// shown returns what a terminal receives of a text that is written in pieces.
func shown(t *testing.T, pieces ...string) string {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	s := &screen{file: w}
	for _, piece := range pieces {
		if n, err := io.WriteString(s, piece); err != nil || n != len(piece) {
			t.Fatalf("wrote %d of %d bytes: %v", n, len(piece), err)
		}
	}
	_ = w.Close() // of a pipe
	got, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	return string(got)
}

// Text is filtered the same way when it arrives byte by byte.
func TestTextCannotControlTheTerminal(t *testing.T) {
	const x = "\ufffd"
	for name, row := range map[string]struct{ in, want string }{
		"clears the screen":     {in: "a\x1b[2J\x1b[Hb\n", want: "a" + x + "[2J" + x + "[Hb\n"},
		"C1 in UTF-8":           {in: "a\u009b2Jb\n", want: "a" + x + "2Jb\n"},
		"C1 as one byte":        {in: "a\x9b2Jb\n", want: "a" + x + "2Jb\n"},
		"writes over the line":  {in: "destroy\rcreate \b\n", want: "destroy" + x + "create " + x + "\n"},
		"reverses the order":    {in: "a\u202eb\u2066c\n", want: "a" + x + "b" + x + "c\n"},
		"a link, the clipboard": {in: "\x1b]8;;http://x\a\x1b]52;c;eA==\x1b\\\n", want: x + "]8;;http://x" + x + x + "]52;c;eA==" + x + "\\\n"},
		"hides text":            {in: "\x1b[8mhidden\x1b[30;40m\n", want: x + "[8mhidden" + x + "[30;40m\n"},
		"OpenTofu's colours":    {in: "\x1b[1m\x1b[32m+\x1b[0m é€😀\t\n", want: "\x1b[1m\x1b[32m+\x1b[0m é€😀\t\n"},
		"a colour for the rest": {in: "\x1b[31mred\nnext\n", want: "\x1b[31mred\x1b[0m\nnext\n"},
		"lines of a terminal":   {in: "a\r\nb\r\n", want: "a\nb\n"},
		"no end of line":        {in: "Enter a value: ", want: "Enter a value: "},
	} {
		t.Run(name, func(t *testing.T) {
			if got := shown(t, row.in); got != row.want {
				t.Errorf("in one piece: %q, want %q", got, row.want)
			}
			bytes := make([]string, len(row.in))
			for i := range bytes {
				bytes[i] = row.in[i : i+1]
			}
			if got := shown(t, bytes...); got != row.want {
				t.Errorf("byte by byte: %q, want %q", got, row.want)
			}
		})
	}
}

func TestOnlyAPipeCanBeRaw(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	if f := Filter(w); Raw(f) != io.Writer(w) || Is(f) || !IsPipe(f) {
		t.Error("a pipe is taken for a terminal")
	}
	master, tty, err := pty.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer master.Close()
	defer tty.Close()
	if _, ok := Raw(Filter(tty)).(*screen); !ok || !Is(tty) || !Is(Filter(tty)) {
		t.Error("a terminal is not filtered")
	}
}

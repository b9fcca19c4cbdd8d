package terminal

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"sync"
	"unicode/utf8"

	"golang.org/x/term"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// screen is a terminal that text is written to. Other people may have written parts of the
// text: the content of a file, a value in the state, the output of a host. Their control
// characters could clear the screen, or write "No changes" above a question, so only
// OpenTofu's colours pass. Everything that this program prints on a terminal goes through
// here, except for the live lines, which move the cursor and contain only names.
type screen struct {
	file *os.File
	// piped is set for a pipe or a file, which reaches a terminal through tee, a pager or cat. It gets no colours.
	piped bool

	mu sync.Mutex
	// held is the beginning of a character or colour sequence whose rest has not been
	// written yet.
	held []byte
	// coloured is true if the current line has a colour that was not reset.
	coloured bool
}

// Filter returns a writer to f that replaces control characters.
func Filter(f *os.File) io.Writer { return &screen{file: f, piped: !Is(f)} }

// Raw undoes Filter for a pipe or a file.
func Raw(w io.Writer) io.Writer {
	if s, ok := w.(*screen); ok && s.piped {
		return s.file
	}
	return w
}

// Is reports whether a stream is a terminal.
func Is(stream any) bool {
	if s, ok := stream.(*screen); ok {
		return !s.piped
	}
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// Columns returns a function for the current width of a terminal from Filter, or nil for other streams.
func Columns(stream any) func() int {
	s, ok := stream.(*screen)
	if !ok || s.piped {
		return nil
	}
	return func() int {
		columns, _ := s.size()
		return columns
	}
}

// IsPipe reports whether another program reads a stream.
func IsPipe(stream io.Writer) bool {
	f, ok := Raw(stream).(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&(fs.ModeNamedPipe|fs.ModeSocket) != 0
}

const defaultColumns, defaultRows = 80, 24

func (s *screen) size() (columns, rows int) {
	columns, rows, err := term.GetSize(int(s.file.Fd()))
	if err != nil || columns == 0 || rows == 0 { // such as a serial console
		return defaultColumns, defaultRows
	}
	return columns, rows
}

func (s *screen) Write(b []byte) (int, error) {
	if _, err := s.file.Write(s.clean(b)); err != nil {
		return 0, err
	}
	return len(b), nil
}

var (
	// colour matches the colour sequences that OpenTofu uses. None of them hides text
	// or moves the cursor.
	colour = regexp.MustCompile(`^\x1b\[(?:[0124]|3[1-7]|90)m`)
	// colourBegin matches an incomplete colour sequence at the end of the text.
	colourBegin = regexp.MustCompile(`^\x1b(?:\[(?:[012349]|3[1-7]|90)?)?$`)
)

// clean returns the part of b that can be shown now.
func (s *screen) clean(b []byte) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	b = append(s.held, b...)
	s.held = nil
	var out []byte
	for len(b) > 0 {
		end := bytes.IndexAny(b, "\x1b\r\n")
		switch {
		case end < 0:
			whole := len(b) - partial(b)
			out = s.appendText(out, b[:whole])
			s.held = bytes.Clone(b[whole:])
			return out
		case end > 0:
			out = s.appendText(out, b[:end])
			b = b[end:]
		case b[0] == '\n':
			if s.coloured { // the text of one line does not colour the next one
				out = append(out, "\x1b[0m"...)
			}
			s.coloured = false
			out, b = append(out, '\n'), b[1:]
		case bytes.HasPrefix(b, []byte("\r\n")): // what hosts print on a terminal of theirs
			b = b[1:]
		case s.piped && colour.Match(b):
			b = b[len(colour.Find(b)):]
		case colour.Match(b):
			code := colour.Find(b)
			s.coloured = !bytes.Equal(code, []byte("\x1b[0m"))
			out, b = append(out, code...), b[len(code):]
		case len(b) == 1 && b[0] == '\r', colourBegin.Match(b):
			s.held = bytes.Clone(b)
			return out
		default:
			out, b = s.appendText(out, b[:1]), b[1:]
		}
	}
	return out
}

// appendText appends text without its control characters. A pipe gets escapes such as \u009b instead, so that the strings
// of JSON and HCL keep their values.
func (s *screen) appendText(out, text []byte) []byte {
	if printable := tfhosts.Printable(string(text)); !s.piped || printable == string(text) {
		return append(out, printable...)
	}
	for _, r := range string(text) {
		if tfhosts.Printable(string(r)) == string(r) {
			out = utf8.AppendRune(out, r)
		} else {
			out = fmt.Appendf(out, `\u%04x`, r)
		}
	}
	return out
}

// partial returns the length of an incomplete character at the end of b.
func partial(b []byte) int {
	for n := 1; n < utf8.UTFMax && n <= len(b); n++ {
		if start := b[len(b)-n:]; utf8.RuneStart(start[0]) {
			if utf8.FullRune(start) {
				return 0
			}
			return n
		}
	}
	return 0
}

package terminal

import (
	"bytes"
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

	mu sync.Mutex
	// held is the beginning of a character or colour sequence whose rest has not been
	// written yet.
	held []byte
	// coloured is true if the current line has a colour that was not reset.
	coloured bool
}

// Filter returns a writer to f. If f is a terminal, control characters are replaced.
// Everything else gets every byte, because scripts read it.
func Filter(f *os.File) io.Writer {
	if Is(f) {
		return &screen{file: f}
	}
	return f
}

// Is reports whether a stream is a terminal.
func Is(stream any) bool {
	if _, ok := stream.(*screen); ok {
		return true
	}
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// Columns returns a function for the current width of a terminal from Filter, or nil for other streams.
func Columns(stream any) func() int {
	s, ok := stream.(*screen)
	if !ok {
		return nil
	}
	return func() int {
		columns, _ := s.size()
		return columns
	}
}

// IsPipe reports whether another program reads a stream.
func IsPipe(stream any) bool {
	f, ok := stream.(*os.File)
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
			out = append(out, tfhosts.Printable(string(b[:whole]))...)
			s.held = bytes.Clone(b[whole:])
			return out
		case end > 0:
			out = append(out, tfhosts.Printable(string(b[:end]))...)
			b = b[end:]
		case b[0] == '\n':
			if s.coloured { // the text of one line does not colour the next one
				out = append(out, "\x1b[0m"...)
			}
			s.coloured = false
			out, b = append(out, '\n'), b[1:]
		case bytes.HasPrefix(b, []byte("\r\n")): // what hosts print on a terminal of theirs
			b = b[1:]
		case colour.Match(b):
			code := colour.Find(b)
			s.coloured = !bytes.Equal(code, []byte("\x1b[0m"))
			out, b = append(out, code...), b[len(code):]
		case len(b) == 1 && b[0] == '\r', colourBegin.Match(b):
			s.held = bytes.Clone(b)
			return out
		default:
			out, b = append(out, string(utf8.RuneError)...), b[1:]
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

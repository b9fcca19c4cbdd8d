package explain

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"strconv"

	"fediversity.eu/tf-hosts/internal/circuit"
	"fediversity.eu/tf-hosts/internal/lines"
	"fediversity.eu/tf-hosts/tfgen"
)

// Output returns a writer for the output of OpenTofu that passes it on to w. Places in generated
// files become places in the circuits that these were generated from, and paths replaces other paths
// in a text. It may be nil.
func Output(w io.Writer, program *circuit.Program, generated []tfgen.Generated, paths func(string) string) *lines.Writer {
	t := &translator{program: program, generated: generated, paths: paths}
	return lines.New(func(line []byte) error {
		text, newline := bytes.CutSuffix(line, []byte("\n"))
		translated, ok := t.line(string(text))
		if !ok {
			return nil
		}
		if newline {
			translated += "\n"
		}
		_, err := io.WriteString(w, translated)
		return err
	})
}

type translator struct {
	program   *circuit.Program
	generated []tfgen.Generated
	paths     func(string) string
	// file is the generated file that the next lines quote; quoted is the last line of a circuit
	// that replaced one.
	file   string
	quoted string
}

// An error of OpenTofu has a place, and then quotes its lines:
//
//	on web.circuit.tf line 12, in resource "conn3x_file" "web__motd":
//	12:   content = local.nothing
var (
	placeLine = regexp.MustCompile(`^(.*?\bon )(\S+\.(?:tf|tofu)) line (\d+)(?:, in [^:]*)?:(.*)$`)
	quoteLine = regexp.MustCompile(`^((?:\x1b\[[0-9;]*m|│|\s)*)(\d+):( .*|)$`)
	// placeWord is a place in a sentence.
	placeWord = regexp.MustCompile(`([^\s(]+\.(?:tf|tofu)):(\d+)(?:,\d+)?`)
	// hostLocal is what "host" is compiled to.
	hostLocal = regexp.MustCompile(`local\.conn3x_[A-Za-z0-9_-]+__host\[each\.key\]`)
)

// line translates a line. ok is false if the circuit has no such line.
func (t *translator) line(text string) (_ string, ok bool) {
	if len(t.generated) == 0 { // such as a state, which must not change
		return text, true
	}
	if m := placeLine.FindStringSubmatch(text); m != nil {
		t.file, t.quoted = m[2], ""
		if r, ok := t.origin(t.file, m[3]); ok {
			return fmt.Sprintf("%s%s line %d:%s", m[1], r.File, r.Start.Line, m[4]), true
		}
		if t.paths != nil {
			text = t.paths(text)
		}
		return text, true
	}
	if m := quoteLine.FindStringSubmatch(text); m != nil {
		r, ok := t.origin(t.file, m[2])
		if !ok {
			return text, true
		}
		at := fmt.Sprintf("%s:%d", r.File, r.Start.Line)
		if at == t.quoted { // several generated lines come from one line of the circuit
			return "", false
		}
		t.quoted = at
		return fmt.Sprintf("%s%d: %s", m[1], r.Start.Line, t.program.Diagnose(r, "", "").Line), true
	}
	t.file = ""
	if t.paths != nil {
		text = t.paths(text)
	}
	text = placeWord.ReplaceAllStringFunc(text, func(place string) string {
		m := placeWord.FindStringSubmatch(place)
		if r, ok := t.origin(m[1], m[2]); ok {
			return fmt.Sprintf("%s:%d", r.File, r.Start.Line)
		}
		return place
	})
	return hostLocal.ReplaceAllLiteralString(text, "host"), true
}

// origin returns the place in a circuit that a line of a generated file comes from.
func (t *translator) origin(file, line string) (circuit.Range, bool) {
	n, err := strconv.Atoi(line)
	if err != nil {
		return circuit.Range{}, false
	}
	return tfgen.LineOrigin(t.generated, file, n)
}

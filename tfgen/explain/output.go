package explain

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/lines"
	"fediversity.eu/tf-hosts/tfgen"
)

// Output returns a writer for the output of OpenTofu that passes it on to w. Places in generated
// files become places in the circuits that these were generated from, and paths replaces other paths
// in a message. It is nil for results, such as a plan or a value.
func Output(w io.Writer, program *language.Program, generated []tfgen.Generated, paths func(string) string) *lines.Writer {
	t := &translator{program: program, generated: generated, paths: paths}
	r := &rewording{translator: t}
	return lines.New(func(line []byte) error {
		text, newline := bytes.CutSuffix(line, []byte("\n"))
		translated, ok := r.line(string(text))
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
	program   *language.Program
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

// rewording replaces the errors of OpenTofu that tfgen has better texts for. It leaves all other lines to the translator.
type rewording struct {
	*translator
	// held has the first lines of an error until its place is known, and summary is its summary.
	held, summary string
	// detail replaces the text below the quoted lines. skipping is set while OpenTofu's text is left out.
	detail   string
	skipping bool
}

// instanceLine shows the host or item for which a filter has failed.
var instanceLine = regexp.MustCompile(`^conn3x_key is (".*")$`)

// lockAdvice begins the last paragraph of an error about the lock. It recommends -lock=false, which tf-hosts refuses.
var lockAdvice = regexp.MustCompile(`^\S+ acquires a state lock to protect the state `)

func (r *rewording) line(text string) (_ string, ok bool) {
	words := strings.Trim(style.ReplaceAllLiteralString(text, ""), "│ ")
	summary, isError := strings.CutPrefix(words, "Error: ")
	if isError || words == "╵" || strings.HasPrefix(words, "Warning: ") {
		r.detail, r.skipping = "", false
	}
	switch {
	case r.skipping:
		return "", false
	case r.paths != nil && lockAdvice.MatchString(words):
		r.skipping = true
		return "", false
	case isError && r.held == "" && r.mayReword(summary):
		r.held, r.summary = text+"\n", summary
		return "", false
	case r.held != "" && words == "":
		r.held += text + "\n"
		return "", false
	case r.held != "":
		return r.release(text), true
	case r.detail != "" && words == "": // text has the left border
		r.skipping = true
		return text + "\n" + text + strings.ReplaceAll(r.detail, "\n", "\n"+text), true
	case r.detail != "" && !quoteLine.MatchString(text): // the values of generated names
		if m := instanceLine.FindStringSubmatch(words); m != nil {
			r.detail = "It is neither for " + m[1] + ". " + r.detail
		}
		return "", false
	}
	return r.translator.line(text)
}

func (r *rewording) mayReword(summary string) bool {
	return slices.ContainsFunc(r.generated, func(g tfgen.Generated) bool {
		return slices.ContainsFunc(g.Map, func(s tfgen.Span) bool { return s.Errors[summary] != tfgen.Error{} })
	})
}

// release returns the held lines and the line after them.
func (r *rewording) release(text string) string {
	held := r.held
	r.held = ""
	if m := placeLine.FindStringSubmatch(text); m != nil {
		line, _ := strconv.Atoi(m[3]) // it has only digits
		if e, ok := tfgen.Reworded(r.generated, m[2], line, r.summary); ok {
			held, r.detail = strings.Replace(held, r.summary, e.Summary, 1), e.Detail
		}
	}
	text, _ = r.translator.line(text)
	return held + text
}

// origin returns the place in a circuit that a line of a generated file comes from.
func (t *translator) origin(file, line string) (language.Range, bool) {
	n, err := strconv.Atoi(line)
	if err != nil {
		return language.Range{}, false
	}
	return tfgen.LineOrigin(t.generated, file, n)
}

package steps

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

var publicFunction = loadScript("file/public.sh")

// previewLimit is shorter than readLimit, because a plan can do without a preview.
const previewLimit = time.Minute

// Preview returns what new steps would change on the host. It needs one round trip, and changes nothing. The steps must
// not have a CheckArgument, except for git steps with an Unknown commit. Arguments that CanPreview accepts can be Unknown.
func (h *Host) Preview(ctx context.Context, steps []*Step) ([]tfhosts.Preview, error) {
	if h.cfg.Fault != nil {
		if err := h.cfg.Fault("observe"); err != nil {
			return nil, err
		}
	}
	b := newBatch()
	queries := b.addQueries(steps)
	ask, asked := publicFunction, 0
	for _, s := range steps {
		for _, file := range s.exposedFiles() {
			ask += quoteAll([]string{"public", file, flag(s.showsText(), "y")}) + " || echo n\n"
			asked++
		}
	}
	b.add(section{script: ask})
	answers, _, err := b.run(ctx, h, script{limit: previewLimit, again: true})
	if err != nil {
		return nil, err
	}
	readings, err := readAnswers(queries, answers, steps)
	if err != nil {
		return nil, err
	}
	lines := strings.FieldsFunc(answers[len(answers)-1].out, func(r rune) bool { return r == '\n' })
	if len(lines) != asked {
		return nil, errAnswer
	}
	previews := make([]tfhosts.Preview, len(steps))
	for i, s := range steps {
		n := len(s.exposedFiles())
		previews[i], lines = s.preview(readings[i], lines[:n]), lines[n:]
	}
	return previews, nil
}

// CanPreview reports whether a step can be read although this argument is not known yet.
func (t *Type) CanPreview(unknown Attribute) bool {
	return unknown.Type == Any || !unknown.Identity && !unknown.Required && !t.Covers(unknown) && unknown.Name != "state"
}

// exposedFiles returns the files whose text can be in a reading of the step.
func (s *Step) exposedFiles() []string {
	var files []string
	if s.Type.paths != nil && s.Type.Name != "directory" && s.Type.Name != "link" {
		files = s.Type.paths(s.Args)
	}
	if s.Type.Name == "sysctl" { // some parameters are keys
		files = append(files, "/proc/sys/"+s.Target())
	}
	return files
}

// showsText reports whether a preview can compare the text of a file. A local file has no way to be marked as sensitive,
// so the mode of the step decides.
func (s *Step) showsText() bool {
	mode, _ := strconv.ParseUint(s.Args.Text("mode"), 8, 16)
	return s.Type.Name == "file" && !s.Args.Has("content_wo") &&
		(s.Args.Has("content") || s.Args.Has("content_base64") || s.Args.Has("source") && mode&0o044 == 0o044)
}

// preview compares a new step with a reading. files has the output of the shell function public for each of exposedFiles.
func (s *Step) preview(r Reading, files []string) (p tfhosts.Preview) {
	want, err := s.Wanted()
	if err = cmp.Or(err, r.Err); err != nil {
		return tfhosts.Preview{Finding: tfhosts.NotRead, Detail: err.Error()}
	}
	plan, err := s.Plan(want, r)
	switch {
	case errors.Is(err, ErrForeign):
		return tfhosts.Preview{Finding: tfhosts.Blocked, Detail: "tf-hosts did not create " + r.Foreign, Foreign: r.Foreign, Err: err}
	case errors.Is(err, ErrObstacle):
		return tfhosts.Preview{Finding: tfhosts.Blocked, Detail: r.Obstacle + " is in its place"}
	case r.Link:
		return tfhosts.Preview{Finding: tfhosts.Exists, Detail: "as a symbolic link, which is replaced"}
	case plan.Action == Create: // also if it is impossible, because an earlier step can make the target
		return tfhosts.Preview{}
	case plan.Action == Delete:
		return tfhosts.Preview{Finding: tfhosts.Exists, Detail: "and is removed"}
	}
	isPublic := len(r.keyFiles) == 0 && !slices.ContainsFunc(files, func(line string) bool { return line != "-" && line[0] != 'y' })
	for _, d := range plan.Differences {
		if _, unknown := d.Want.(Unknown); !unknown && !s.Args.IsUnknown(d.Name) {
			p.Changes = append(p.Changes, s.previewChange(d, r, isPublic, files))
		}
	}
	for _, a := range s.Type.Attributes {
		switch {
		case s.Args.IsUnknown(a.Name) && !a.Inert && a.Type != Any:
			p.Changes = append(p.Changes, tfhosts.PreviewChange{Name: a.Name, Instead: "known after the apply, so not compared"})
		case slices.Contains(plan.Unobservable, a.Name):
			p.Changes = append(p.Changes, tfhosts.PreviewChange{Name: a.Name, Instead: "cannot be read, so not compared"})
		}
	}
	if p.Finding = tfhosts.Exists; len(p.Changes) == 0 {
		p.Finding = tfhosts.AsWanted
	}
	return p
}

// previewChange returns a difference as it may be shown. isPublic is set if everybody on the host can read its old value.
func (s *Step) previewChange(d Difference, r Reading, isPublic bool, files []string) tfhosts.PreviewChange {
	c := tfhosts.PreviewChange{Name: d.Name}
	switch {
	case d.Name == "sha256":
		c.Name = "content"
	case s.Type.Name == "line":
		t := splitText(r.Content)
		found := t.find(s.Args)
		c.Name, d.Got, d.Want = "line", t.bare(found[len(found)-1]), t.wanted(found[len(found)-1], s.Args)
	}
	switch _, isSecret := d.Want.(Secret); {
	case isSecret:
		c.Instead = "secret, so not compared"
	case !isPublic && c.HasText():
		c.Instead = "differs; not shown, because not everybody on the host can read it"
	case d.Name != "sha256":
		c.Before, c.After = d.Got, d.Want
	default:
		c.Instead = "differs"
		if before, after, ok := s.texts(files); ok {
			c.Before, c.After, c.Instead = before, after, ""
		}
	}
	return c
}

// texts returns the old and the new content of a file, if both are texts that may be shown.
func (s *Step) texts(files []string) (before, after string, ok bool) {
	if !s.showsText() {
		return "", "", false
	}
	old, err := parseContent(files[0][1:], maxContent)
	if err != nil {
		return "", "", false
	}
	r, err := openContent(s.Args)
	if err != nil {
		return "", "", false
	}
	defer r.Close()
	wanted, err := io.ReadAll(io.LimitReader(r, maxContent+1))
	isText := func(b []byte) bool { return len(b) <= maxContent && utf8.Valid(b) && bytes.IndexByte(b, 0) < 0 }
	return string(old), string(wanted), err == nil && isText(old) && isText(wanted)
}

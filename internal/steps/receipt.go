package steps

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
)

// stateDir is where the hosts keep receipts, and copies of what was there before a step. Scripts call it $state_dir.
const stateDir = "/var/lib/tf-hosts"

var receiptsScript = loadScript("receipt/read.sh")

// receiptKey names the receipt and the backup of a step on its host.
func (s *Step) receiptKey() string {
	what := cmp.Or(s.Target(), s.Key)
	if what == "" {
		return ""
	}
	return sumOf(s.Type.Name + "\x00" + what)[:32]
}

// TextFile returns the file whose text is in a reading of a step with these arguments, if the step writes that text. It
// is empty for a secret content, and for a step that only manages the mode and owner.
func (t *Type) TextFile(args Values) string {
	if t.textFile == nil {
		return ""
	}
	return t.textFile(args)
}

// restores reports whether the first change of a step keeps what was there before. A step that was imported, or found
// its target as wanted, makes its first change in an update.
func (s *Step) restores() bool { return s.Revision != "" && s.Args.Text("on_remove") == RestoreTarget }

// receiptFunctions returns the shell functions and variables of receiptScript.
func (s *Step) receiptFunctions() string {
	variables := map[string]string{
		"receipt": "", "backup": "", "revision": s.Revision, "text_file": strings.ReplaceAll(s.Type.TextFile(s.Args), "\n", "?"), "author": s.Key,
		"first": flag(s.Prior == nil, "y"), "restores": flag(s.restores(), "y"), "word": rand.Text(), "trial": s.trial,
	}
	if key := s.receiptKey(); key != "" {
		variables["receipt"], variables["backup"] = stateDir+"/receipts/"+key, stateDir+"/backup/"+key
	}
	return declare(variables) + receiptScript
}

var receiptScript = loadScript("receipt/functions.sh")

// noteUnchanged writes the receipt of a step that found its target as wanted.
func (h *Host) noteUnchanged(ctx context.Context, s *Step) error {
	if s.Revision == "" {
		return nil
	}
	var c change
	if s.Type.note != nil {
		c = s.Type.note(s)
	}
	c.script += "receipt unchanged\n"
	_, err := h.change(ctx, s, "receipt", c)
	return err
}

// forgetAbsence undoes the shell function record_absence. It runs if the step could not create its target: if the target
// exists later, somebody else has made it, and a removal must not delete it.
func (h *Host) forgetAbsence(ctx context.Context, s *Step) error {
	if s.Revision == "" || s.receiptKey() == "" {
		return nil
	}
	b := newBatch()
	b.add(section{script: s.receiptFunctions() + `[ ! -e "$backup.none" ] || rm -f "$backup.none"`})
	_, _, err := b.run(ctx, h, script{limit: readLimit, again: true})
	return err
}

// ErrNotOurs means that a removal left the host as it is: the last change there was not made by
// the step, or the target was there before the step.
var ErrNotOurs = errors.New("not removed")

// codeNotOurs is the exit code of such a removal.
const codeNotOurs = 94

var guardRemoval = loadScript("receipt/check.sh")

// onlyIfMade ends the removal of something that the step did not make.
const onlyIfMade = `[ -e "$backup.none" ] || leave "it existed before the step, or there is no record that the step created it"
`

// owns reports whether a removal of the step would pass guardRemoval.
func (h *Host) owns(ctx context.Context, s *Step) (bool, error) {
	b := newBatch()
	b.add(section{script: s.receiptFunctions() + guardRemoval})
	answers, _, err := b.run(ctx, h, script{limit: readLimit, again: true})
	if err != nil {
		return false, fmt.Errorf("reading a receipt on %q: %w", h.cfg.Name, err)
	}
	return answers[0].code == 0, nil
}

// Remove removes the step from the host according to its on_remove. The error is ErrNotOurs if the
// host was left as it is.
func (h *Host) Remove(ctx context.Context, s *Step) error {
	how := s.Args.Text("on_remove")
	if how == "" || how == ForgetTarget || s.Type.remove == nil {
		return nil
	}
	unlock, err := h.lock(ctx, s)
	if err != nil {
		return err
	}
	defer unlock()
	if err := h.Connect(ctx); err != nil { // it ends with ctx, and the removal does not
		return err
	}
	left := func(why string) error {
		return fmt.Errorf("%s %q on %q: %w: %s", s.Type.Name, s.Name, h.cfg.Name, ErrNotOurs, why)
	}
	if s.Type.mustStay != nil {
		if why := s.Type.mustStay(h, s); why != "" {
			return left(why)
		}
	}
	c := change{script: ":"}
	if how != DeleteTarget || !s.Args.IsAbsent() { // such a step made nothing
		c = s.Type.remove(s, how)
	}
	c.script = guardRemoval + "receipt() { :; }\n(\n" + c.script + `
)
code=$?
[ $code = 0 ] || exit $code
[ ! -w "${receipt%/*}" ] || rm -f "$receipt" "$backup" "$backup.link" "$backup.none" "$backup.ours"
`
	ctx = context.WithoutCancel(ctx)
	err = h.guarded(ctx, s, true, func() error {
		_, err := h.change(ctx, s, how, c)
		return err
	})
	if refused, ok := errors.AsType[*ScriptError](err); ok && refused.Code == codeNotOurs {
		return left(cmp.Or(refused.Output, "another step or somebody else has changed it since"))
	}
	return err
}

package steps

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// stateDir is where root keeps receipts, and copies of what was there before a step. Other logins use a directory in their
// home. Scripts call both $state_dir.
const stateDir = "/var/lib/tf-hosts"

var receiptsScript = loadScript("receipt/read.sh")

// ErrNoReceipt is the Err of a reading that did not take place: see Step.NeedsReceipt.
var ErrNoReceipt = errors.New("the host has no receipt for a step with these arguments")

// Covers reports whether a receipt covers the value of an attribute. It covers all arguments, except for those that can
// change in the state while the host stays as it is: in a refresh, or in an apply that only records them.
func (t *Type) Covers(a Attribute) bool {
	return !slices.Contains(t.compared, a.Name) && !a.uncovered && !a.Computed && !a.WriteOnly && !a.Inert && !a.Local && a.same == nil
}

// Fingerprint returns a hash of everything that decides what a reading of the step looks at and shows, and what a removal
// changes. Whoever can write the state chooses all of that, so the host keeps the hash in the receipt.
func (s *Step) Fingerprint() string {
	t := s.Type
	scope := []any{t.Name, s.Target(), t.TextFile(s.Args)}
	for _, a := range t.Attributes {
		switch value := s.Args[a.Name]; {
		case a.HMACOf != "" && (value != nil || s.Args[a.HMACOf] != nil):
			scope = append(scope, a.HMACOf)
		case t.Covers(a) && value != nil && !a.Same(value, a.Default): // a new argument of a type leaves receipts valid
			scope = append(scope, a.Name, value)
		}
	}
	return sumOf(fmt.Sprintf("%q", scope))
}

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
		"receipt": s.receiptKey(), "revision": s.Revision, "author": s.Key, "receipt_title": flag(s.Target() != "", s.Title()),
		"scopes": strings.Join(append([]string{s.Fingerprint()}, s.Shared...), " "), "removal": s.Args.Text("on_remove") + flag(s.Args.IsAbsent(), " absent"),
		"first": flag(s.Prior == nil, "y"), "restores": flag(s.restores(), "y"), "word": rand.Text(), "trial": s.trial,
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

// Record writes the receipt of a configured step, and leaves its target as it is.
func (h *Host) Record(ctx context.Context, s *Step) error {
	return h.record(ctx, s, "")
}

// Adopt writes the receipt of a configured step, unless the host has one that covers it.
func (h *Host) Adopt(ctx context.Context, s *Step) error {
	return h.record(ctx, s, `covered "$receipt" "${scopes%% *}" || `)
}

func (h *Host) record(ctx context.Context, s *Step, unless string) error {
	unlock, err := h.lock(ctx, s)
	if err != nil {
		return err
	}
	defer unlock()
	return h.editReceipt(ctx, s, "receipt.write", "restores=y\n"+unless+"receipt unchanged") // a backup stays until the next change
}

// editReceipt runs a script that only changes the receipt and the backup of a step.
func (h *Host) editReceipt(ctx context.Context, s *Step, op, text string) error {
	if s.Revision == "" || s.receiptKey() == "" {
		return nil
	}
	if h.cfg.Fault != nil {
		if err := h.cfg.Fault(op); err != nil {
			return err
		}
	}
	h.DropCache()
	b := newBatch()
	b.add(section{script: s.receiptFunctions() + text})
	answers, res, err := b.run(ctx, h, script{limit: readLimit, again: true})
	if err == nil && answers[0].code != 0 {
		err = &ScriptError{Host: h.cfg.Name, What: op, Code: answers[0].code, Output: endOf(string(res.Stderr), 3)}
	}
	return err
}

// forgetAbsence undoes the shell function record_absence. It runs if the step could not create its target: if the target
// exists later, somebody else has made it, and a removal must not delete it.
func (h *Host) forgetAbsence(ctx context.Context, s *Step) error {
	return h.editReceipt(ctx, s, "receipt.write", `[ ! -e "$backup.none" ] || rm -f "$backup.none"`)
}

var receiptsSince = loadScript("receipt/since.sh")

// ReceiptsSince returns the title of each step that has changed a target since a time of the host's clock, by the name of its receipt.
// The titles are text from the host.
func (h *Host) ReceiptsSince(ctx context.Context, since time.Time) (map[string]string, error) {
	out, err := h.runHistory(ctx, historyLimit, receiptsSince, strconv.FormatInt(since.Unix(), 10))
	titles := map[string]string{}
	for line := range strings.Lines(out) {
		name, title, _ := strings.Cut(strings.TrimSpace(line), " ")
		if title != "" && !strings.HasSuffix(name, ".new") {
			titles[name] = title
		}
	}
	return titles, err
}

// LacksReceipt reports whether the host has no receipt for a step, although this login could have written one.
func (h *Host) LacksReceipt(ctx context.Context, s *Step) (bool, error) {
	b := newBatch()
	b.add(section{script: `missing "$state_dir/receipts/${1:-none}" && { [ "$login_id" = 0 ] || [ -w "$HOME" ]; }`, args: []string{s.receiptKey()}})
	b.add(section{script: receiptsScript})
	answers, _, err := b.run(ctx, h, script{limit: readLimit, again: true})
	if err != nil {
		return false, fmt.Errorf("reading a receipt on %q: %w", h.cfg.Name, err)
	}
	h.noteMachineID(answers[1].out)
	return answers[0].code == 0, nil
}

// MachineID returns a hash of /etc/machine-id, which is confidential. It returns "" if the host has none, or no receipt was read yet.
func (h *Host) MachineID() string {
	id, _ := h.machineID.Load().(string)
	return id
}

// noteMachineID takes the ID from the output of receiptsScript.
func (h *Host) noteMachineID(out string) {
	_, id, _ := strings.Cut(out, "\nmachine ")
	h.machineID.Store(flag(id != "", sumOf("tf-hosts:" + id)[:16]))
}

// HasRead reports whether this run has read the step that has a receipt. Every change begins with a reading.
func (h *Host) HasRead(receipt string) bool {
	_, ok := h.readReceipts.Load(receipt)
	return ok
}

// ErrNotOurs means that a removal has nothing to remove: the host has no receipt for it, the last change there was not made
// by the step, or the target was there before the step. A removal that fails or is held back has another error.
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
	answers, res, err := b.run(ctx, h, script{limit: readLimit, again: true})
	if err == nil && answers[0].code != 0 && answers[0].code != codeNotOurs {
		err = errors.New(endOf(string(res.Stderr), 3))
	}
	if err != nil {
		return false, fmt.Errorf("reading a receipt on %q: %w", h.cfg.Name, err)
	}
	return answers[0].code == 0, nil
}

// Remove removes a stored step from the host according to its on_remove, and verifies that. It does nothing unless the host
// has a receipt for this removal. The receipt stays until the removal is verified, so that it can be tried again.
func (h *Host) Remove(ctx context.Context, s *Step) error {
	how := s.Args.Text("on_remove")
	if how == "" || how == ForgetTarget || s.Type.remove == nil && s.Type.removeRead == nil {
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
	stored := *s
	stored.Prior, stored.NeedsReceipt = s.Args, true
	err = h.inTurn(ctx, &stored, func(ctx context.Context, s *Step) error { return h.removeTarget(ctx, s, how) })
	ctx = context.WithoutCancel(ctx)
	if refused, ok := errors.AsType[*ScriptError](err); ok && refused.Code == codeNotOurs {
		err = fmt.Errorf("%w: %s", ErrNotOurs, cmp.Or(refused.Output, "another step or somebody else has changed it since"))
	} else if errors.Is(err, ErrNoReceipt) && h.hasRolledBack() { // which removes a step with its receipt
		err = fmt.Errorf("%w: the host has rolled back, and has no receipt for this step", ErrNotOurs)
	} else if errors.Is(err, ErrNoReceipt) {
		err = fmt.Errorf("%w: %w", ErrNotOurs, err)
	}
	if err != nil {
		return err
	}
	return h.editReceipt(ctx, s, "receipt.remove", `rm -f "$backup" "$backup.link" "$backup.none" "$backup.ours" "$receipt"`)
}

// removeTarget observes, removes and verifies.
func (h *Host) removeTarget(ctx context.Context, s *Step, how string) error {
	if how == DeleteTarget && s.Args.IsAbsent() { // such a step made nothing
		return h.runRemoval(ctx, s, how, change{script: "verified"})
	}
	before, err := h.readNow(ctx, s)
	if err = cmp.Or(err, before.Err); err != nil {
		return err
	}
	if before.Foreign != "" {
		return fmt.Errorf("%w: tf-hosts did not create %s", ErrNotOurs, before.Foreign)
	}
	return h.guarded(ctx, s, before, true, func() error {
		if s.Type.removeRead != nil {
			return h.runRemoval(ctx, s, how, s.Type.removeRead(s, before))
		}
		return h.runRemoval(ctx, s, how, s.Type.remove(s, how))
	})
}

func (h *Host) runRemoval(ctx context.Context, s *Step, how string, c change) error {
	var output string
	c.script, c.output = guardRemoval+"receipt() { :; }\n"+c.script, &output
	after, err := h.change(ctx, s, how, c)
	switch {
	case err != nil || strings.HasSuffix(output, "tf-hosts:verified\n"):
		return err
	case after == nil:
		return fmt.Errorf("verifying the removal: %w", errAnswer)
	}
	return s.verifyRemoval(output, *after)
}

// verifyRemoval compares a reading with what the shell function remains has printed. Without that, the target must be gone.
func (s *Step) verifyRemoval(output string, after Reading) error {
	remains := strings.Split(output, "tf-hosts:remains ")[1:]
	if len(remains) == 0 || after.Err != nil {
		return s.verify(Wanted{Absent: true}, after)
	}
	for _, text := range remains {
		line, _, _ := strings.Cut(text, "\n")
		name, want, _ := strings.Cut(line, " ")
		if a, _ := s.Type.Attribute(name); !a.Same(want, valueText(after.Values[name])) {
			return &UnverifiedError{[]Difference{{Name: name, Want: want, Got: after.Values[name]}}}
		}
	}
	return nil
}

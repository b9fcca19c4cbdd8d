package steps

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
)

// stateDir is where the hosts keep receipts, and copies of what was there before a step.
const stateDir = "/var/lib/tf-hosts"

// receiptsScript prints a line for each receipt: the Key of the step that wrote it, and its first line. Both are empty
// without a receipt.
const receiptsScript = `for key; do
	line= by=
	[ -z "$key" ] || [ ! -f ` + stateDir + `/receipts/"$key" ] || { read -r line && read -r _ && read -r by; } <` + stateDir + `/receipts/"$key" || :
	printf '%s\n' "$by $line"
done`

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
		"first": flag(s.Prior == nil, "y"), "restores": flag(s.restores(), "y"), "word": rand.Text(),
	}
	if key := s.receiptKey(); key != "" {
		variables["receipt"], variables["backup"] = stateDir+"/receipts/"+key, stateDir+"/backup/"+key
	}
	return declare(variables) + receiptScript
}

// receiptScript is for scripts that change the host. $backup is the file for what was there before the step, and $untouched
// is set until the first change of the step.
const receiptScript = `untouched=untouched
if [ -z "$first" ] && [ -f "$receipt" ]; then
	untouched=
	{ read -r _ && read -r untouched; } <"$receipt" || :
fi
# writable reports whether the login can write to the directory of the file $1, and creates the directory.
writable() { { [ -d "${1%/*}" ] || mkdir -p "${1%/*}" 2>/dev/null; } && [ -w "${1%/*}" ]; }
# receipt records the change, right before it becomes visible. If the disk is full, it ends the script. It does nothing for
# a step without a revision, or if the login cannot write there. It also deletes a backup that the step no longer needs.
receipt() {
	[ -n "$receipt" ] && [ -n "$revision" ] && writable "$receipt" || return 0
	[ "$1" = unchanged ] || untouched=
	printf '%s\n' "$revision $text_file" "$untouched" "$author" >"$receipt.new" && mv -f "$receipt.new" "$receipt" ||
		fail "the change was not made, because it could not be recorded in ${receipt%/*}; is the disk full?"
	[ -z "$restores" ] || return 0
	for one in "$backup" "$backup.link" "$backup.ours"; do [ ! -e "$one" ] || rm -f "$one"; done
}
# keeps reports whether the login can write to $backup.
keeps() {
	writable "$backup" && return
	[ -z "$restores" ] || fail "on_remove = \"restore\" needs a copy of what is there, and this login cannot write to ` + stateDir + `; set become = true"
	return 1
}
# saves reports whether the script has to write what is there now to $backup.
saves() { [ -n "$restores" ] && [ -n "$untouched" ] && [ ! -e "$backup" ] && keeps; }
# record_absence records that the target did not exist before the step. Only then does a removal delete a package or a
# user.
record_absence() {
	[ -n "$revision" ] || return 0
	mkdir -p "${backup%/*}"
	: >"$backup.none"
}
# leave ends a removal that has nothing to remove, and prints why.
leave() { printf '%s\n' "$1" >&2; exit 94; }
`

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

// guardRemoval stops a removal unless the receipt has the revision of the step. A login that cannot write receipts has
// none, and is not stopped.
const guardRemoval = `have=
[ ! -f "$receipt" ] || read -r have _ <"$receipt" || :
if [ -n "$revision" ] && [ "$have" != "$revision" ] && writable "$receipt"; then exit 94; fi
`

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
	_, err = h.change(context.WithoutCancel(ctx), s, how, c)
	var refused *ScriptError
	if errors.As(err, &refused) && refused.Code == codeNotOurs {
		return left(cmp.Or(refused.Output, "another step or somebody else has changed it since"))
	}
	return err
}

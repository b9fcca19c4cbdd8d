package steps

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
)

// Guard keeps steps from locking tf-hosts out of one machine. Before a change that the login depends on (guarded.go), the
// host saves what it needs to undo it, and starts a trial. The Guard renews the trial over new logins until Confirm ends
// it (confirm.go). Without a login, the host rolls back by itself (scripts/guard/trial.sh).
//
// All Hosts that reach the machine as the same user share one Guard. It is safe for concurrent use.
type Guard struct {
	// busy is held from saving to the end of a change, and during a confirmation, which must not cover half a change.
	busy turn
	// loginPause is the longest pause between two logins. Tests shorten it.
	loginPause time.Duration

	mu sync.Mutex
	guardState
}

// guardState is what a Guard has learned during one apply.
type guardState struct {
	trial        string        // the ID of the trial that has not ended, or ""
	limit        time.Duration // the longest confirm_after of its steps, or 0
	stopRenewing func()
	refusal      error         // why the last login failed
	lockout      *LockoutError // no more changes follow it

	facts      map[*Host]loginFacts
	unproven   []*Host          // have changed the machine since the last confirmation
	unreported map[string]*Host // by ID: rollbacks of other runs
	marks      []string         // of the changes on trial
	kept       bool             // the host has changes that their services have not loaded yet
	early      []string         // the targets of successors that were applied ahead of their turn
}

// NewGuard returns a Guard without a trial.
func NewGuard() *Guard { return &Guard{busy: newTurn(), loginPause: remote.LoginPause} }

// state returns a copy of the state. Its maps are replaced, and never changed.
func (g *Guard) state() guardState {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.guardState
}

func (g *Guard) update(change func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	change()
}

func (g *Guard) deadlineFor(h *Host) remote.Deadline {
	return remote.Deadline{Limit: cmp.Or(g.state().limit, h.cfg.ConfirmAfter, remote.DefaultDeadline), LoginPause: g.loginPause}
}

// guarded runs the change or the removal of a step, on trial if the login may depend on it.
//
// Most trials are confirmed at the end of the apply. After a rollback, the next refresh finds the old values, and plans
// the change again. But no refresh finds a target that has left the state, or an action that no change on trial has
// triggered. So these are confirmed at once, and fail if the host rolls back.
func (h *Host) guarded(ctx context.Context, s *Step, before Reading, removal bool, change func() error) error {
	g := h.cfg.Guard
	if g == nil || s.Type.onlyWaits {
		return h.unguarded(ctx, s, change)
	}
	facts, err := g.begin(ctx, h)
	if err != nil {
		return err
	}
	items, later := s.items(facts, before)
	if items == nil && s.Type.OnlyNew && s.Args.Has("name") && g.isTrigger(s) { // the unit loads a file that is on trial
		items = []item{{"unit", unitName(s.Args.Text("name"))}}
	}
	if dest := s.Args.Text("dest"); items == nil && dest != "" && strings.HasPrefix(dest+"/", "/etc/") && facts.file(dest) != nil {
		h.warn(fmt.Sprintf("%s cannot be undone if it breaks the login", s.Title()))
	}
	if mayLoad := g.state().kept && s.Type.runsPrograms; items == nil && !mayLoad {
		defer g.noteChange(h)
		return change()
	}

	if err := take(ctx, g.busy); err != nil {
		return err
	}
	defer g.busy.Release(1)
	atOnce := !s.ConfirmLater || items != nil && (removal || s.formerKey() != "" || s.Type.OnlyNew && !g.isTrigger(s))
	if err := g.save(ctx, h, s, flag(removal, "removal of ")+s.Title(), items, later); err != nil {
		return err
	}
	g.noteChange(h)
	if err = change(); err == nil {
		if err = h.reload(ctx, s); err != nil {
			g.rollBack(ctx, []*Host{h}, err)
			return g.failure(s)
		}
	}
	if atOnce {
		g.confirm(ctx, false, func() error { return g.applySuccessors(ctx, h, s, facts) })
		if lockout := g.failure(s); lockout != nil {
			return lockout
		}
	}
	return err
}

// unguarded runs a change without a trial, and warns first if it needs one.
func (h *Host) unguarded(ctx context.Context, s *Step, change func() error) error {
	if items, _ := s.items(nil, Reading{}); h.cfg.Unguarded != "" && (items != nil || s.Type.grants != nil) {
		h.warn(fmt.Sprintf("%s will not be undone if it breaks the login, because %s", s.Title(), h.cfg.Unguarded))
	}
	if err := change(); err != nil {
		return err
	}
	return h.reload(ctx, s)
}

// reload runs the command that loads the file of a step, if it has one.
func (h *Host) reload(ctx context.Context, s *Step) error {
	if !s.Args.Has(attrReload) {
		return nil
	}
	s.onlyIfAbsent = false // the file exists now
	_, err := h.change(ctx, s, attrReload, change{script: runReload, args: []string{s.Args.Text(attrReload), flag(s.Args.Has("content_wo"), "secret")}})
	return err
}

func (h *Host) warn(message string) { h.cfg.Events.Warn("guard", h.cfg.Name+": "+message) }

// isTrigger reports whether a change that is on trial has triggered a step.
func (g *Guard) isTrigger(s *Step) bool {
	return slices.ContainsFunc(g.state().marks, func(mark string) bool { return strings.Contains(s.Triggers, mark) })
}

func (g *Guard) noteChange(h *Host) {
	g.update(func() {
		if !slices.Contains(g.unproven, h) {
			g.unproven = append(g.unproven, h)
		}
	})
}

// ErrLockedOut means that a step was undone or did not run. Guard.Confirm returns the reason.
var ErrLockedOut = errors.New("stopped by the guard")

// failure returns the error of a step after a lockout, or nil.
func (g *Guard) failure(s *Step) error {
	lockout := g.state().lockout
	switch {
	case lockout == nil:
		return nil
	case s != nil && !s.ConfirmLater: // nobody calls Confirm
		g.update(func() { g.lockout = nil })
		return lockout
	}
	return fmt.Errorf("%w: the result for %s is %s", ErrLockedOut, lockout.Node, lockout.Status)
}

// begin returns what the login of h depends on. The first call of an apply asks the host, and continues a trial that
// another run has left there.
func (g *Guard) begin(ctx context.Context, h *Host) (loginFacts, error) {
	if facts := g.state().facts[h]; facts != nil {
		return facts, g.failure(nil)
	}
	if err := take(ctx, g.busy); err != nil {
		return nil, err
	}
	defer g.busy.Release(1)
	if facts := g.state().facts[h]; facts != nil {
		return facts, g.failure(nil)
	}
	user := h.login
	if h.cfg.Dial != nil {
		conn, err := h.connection(ctx)
		if err != nil {
			return nil, err
		}
		user = conn.Settings().User
	}
	r, err := g.ask(ctx, h, "begin", user, loginPaths())
	if err != nil {
		return nil, err
	}
	if _, closed := r["closed"]; closed {
		h.warn("an earlier run has left changes on trial, and the host has missed their deadline; closed that trial without undoing anything")
	}
	g.update(func() { g.facts = withEntry(g.facts, h, loginFacts(r)) })
	g.renew(ctx, h, 0)
	return loginFacts(r), g.failure(nil)
}

func withEntry[K comparable, V any](m map[K]V, key K, value V) map[K]V {
	all := map[K]V{key: value}
	maps.Copy(all, m)
	return all
}

// save starts a trial, unless there is one, and makes the host save items. The caller holds g.busy.
func (g *Guard) save(ctx context.Context, h *Host, s *Step, title string, items []item, later bool) error {
	g.pause()
	if err := g.failure(s); err != nil {
		return err
	}
	var lines []string
	for _, one := range items {
		lines = append(lines, "item "+quoteAll(one))
	}
	if own := s.Args.Text(attrConfirmAfter); CheckConfirmAfter(own) == "" {
		g.update(func() { g.limit = max(g.limit, time.Duration(s.seconds(attrConfirmAfter))*time.Second) })
	}
	deadline := g.deadlineFor(h)
	r, err := g.ask(ctx, h, "save", rand.Text(), wholeSeconds(deadline.Limit), strings.Join(lines, "\n"), title, flag(later, s.mark()))
	g.renew(ctx, h, deadline.Interval())
	if errors.As(err, new(*ScriptError)) {
		return fmt.Errorf("%w; nothing was changed. Make room on the disk, or turn the guard off", err)
	} else if err != nil {
		return err
	}
	if _, volatile := r["volatile"]; volatile {
		h.warn("the guard cannot undo " + title + " if the host restarts; that needs root, systemd and a writable /etc/systemd")
	}
	s.trial = r.one("trial")
	if items != nil {
		g.update(func() { g.marks = append(g.marks, s.mark()) })
	}
	return g.failure(s)
}

// applySuccessors applies the steps that take the place of a removed step, and that OpenTofu only creates afterwards.
// Otherwise nobody could narrow the only firewall rule for SSH. It returns errNoSuccessor if it has changed nothing.
func (g *Guard) applySuccessors(ctx context.Context, h *Host, removed *Step, facts loginFacts) error {
	result := errNoSuccessor
	for _, args := range removed.Successors {
		if removed.Type.grants == nil || !removed.Type.grants(args) {
			continue
		}
		s := removed.Type.New(maps.Clone(args))
		s.Revision, s.ConfirmLater = sumOf(rand.Text())[:16], true
		delete(s.Args, "enable") // these two take access away
		delete(s.Args, "exclusive")
		before, err := h.readNow(ctx, s)
		if err != nil {
			return err
		}
		items, _ := s.items(facts, before)
		if items == nil || before.Exists || before.Err != nil {
			continue
		}
		if err := g.save(ctx, h, s, s.Title(), items, false); err != nil {
			return err
		}
		if _, err := h.apply(ctx, s, before, Plan{Action: Create}); err != nil {
			return err
		}
		g.update(func() { g.early = append(g.early, s.Target()) })
		result = nil
	}
	return result
}

var errNoSuccessor = errors.New("no step takes its place")

// wasEarly reports whether applySuccessors has applied a step.
func (g *Guard) wasEarly(s *Step) bool {
	return g != nil && slices.Contains(g.state().early, s.Target())
}

// notice takes the output of scripts/guard/read.sh. A trial of another run could undo what h has just read, so Confirm
// has to end that trial even if nothing changes.
func (g *Guard) notice(h *Host, out string) {
	r, known := parseReport(out), g.state()
	if known.facts != nil {
		return // the trials are this run's
	}
	if id := r.one("trial"); id != "" && id != known.trial {
		g.update(func() { g.trial = id })
		g.noteChange(h)
		h.warn("changes of another run are still on trial; the host undoes them unless an apply confirms them in time")
	}
	for _, id := range r["ended"] {
		if known.unreported[id] == nil {
			g.update(func() { g.unreported = withEntry(g.unreported, id, h) })
			h.warn("the host has rolled back changes that an earlier run did not confirm: " + strings.Join(r["log"], "; "))
		}
	}
}

// report is the output of a script of the guard: the rest of each line by its first word.
type report map[string][]string

func parseReport(out string) report {
	r := report{}
	for line := range strings.Lines(out) {
		word, rest, _ := strings.Cut(strings.TrimRight(line, "\r\n"), " ")
		r[word] = append(r[word], rest)
	}
	return r
}

func (r report) one(word string) string { return cmp.Or(r[word]...) }

var (
	guardProgram = preamble + keyFilesFunction + BootUnitFunctions + loadScript("guard/items.sh") + loadScript("guard/login.sh") + loadScript("guard/trial.sh")
	readTrials   = loadScript("guard/read.sh")
	runReload    = loadScript("guard/reload.sh")
)

// runGuard runs scripts/guard/trial.sh.
func (h *Host) runGuard(ctx context.Context, verb string, args ...string) (report, error) {
	op := "guard." + verb
	if h.cfg.Fault != nil {
		if err := h.cfg.Fault(op); err != nil {
			return nil, err
		}
	}
	text := "set -- " + verb + " " + quoteAll(args) + "\nprogram=" + quote(guardProgram) + "\n" + `eval "$program"`
	res, err := h.run(ctx, script{text: text, limit: readLimit, again: verb == "begin" || verb == "save"})
	if err == nil && res.Code != 0 {
		err = &ScriptError{Host: h.cfg.Name, What: op, Code: res.Code, Output: endOf(string(res.Stderr), 5)}
	}
	out := string(res.Stdout)
	if tooLarge := checkSize(out); tooLarge != nil {
		return nil, fmt.Errorf("%s on %q: %w", op, h.cfg.Name, tooLarge)
	}
	return parseReport(out), err
}

// ask runs a verb for the current trial, and records what has become of the trial.
func (g *Guard) ask(ctx context.Context, h *Host, verb string, args ...string) (report, error) {
	r, err := h.runGuard(ctx, verb, append([]string{g.state().trial}, args...)...)
	if err != nil {
		return nil, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.kept, g.marks = r["kept"] != nil, slices.Compact(slices.Sorted(slices.Values(slices.Concat(g.marks, r["kept"]))))
	switch r.one("state") {
	case "armed":
		g.trial = r.one("trial")
	case "", "confirmed":
		g.trial, g.limit = "", 0
	default:
		g.trial, g.limit, g.lockout = "", 0, rolledBack(h, r, g.refusal)
	}
	return r, nil
}

func wholeSeconds(d time.Duration) string { return strconv.Itoa(int(d / time.Second)) }

// renew logs in after first, and then regularly, to give the trial more time. It goes on in the background until pause.
func (g *Guard) renew(ctx context.Context, h *Host, first time.Duration) {
	g.pause()
	if g.state().trial == "" {
		return
	}
	deadline := g.deadlineFor(h)
	stop := deadline.Renew(ctx, first, func(ctx context.Context) error {
		_, err := g.logIn(ctx, h, "renew", wholeSeconds(deadline.Limit))
		if g.state().trial == "" {
			return remote.ErrDecided
		}
		return err
	})
	g.update(func() { g.stopRenewing = stop })
}

// pause stops renewing the trial.
func (g *Guard) pause() {
	if stop := g.state().stopRenewing; stop != nil {
		stop()
	}
}

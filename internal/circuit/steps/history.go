package steps

import (
	"context"
	"fmt"
	"time"

	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// scripts/preamble.sh chooses the file of the history. The first change of a run begins the entry, and the first reading brings
// the history along, so neither needs a round trip.

var (
	historyFunctions = withoutComments(history.Functions)
	readHistory      = historyFunctions + `print_history "$history"`
)

// beginEntry returns the script that adds this run to the history, or "" if it is there already. If the login cannot write
// the history, the step runs anyway.
func (h *Host) beginEntry() string {
	if h.cfg.Origin == (tfhosts.Origin{}) || h.entered.Load() {
		return ""
	}
	return fmt.Sprintf("(\n%s"+`[ -f "$history" ] && grep -q ^%[2]s "$history" || { mkdir -p "$state_dir" && add_history "$history" %[2]s - - - %s; }`+"\n) </dev/null 2>/dev/null\n",
		historyFunctions, quote(h.cfg.Run), quote(h.entryDetails()))
}

func (h *Host) entryDetails() string {
	e := tfhosts.HistoryEntry{Origin: h.cfg.Origin, Kind: tfhosts.EntrySteps}
	if h.cfg.OriginRun != nil {
		e.Run = h.cfg.OriginRun()
	}
	return history.Details(e)
}

// EndEntry writes the verdict of this run to the history, if the run has changed the host. It does not log in again,
// because the run may have ended this login.
func (h *Host) EndEntry(ctx context.Context, verdict tfhosts.Status) {
	if !h.entered.Load() || h.cfg.Dial != nil && h.user() == "" {
		return
	}
	var err error
	if h.cfg.Fault != nil {
		err = h.cfg.Fault("history.write")
	}
	if err == nil {
		limit := historyLimit
		if ctx.Err() != nil { // somebody is waiting for the run to end
			limit /= 10
		}
		_, err = h.runHistory(context.WithoutCancel(ctx), limit, historyFunctions+`add_history "$history" "$@"`, h.cfg.Run, string(verdict))
	}
	if err != nil {
		h.warn("the result could not be added to the history: " + err.Error())
	}
}

// HasEntry reports whether this run has changed the host.
func (h *Host) HasEntry() bool { return h.entered.Load() }

// AddUnchanged adds an entry for a run that has found all steps as it wants them.
func (h *Host) AddUnchanged(ctx context.Context) error { return h.addEntry(ctx, tfhosts.Unchanged) }

// AddCheck adds the result of a health check on a host that this run has not changed, if the history says the opposite. Later runs
// find failed hosts only there.
func (h *Host) AddCheck(ctx context.Context, hasFailed bool) {
	entries, _ := h.History()
	open := history.ReadSteps(entries, h.cfg.Origin.State).Failure
	hadFailed := open != nil && open.Entry.Verdict == tfhosts.Degraded
	if hasFailed == hadFailed || h.cfg.Origin == (tfhosts.Origin{}) || ctx.Err() != nil {
		return
	}
	verdict := tfhosts.Unchanged
	if hasFailed {
		verdict = tfhosts.Degraded
	}
	if err := h.addEntry(ctx, verdict); err != nil {
		h.warn("the result could not be added to the history: " + err.Error())
	}
}

func (h *Host) addEntry(ctx context.Context, verdict tfhosts.Status) error {
	if h.cfg.Fault != nil {
		if err := h.cfg.Fault("history.write"); err != nil {
			return err
		}
	}
	_, err := h.runHistory(ctx, historyLimit, historyFunctions+`add_history "$history" "$@"`,
		h.cfg.Run, string(verdict), "-", "-", h.entryDetails())
	return err
}

// History returns the history as the first reading of steps has found it, or false if nothing was read.
func (h *Host) History() ([]tfhosts.HistoryEntry, bool) {
	if entries := h.history.Load(); entries != nil {
		return *entries, true
	}
	return nil, false
}

// hasRolledBack reports whether the host has undone the last run before this one.
func (h *Host) hasRolledBack() bool {
	entries, _ := h.History()
	if len(entries) > 0 && entries[len(entries)-1].Verdict == tfhosts.RolledBack {
		return true
	}
	return h.cfg.Guard != nil && len(h.cfg.Guard.state().unreported) > 0 // that run was killed
}

// ReadHistory is History, but asks the host if nothing was read yet.
func (h *Host) ReadHistory(ctx context.Context) ([]tfhosts.HistoryEntry, error) {
	if _, known := h.History(); !known {
		if err := h.Connect(ctx); err != nil {
			return nil, err
		}
		out, err := h.runHistory(ctx, historyLimit, readHistory)
		if err != nil {
			return nil, err
		}
		h.history.CompareAndSwap(nil, new(history.OfSteps(out)))
	}
	return *h.history.Load(), nil
}

const historyLimit = 20 * time.Second

func (h *Host) runHistory(ctx context.Context, limit time.Duration, text string, args ...string) (string, error) {
	b := newBatch()
	b.add(section{script: text, args: args})
	answers, res, err := b.run(ctx, h, script{limit: limit})
	if err != nil {
		return "", err
	}
	if answers[0].code != 0 {
		err = &ScriptError{Host: h.cfg.Name, What: "history", Code: answers[0].code, Output: endOf(string(res.Stderr), 3)}
	}
	return answers[0].out, err
}

package steps

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/history"
)

// Read returns what is on the host. If Prefetch has read an equal step, Read returns that result
// and does not ask the host.
func (h *Host) Read(ctx context.Context, s *Step) (Reading, error) {
	h.mu.Lock()
	r, ok := h.cache[cacheKey(s)]
	h.mu.Unlock()
	switch {
	case ok && (s.NeedsReceipt || r.Err == nil):
		return r, nil
	case s.Type.Acts: // it may run a slow check of the user
		return h.readNow(ctx, s)
	}
	return h.readTogether(ctx, s)
}

// Prefetch reads many steps in one round trip. Read returns the result until a step changes the
// host, or until DropCache.
func (h *Host) Prefetch(ctx context.Context, steps []*Step) error {
	readings, err := h.readAll(ctx, steps)
	if err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.cache == nil {
		h.cache = make(map[string]Reading)
	}
	for i, s := range steps {
		h.cache[cacheKey(s)] = readings[i]
	}
	return nil
}

// DropCache drops what Prefetch has read.
func (h *Host) DropCache() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.cache = nil
	if !h.entered.Load() { // another run may have changed the host since
		h.history.Store(nil)
	}
}

// cacheKey includes the key: two equal commands have different receipts.
func cacheKey(s *Step) string { return fmt.Sprintf("%s %q %q", s.Type.Name, s.Key, s.Args) }

func (h *Host) readNow(ctx context.Context, s *Step) (Reading, error) {
	readings, err := h.readAll(ctx, []*Step{s})
	if err != nil {
		return Reading{}, err
	}
	return readings[0], nil
}

// readRequest is a read that waits while the host is being read for others.
type readRequest struct {
	step    *Step
	done    chan struct{}
	reading Reading
	err     error
	alone   bool

	stopWaiting func()
}

// readTogether reads one step. All calls that arrive during a round trip share the next one: an
// OpenTofu that runs the provider as a plugin does not announce what it will read.
func (h *Host) readTogether(ctx context.Context, s *Step) (Reading, error) {
	waiting, stop := context.WithCancel(ctx)
	defer stop()
	mine := &readRequest{step: s, done: make(chan struct{}), stopWaiting: stop}
	h.mu.Lock()
	h.requests = append(h.requests, mine)
	h.mu.Unlock()
	if take(waiting, h.reading) == nil {
		h.answer(ctx)
		h.reading.Release(1)
	} else if ctx.Err() != nil {
		return Reading{}, context.Cause(ctx)
	}
	<-mine.done // by this call, or by an earlier one
	if mine.err != nil && !mine.alone {
		return h.readNow(ctx, s) // another step may have caused the error
	}
	return mine.reading, mine.err
}

// answer reads the steps of all waiting requests.
func (h *Host) answer(ctx context.Context) {
	h.mu.Lock()
	all := h.requests
	h.requests = nil
	h.mu.Unlock()
	steps := make([]*Step, len(all))
	for i, r := range all {
		steps[i] = r.step
	}
	readings, err := h.readAll(ctx, steps)
	for i, r := range all {
		r.alone = len(all) == 1
		if r.err = err; err == nil {
			r.reading = readings[i]
		}
		close(r.done)
		r.stopWaiting()
	}
}

// readLimit is for reading any number of steps, unless a check of the user runs.
const readLimit = 5 * time.Minute

// readAll reads steps in one round trip. If contents of files are needed, there is a second one.
func (h *Host) readAll(ctx context.Context, steps []*Step) ([]Reading, error) {
	if len(steps) == 0 {
		return nil, nil
	}
	if h.cfg.Fault != nil {
		if err := h.cfg.Fault("observe"); err != nil {
			return nil, err
		}
	}
	readings, err := h.readOnce(ctx, steps)
	if errors.Is(err, errAnswer) { // a file disappeared while it was read
		readings, err = h.readOnce(ctx, steps)
	}
	if err != nil {
		return nil, fmt.Errorf("reading %s on %q: %w", english.Plural(len(steps), "step", ""), h.cfg.Name, err)
	}
	return readings, nil
}

func (h *Host) readOnce(ctx context.Context, steps []*Step) ([]Reading, error) {
	b := newBatch()
	if steps[0].awaitsTurn {
		b.takeTurn(h, steps[0])
	}
	b.add(section{script: readTrials}) // first, because a rollback can follow at any moment
	for _, s := range steps {
		h.readReceipts.Store(s.receiptKey(), true)
	}
	queries := b.addQueries(steps)
	_, hasHistory := h.History()
	if !hasHistory {
		b.add(section{script: readHistory})
	}
	limit := readLimit
	if slices.ContainsFunc(steps, func(s *Step) bool { return s.Type.CheckArgument(s.Args) != "" }) {
		limit = noLimit
	}
	answers, res, err := b.run(ctx, h, script{limit: limit, again: true})
	if err != nil {
		return nil, err
	}
	if !hasHistory {
		h.history.CompareAndSwap(nil, new(history.OfSteps(answers[len(answers)-1].out)))
	}
	if h.cfg.Guard != nil {
		h.cfg.Guard.notice(h, answers[0].out)
	}
	h.noteMachineID(answers[1+len(queries)].out)
	readings, err := readAnswers(queries, answers[1:], steps)
	if errors.Is(err, ErrNoReceipt) {
		return readings, h.readOthers(ctx, steps, readings)
	}
	if err != nil {
		if output := endOf(string(res.Stderr), 3); output != "" {
			err = fmt.Errorf("%w: %s", err, output)
		}
		return nil, err
	}
	return readings, h.fetchContents(ctx, steps, readings)
}

// readOthers fills in the readings that have no Err, in one more round trip.
func (h *Host) readOthers(ctx context.Context, steps []*Step, readings []Reading) error {
	var others []*Step
	var into []*Reading
	for i, s := range steps {
		if readings[i].Err == nil {
			others, into = append(others, s), append(into, &readings[i])
		}
	}
	got, err := h.readAll(ctx, others)
	for i, r := range got {
		*into[i] = r
	}
	return err
}

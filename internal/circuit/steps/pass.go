package steps

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// Pass is an ordered list of steps for one host, without OpenTofu and without a state.
type Pass struct{ steps []*PassStep }

// PassStep is a step of a pass. Other steps of the pass are named by their index, and come first.
type PassStep struct {
	*Step
	// After lists the steps that must succeed first.
	After []int
	// On lists the steps whose change triggers this one, if it acts: a reload, a command, a reboot.
	On []int
}

// PassResult is what a pass did with a step. Before anything is changed, it is the plan.
type PassResult struct {
	Name string
	Result
}

// PassOptions are the options of Run.
type PassOptions struct {
	// Check stops after the plan.
	Check bool
	// Planned is called with the plan, and Done with the result of each step. Done is called again for a step
	// whose change is gone at the end. Both can be nil.
	Planned func([]PassResult)
	Done    func(PassResult)
}

// Run takes the steps through the five operations on one host. It reads all of them in one round trip and
// plans them. Then it changes one after the other, and reads each again. At the end it reads all of them once
// more, because a later step can undo an earlier one.
//
// The error is that of a host that does not answer. Problems with a step are in its result. If ctx ends, the
// current step is finished, and no other one begins. If the host has a Guard, call its Confirm afterwards.
func (p *Pass) Run(ctx context.Context, h *Host, opts PassOptions) ([]PassResult, error) {
	results, err := p.plan(ctx, h)
	if err != nil {
		return nil, err
	}
	if opts.Planned != nil {
		opts.Planned(results)
	}
	if opts.Check {
		return results, nil
	}
	changed := false
	for i, s := range p.steps {
		r := &results[i]
		s.Triggered = slices.ContainsFunc(s.On, func(i int) bool { return results[i].Outcome() == Changed })
		s.ConfirmLater = true
		for _, i := range s.On {
			s.Triggers += p.steps[i].mark()
		}
		blocked := s.blockedBy(results)
		switch {
		case blocked != "":
			r.Result = skipped(blocked + s.missedTrigger())
		case !changed && (r.Err != nil || r.Plan.Action == None): // nothing has changed since the plan
		case ctx.Err() != nil && r.Plan.Action != None:
			r.Result = skipped("the pass was stopped" + s.missedTrigger())
		case ctx.Err() == nil:
			r.Result = h.Converge(ctx, s.Step)
			changed = changed || r.Began
		}
		if opts.Done != nil {
			opts.Done(*r)
		}
	}
	if changed {
		p.verify(context.WithoutCancel(ctx), h, results, opts.Done)
	}
	return results, nil
}

// plan reads and plans all steps. A problem that an earlier step may solve is not an error yet: a service
// does not exist before its package is installed.
func (p *Pass) plan(ctx context.Context, h *Host) ([]PassResult, error) {
	for _, s := range p.steps {
		s.Commit = "" // of an earlier run
	}
	if err := p.prefetch(ctx, h); err != nil {
		return nil, err
	}
	results := make([]PassResult, len(p.steps))
	willChange := func(i int) bool { return results[i].Outcome() == Drifted }
	changes := make([]bool, len(p.steps)) // the step, or one before it
	for i, s := range p.steps {
		r := &results[i]
		r.Name = s.Name
		if blocked := s.blockedBy(results); blocked != "" {
			r.Result = skipped(blocked)
			continue
		}
		s.Triggered = slices.ContainsFunc(s.On, willChange)
		var want Wanted
		if want, r.Err = s.Wanted(); r.Err == nil {
			r.After, r.Err = h.Read(ctx, s.Step)
			s.Commit = r.After.Values.Text("remote_commit")
		}
		if r.Err == nil {
			r.Plan, r.Err = s.Plan(want, r.After)
		}
		changes[i] = slices.ContainsFunc(s.After, func(i int) bool { return changes[i] })
		if r.Err != nil && changes[i] {
			r.Err, r.Plan = nil, Plan{Action: Update, Reason: "depends on earlier steps"}
		}
		changes[i] = changes[i] || willChange(i)
	}
	return results, nil
}

// prefetch reads all steps in one round trip.
func (p *Pass) prefetch(ctx context.Context, h *Host) error {
	all := make([]*Step, len(p.steps))
	for i, s := range p.steps {
		all[i] = s.Step
	}
	h.DropCache()
	return h.Prefetch(ctx, all)
}

// verify reads all steps again, and passes those that no longer match to done.
func (p *Pass) verify(ctx context.Context, h *Host, results []PassResult, done func(PassResult)) {
	_ = p.prefetch(ctx, h) // if this fails, each step is read on its own, and has its own error
	for i, s := range p.steps {
		r := &results[i]
		if o := r.Outcome(); o != Changed && o != Converged {
			continue
		}
		if r.After, r.Err = h.Verify(ctx, s.Step); r.Err != nil && done != nil {
			done(*r)
		}
	}
}

func skipped(reason string) Result { return Result{Plan: Plan{Action: Skip, Reason: reason}} }

// blockedBy returns why a step cannot run: one before it failed, or was skipped.
func (s *PassStep) blockedBy(results []PassResult) string {
	for _, i := range s.After {
		switch results[i].Outcome() {
		case Failed:
			return results[i].Name + " failed"
		case Skipped:
			return results[i].Name + " was skipped"
		}
	}
	return ""
}

// missedTrigger returns a hint if a skipped step should have run because of a change that the next pass
// does not see.
func (s *PassStep) missedTrigger() string {
	if want, err := s.Wanted(); err == nil && s.Triggered && want.Act {
		return "; run it by hand, because the next pass will not notice the change that triggers it"
	}
	return ""
}

// PassOutcome returns how a pass ended. A step that was skipped makes it fail.
func PassOutcome(results []PassResult) Outcome {
	order := []Outcome{Converged, Changed, Drifted, Skipped, Failed}
	worst := 0
	for _, r := range results {
		worst = max(worst, slices.Index(order, r.Outcome()))
	}
	if order[worst] == Skipped {
		return Failed
	}
	return order[worst]
}

// PassSummary counts the actions of a plan.
type PassSummary struct {
	Create    int `json:"create"`
	Update    int `json:"update"`
	Remove    int `json:"remove"`
	Skip      int `json:"skip"`
	Unchanged int `json:"unchanged"`
}

// Summarize counts the actions of a plan.
func Summarize(planned []PassResult) PassSummary {
	var s PassSummary
	for _, r := range planned {
		switch r.Plan.Action {
		case Create:
			s.Create++
		case Update:
			s.Update++
		case Delete:
			s.Remove++
		case None:
			s.Unchanged++
		default:
			s.Skip++
		}
	}
	return s
}

func (s PassSummary) String() string {
	return fmt.Sprintf("%d to create, %d to update, %d to remove, %d to skip, %d unchanged", s.Create, s.Update, s.Remove, s.Skip, s.Unchanged)
}

// Unverified returns the differences that are left after the change.
func (r PassResult) Unverified() []Difference {
	if e, ok := errors.AsType[*UnverifiedError](r.Err); ok {
		return e.Differences
	}
	return nil
}

package steps

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/units"
)

// Converge makes the host match a step, in five operations (spec 003):
//
//   - observe: read it on the host
//   - diff: compare it with what the step wants
//   - plan: choose one action
//   - apply: do that action, and nothing else
//   - verify: read it again, and compare it again
//
// If the host still does not match the step, that is an error. Nothing is retried; the next run
// corrects it. If ctx is cancelled, Converge stops connecting, but finishes work that has begun.
// That work has its own time limits.
func (h *Host) Converge(ctx context.Context, s *Step) (res Result) {
	s.early = h.cfg.Guard.wasEarly(s)
	want, err := s.Wanted()
	if err != nil {
		return Result{Err: err}
	}
	unlock, err := h.lock(ctx, s)
	if err != nil {
		return Result{Err: err}
	}
	defer unlock()
	if err := h.Connect(ctx); err != nil {
		return Result{Err: err}
	}
	err = h.inTurn(ctx, s, func(ctx context.Context, s *Step) error {
		res = h.observeAndAct(ctx, s, want)
		return res.Err
	})
	res.Err = err
	return res
}

func (h *Host) observeAndAct(ctx context.Context, s *Step, want Wanted) (res Result) {
	if s.canSkipReading(want) {
		first := *s // the first attempt
		first.onlyIfAbsent = true
		if res = h.act(ctx, &first, want, Reading{}); !errors.Is(res.Err, errFound) {
			return res
		}
	} else if res.After, res.Err = h.readNow(ctx, s); res.Err != nil {
		return res
	}
	return h.act(ctx, s, want, res.After)
}

// canSkipReading reports whether the target of a new step can be created without a reading before
// it. That saves a round trip, because the target of a new step rarely exists. The script of the
// change checks that it does not.
func (s *Step) canSkipReading(want Wanted) bool {
	return s.Type.dashIfMissing && s.Prior == nil && !s.Stateless && !want.Absent && len(want.Impossible) == 0 &&
		!s.Args.Has("source") && !s.Args.Has("source_path") // one can be large, and the other has to be read
}

// act plans, applies and verifies, after the first reading.
func (h *Host) act(ctx context.Context, s *Step, want Wanted, before Reading) (res Result) {
	res.After = before
	if res.Plan, res.Err = s.Plan(want, res.After); res.Err != nil {
		return res
	}
	if res.Plan.Action == None {
		res.Err = h.noteUnchanged(ctx, s)
		return res
	}

	if res.Err = s.checkReviewed(res.Plan); res.Err != nil {
		return res
	}

	var after *Reading
	err := h.guarded(ctx, s, before, false, func() (err error) {
		after, err = h.apply(ctx, s, res.After, res.Plan)
		res.Began = !errors.Is(err, errBusy)
		return err
	})
	if errors.Is(err, errDone) {
		return h.act(ctx, s, want, *after)
	}
	if after != nil {
		res.After = *after
	} else if err == nil || errors.Is(err, errFound) { // the output of the host was incomplete
		var failed error
		if res.After, failed = h.readNow(ctx, s); failed != nil {
			res.Err = failed
			return res
		}
	}
	switch {
	case err == nil:
		err = s.verify(want, res.After)
	case errors.Is(err, errFound): // nothing was changed; Converge plans again
	case s.Prior == nil && after != nil && !after.Exists:
		err = errors.Join(err, h.forgetAbsence(ctx, s))
	}
	res.Err = err
	return res
}

// ErrUnplanned means that a step did nothing, because it would have undone a change that its plan did not show.
var ErrUnplanned = errors.New("changed on the host since the plan was made")

// ChangesOtherTargets reports whether a step can change what other steps manage, which no plan shows.
func (t *Type) ChangesOtherTargets() bool {
	return t.runsPrograms || t.Name == "archive" || t.Name == "git"
}

// Overlaps reports whether two steps manage the same file, or one of them a directory with a file of the other.
func (s *Step) Overlaps(other *Step) bool {
	for _, a := range s.files() {
		for _, b := range other.files() {
			if strings.HasPrefix(a+"/", b+"/") || strings.HasPrefix(b+"/", a+"/") {
				return true
			}
		}
	}
	return false
}

// files returns the files and directories that a step manages, without the checks of Type.paths.
func (s *Step) files() []string {
	switch {
	case s.Type.paths != nil:
		return s.Type.paths(s.Args)
	case s.Args.Has("dest"):
		return []string{s.Args.Text("dest")}
	}
	return nil
}

// checkReviewed refuses an update of attributes that were as wanted when the user approved the plan (spec 003).
func (s *Step) checkReviewed(plan Plan) error {
	// A switch such as follow or exclusive changes what a reading contains.
	switched := func(a Attribute) bool {
		return a.Type == Bool && !a.Computed && !a.Inert && s.Args[a.Name] != s.Prior[a.Name]
	}
	if !s.Reviewed || s.Triggered || plan.Action != Update || s.Prior.IsAbsent() || slices.ContainsFunc(s.Type.Attributes, switched) {
		return nil
	}
	for _, d := range plan.Differences {
		a, _ := s.Type.Attribute(d.Name)
		_, secret := d.Want.(Secret) // a new secret sets Triggered
		if slices.Contains(s.Type.reviewed, d.Name) && (secret || a.Same(d.Want, s.Prior[d.Name])) {
			return fmt.Errorf("%w (%s), so it was left as it is; make and review a new plan", ErrUnplanned, d)
		}
	}
	return nil
}

// apply carries out a plan, and returns what the host has afterwards, or nil if that is not known.
func (h *Host) apply(ctx context.Context, s *Step, before Reading, plan Plan) (*Reading, error) {
	if s.Type.apply != nil {
		return s.Type.apply(ctx, h, s, before, plan)
	}
	return h.change(ctx, s, string(plan.Action), s.Type.change(s, plan))
}

// Wanted describes how the target of a step should be.
type Wanted struct {
	// Absent means that the target should not exist.
	Absent bool
	// Values are compared with the host. Other attributes are left as they are.
	Values Values
	// Act makes the step act although no value differs: it is new, or a trigger changed.
	Act bool
	// Impossible explains what to do instead of an action that the type does not have: a step
	// starts a service, but cannot create one.
	Impossible map[Action]string
}

// valueOf is a wanted value that only the host knows: that of another attribute.
type valueOf string

// Secret is a wanted text that is compared, but never shown.
type Secret string

// Wanted returns how the target of the step should be. It can read the local file with a content.
func (s *Step) Wanted() (Wanted, error) {
	if s.Type.want != nil {
		return s.Type.want(s)
	}
	return Wanted{Absent: s.Args.IsAbsent(), Values: s.Args.only(s.Type.compared...)}, nil
}

// Reading is what is on the host.
type Reading struct {
	Exists bool
	// Obstacle is what is in the place of a target that does not exist: "a directory".
	Obstacle string
	// Foreign is a file that somebody else has made under the name of the step. It is for types that derive their paths from
	// a name, so that the user may not know about the file. A new step does not replace it, and a removal leaves it.
	Foreign string
	// Values are the attributes as the host has them. Nil means that the host has no value. An
	// attribute that could not be read is missing.
	Values Values
	// Also has a second form of some values: the ID of the owner whose name is in Values.
	Also map[string]string
	// Fixed has the values that a step cannot change on this host: the ID of an existing user.
	Fixed map[string]string
	// Unobservable lists attributes that could not be read.
	Unobservable []string
	// Revision is the receipt of the last change, or empty. ByAnother reports whether another step with the same
	// target made that change.
	Revision  string
	ByAnother bool
	// Content is the content of a file, if it is needed to compare or edit the file.
	Content []byte
	// keyFiles are the files that an authorized_key step can write.
	keyFiles []keyFile
	// unit is the unit of a service step or a handler, and units are the facts that include it.
	unit  units.Unit
	units units.Facts
	// Link reports that a symbolic link is at the path of the file. The next apply replaces it.
	Link bool
	// Unsatisfied is why the condition of a wait_for is not met, if the host gives a reason.
	Unsatisfied string
	// Err explains why the step could not be read on a host that did answer. Nothing else is known about the target then.
	Err error
}

// Action is what a plan does.
type Action string

// The actions. A plan has exactly one.
const (
	None   Action = "none"
	Create Action = "create"
	Update Action = "update"
	// Delete is for state = "absent". For on_remove = "delete", see DeleteTarget.
	Delete Action = "remove"
	Skip   Action = "skip" // only in a pass
)

// Plan is the one action that a step needs, and why.
type Plan struct {
	Action Action
	// Differences are sorted by name.
	Differences []Difference
	// Unobservable lists wanted attributes that could not be read. They are not compared.
	Unobservable []string
	// Reason explains a Skip.
	Reason string
}

// changes reports whether an attribute is not as wanted.
func (p Plan) changes(name string) bool {
	return slices.ContainsFunc(p.Differences, func(d Difference) bool { return d.Name == name })
}

// Difference is an attribute that is not as wanted. Nil means that there is no value.
type Difference struct {
	Name      string
	Want, Got any
}

func (d Difference) String() string {
	want, got := d.Texts()
	return fmt.Sprintf("%s: %s instead of %s", d.Name, got, want)
}

// Texts returns both values as they may be shown.
func (d Difference) Texts() (want, got string) { return valueText(d.Want), valueText(d.Got) }

func valueText(value any) string {
	switch v := value.(type) {
	case nil:
		return "absent"
	case Secret:
		return "(sensitive)"
	case []string:
		return strings.Join(v, " ")
	}
	return fmt.Sprint(value)
}

// diff compares what the step wants with a reading.
func (s *Step) diff(want Values, r Reading) (differences []Difference, unobservable []string) {
	for _, name := range tfhosts.SortedNames(want) {
		wanted := want[name]
		if other, ok := wanted.(valueOf); ok {
			wanted = r.Values[string(other)]
		}
		shown := wanted
		secret, hidden := wanted.(Secret)
		if hidden {
			wanted = string(secret)
		}
		got, readable := r.Values[name]
		fixed, isFixed := r.Fixed[name]
		var same bool
		switch {
		case !r.Exists:
			got, same = nil, wanted == nil
		case isFixed:
			got, same = fixed, valueText(wanted) == fixed
		case !readable:
			unobservable = append(unobservable, name)
			continue
		default:
			a, _ := s.Type.Attribute(name)
			also, ok := r.Also[name]
			same = a.Same(wanted, got) || ok && a.Same(wanted, also)
		}
		if same {
			continue
		}
		if text, ok := got.(string); ok && hidden {
			got = Secret(text)
		}
		differences = append(differences, Difference{Name: name, Want: shown, Got: got})
	}
	return differences, unobservable
}

// The reasons why a plan cannot be applied.
var (
	ErrImpossible = errors.New("cannot be done")
	ErrFixed      = errors.New("cannot be changed on this host")
	ErrObstacle   = errors.New("something else is in its place")
	ErrForeign    = errors.New("the name is taken")
)

// Plan chooses the action for a step after a reading. If the error is one of these reasons, the
// plan is complete, but must not be applied.
func (s *Step) Plan(want Wanted, r Reading) (Plan, error) {
	fail := func(p Plan, reason error, what string) (Plan, error) {
		return p, fmt.Errorf("planning %s %q: %w: %s", s.Type.Name, s.Name, reason, what)
	}
	p := Plan{Action: None}
	if r.Err != nil {
		return Plan{}, r.Err
	}
	if !want.Absent {
		p.Differences, p.Unobservable = s.diff(want.Values, r)
	}
	switch {
	case want.Absent && r.Exists:
		p.Action = Delete
	case !want.Absent && !r.Exists:
		p.Action = Create
	case len(p.Differences) > 0 || !want.Absent && want.Act:
		p.Action = Update
	}
	if r.Obstacle != "" {
		return fail(p, ErrObstacle, r.Obstacle)
	}
	switch {
	case r.Foreign == "" || p.Action == None:
	case !r.Exists:
		return fail(p, ErrForeign, "the step would override "+r.Foreign+"; choose another name")
	case s.Prior == nil && r.Revision == "": // an imported step has a Prior, and one whose state was lost has a receipt
		return fail(p, ErrForeign, "tf-hosts did not create "+r.Foreign+"; choose another name, remove the file, or import the step to overwrite it")
	}
	if instead, impossible := want.Impossible[p.Action]; impossible {
		return fail(p, ErrImpossible, instead)
	}
	var fixed []string
	for _, d := range p.Differences {
		if _, ok := r.Fixed[d.Name]; ok {
			fixed = append(fixed, d.String())
		}
	}
	if len(fixed) > 0 {
		return fail(p, ErrFixed, strings.Join(fixed, "; "))
	}
	return p, nil
}

// exists is the name of the difference between a target that exists and one that does not.
const exists = "exists"

// Drift returns the names of the attributes that differ, or "exists".
func (p Plan) Drift() []string {
	if p.Action == Create || p.Action == Delete {
		return []string{exists}
	}
	var names []string
	for _, d := range p.Differences {
		names = append(names, d.Name)
	}
	return names
}

// ErrUnverified means that the target is not as wanted after the action.
var ErrUnverified = errors.New("still different after the change")

// Verify reads a step, and returns an error unless the host has it as wanted.
func (h *Host) Verify(ctx context.Context, s *Step) (r Reading, err error) {
	want, err := s.Wanted()
	if err == nil {
		r, err = h.Read(ctx, s)
	}
	if err != nil {
		return r, err
	}
	return r, s.verify(want, r)
}

// verify compares what the step wants with a reading after the action.
func (s *Step) verify(want Wanted, after Reading) error {
	var differences []Difference
	switch {
	case after.Err != nil:
		return after.Err
	case want.Absent && after.Exists:
		differences = []Difference{{Name: exists, Got: true}}
	case !want.Absent && !after.Exists:
		differences = []Difference{{Name: exists, Want: true}}
	case !want.Absent:
		differences, _ = s.diff(want.Values, after)
	}
	if len(differences) == 0 {
		return nil
	}
	return &UnverifiedError{differences}
}

// UnverifiedError is an ErrUnverified with the differences.
type UnverifiedError struct{ Differences []Difference }

func (e *UnverifiedError) Error() string {
	parts := make([]string, len(e.Differences))
	for i, d := range e.Differences {
		parts[i] = d.String()
	}
	return ErrUnverified.Error() + ": " + strings.Join(parts, "; ")
}

func (e *UnverifiedError) Unwrap() error { return ErrUnverified }

// Result is what Converge did and saw.
type Result struct {
	Plan Plan
	// Began reports that the plan's action was started, so that the host may have changed.
	Began bool
	// After is the newest reading, also after an error.
	After Reading
	Err   error
}

// Outcome is how a step, or a whole pass, ended.
type Outcome string

// The outcomes.
const (
	Converged Outcome = "converged" // nothing had to be done
	Changed   Outcome = "changed"   // changed, and verified
	Drifted   Outcome = "drifted"   // differs, and was only looked at
	Failed    Outcome = "failed"
	Skipped   Outcome = "skipped" // a step before it failed, or the pass was stopped
)

// Outcome returns how the step ended.
func (res Result) Outcome() Outcome {
	switch {
	case res.Err != nil:
		return Failed
	case res.Plan.Action == Skip:
		return Skipped
	case res.Began:
		return Changed
	case res.Plan.Action == None:
		return Converged
	}
	return Drifted
}

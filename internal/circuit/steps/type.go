package steps

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Type is a kind of step. Its file in this package describes it completely: the attributes, how a
// step is read on the host, and how it is changed there. Most functions are optional.
type Type struct {
	// Name is "file" for the resource conn3x_file.
	Name string
	Doc  string
	// Attributes are sorted by name. The provider adds id, revision and the ssh block.
	Attributes []Attribute
	// Acts is set if a step does something once and leaves nothing on the host that could be
	// compared: command, reboot, service_action, wait_for.
	Acts bool
	// OnlyNew is set if a step acts only when it is new. An update records its arguments, and a refresh reads
	// nothing (spec 000).
	OnlyNew bool

	// named is the argument that names the target of a step, such as path. single is set instead if each host has only one
	// target, such as its hostname. A type without both, and without target, manages nothing of its own.
	named  string
	single bool
	// subject returns the end of the id, such as "package:nginx", if it is not made from named. parse is the reverse, for
	// an import.
	subject func(args Values) string
	parse   func(subject string) (Values, bool)
	// target identifies on the host what a step manages, if that is not the value of named. It is for locks and receipts.
	target func(args Values) string
	// paths returns the files that belong to a step. No other step must manage them. The function each checks their
	// directories for all steps at once. Its script must not locate files in other directories, which are not checked.
	paths func(args Values) []string
	// claims lists what two steps must not both manage, if that is not the target and the paths. lock names what only
	// one step at a time can change, if that is not the target.
	claims func(args Values) []language.Claim
	lock   func(args Values) string
	// queue is set for a type whose changes can take long: see turn.go. A script that waits for an upload must not have
	// one, because it can wait for hours after a lost connection.
	queue string

	// check finds what is wrong with arguments that are valid one by one. defaults fills in defaults that depend on other
	// arguments.
	check    func(args Values, errs *ArgumentErrors)
	defaults func(configured, args Values)
	// predict sets the computed attributes that the arguments determine. They start with the
	// stored values, or Unknown for a new step.
	predict func(s *Step, computed Values) error

	// compared lists the arguments that are compared with the host, and that a refresh replaces. A receipt does not cover
	// them, so they must not choose what is read or removed. want is for a step that wants more than these values.
	compared []string
	want     func(s *Step) (Wanted, error)
	// reviewed lists attributes that an update only changes if its plan showed that: see Step.Reviewed.
	reviewed []string
	// observe returns a script that reads several steps at once: see each and together. If the type has groups, all of these
	// steps are of one group.
	observe func(steps []*Step) query
	group   func(args Values) string
	// dashIfMissing is set if that script prints "-" for a target that does not exist. A new step then needs no reading
	// before the change.
	dashIfMissing bool
	// printsRaw is set if that script prints data of the user as it is. The type then limits the size itself.
	printsRaw bool
	// needsText reports whether the text of a file has to be read, too.
	needsText func(args Values, r Reading) bool
	// textFile is the function TextFile.
	textFile func(args Values) string

	// saves returns what the guard saves before a change, or nil if the login does not depend on it. By default, it saves
	// those of paths that the login depends on. grants reports whether a step only lets more logins in.
	saves  func(s *Step, l loginFacts, before Reading) []item
	grants func(args Values) bool
	// runsPrograms is set if a change can make any service load its files, and onlyWaits if a step changes nothing.
	runsPrograms, onlyWaits bool

	// change returns the script that carries out a plan. apply replaces it if that takes more than
	// one script; it returns what the host has afterwards, or nil if that is not known.
	change func(s *Step, plan Plan) change
	apply  func(ctx context.Context, h *Host, s *Step, before Reading, plan Plan) (*Reading, error)
	// note returns a script for a target that is already as wanted.
	note func(s *Step) change
	// remove returns the script for on_remove. Afterwards the target must be gone, unless the script calls remains or
	// verified. removeRead replaces it if the script depends on what is on the host.
	remove     func(s *Step, how string) change
	removeRead func(s *Step, before Reading) change
}

// NormalizeStored prepares the attributes of a step in the JSON of a state. A missing argument gets its default, so that
// a new argument of a type causes no change in a plan. Write-only arguments are removed: they never come from a state.
func (t *Type) NormalizeStored(stored map[string]any) {
	for _, a := range t.Attributes {
		_, known := stored[a.Name]
		switch {
		case a.WriteOnly:
			delete(stored, a.Name)
		case !known && (a.Type == String || a.Type == Bool) && a.Default != nil:
			stored[a.Name] = a.Default
		}
	}
}

// Types returns all types, sorted by name.
func Types() []*Type {
	types := []*Type{
		archiveType(), authorizedKeyType(), commandType(), cronType(), directoryType(), downloadType(), fileType(), firewalldType(),
		gitType(), groupType(), hostnameType(), lineType(), linkType(), packageType(), rebootType(), repositoryType(),
		selinuxPortType(), serviceType(), serviceActionType(), sysctlType(), timerType(), timezoneType(), ufwRuleType(), userType(), waitForType(),
	}
	for _, t := range types {
		slices.SortFunc(t.Attributes, func(a, b Attribute) int { return strings.Compare(a.Name, b.Name) })
	}
	slices.SortFunc(types, func(a, b *Type) int { return strings.Compare(a.Name, b.Name) })
	return types
}

// Lookup returns the type with this name.
func Lookup(name string) (*Type, error) {
	var names []string
	for _, t := range Types() {
		if t.Name == name {
			return t, nil
		}
		names = append(names, t.Name)
	}
	return nil, fmt.Errorf("unknown step type %q; %s", name, cmp.Or(tfhosts.Suggest(name, names), "the types are: "+strings.Join(names, ", ")))
}

// Attribute returns the attribute with this name.
func (t *Type) Attribute(name string) (Attribute, bool) {
	for _, a := range t.Attributes {
		if a.Name == name {
			return a, true
		}
	}
	return Attribute{}, false
}

// CheckArgument returns the name of the argument in args with a command that runs on the host, or a URL that the host
// requests, whenever the step is read. It returns "" if there is none.
func (t *Type) CheckArgument(args Values) string {
	for _, a := range t.Attributes {
		if a.InCheck == a.Name && args.Has(a.Name) {
			return a.Name
		}
	}
	return ""
}

// ArgumentError is a problem with one argument of a step, or with several together if Attribute
// is empty.
type ArgumentError struct{ Attribute, Reason string }

func (e *ArgumentError) Error() string {
	if e.Attribute == "" {
		return e.Reason
	}
	return e.Attribute + ": " + e.Reason
}

// ArgumentErrors are all problems with the arguments of a step.
type ArgumentErrors []*ArgumentError

func (e ArgumentErrors) Error() string {
	parts := make([]string, len(e))
	for i, one := range e {
		parts[i] = one.Error()
	}
	return strings.Join(parts, "; ")
}

func (e *ArgumentErrors) add(attribute, format string, args ...any) {
	*e = append(*e, &ArgumentError{Attribute: attribute, Reason: fmt.Sprintf(format, args...)})
}

// Check returns all problems with args, or nil.
func (t *Type) Check(args Values) ArgumentErrors {
	var errs ArgumentErrors
	names := make([]string, 0, len(t.Attributes))
	for _, a := range t.Attributes {
		names = append(names, a.Name)
		switch value := args[a.Name]; {
		case value == nil:
			if a.Required {
				errs.add(a.Name, "required")
			}
		case args.IsUnknown(a.Name):
		case a.Computed:
			errs.add(a.Name, "is computed and cannot be set")
		default:
			if reason := a.wrong(value); reason != "" {
				errs.add(a.Name, "%s", reason)
			}
		}
	}
	for _, name := range tfhosts.SortedNames(args) {
		if slices.Contains(names, name) {
			continue
		}
		if near := tfhosts.Near(name, names); near != "" {
			errs.add(name, "unknown argument of a %s step; did you mean %q?", t.Name, near)
		} else {
			errs.add(name, "unknown argument of a %s step", t.Name)
		}
	}
	if len(errs) == 0 && t.check != nil {
		t.check(args, &errs)
	}
	return errs
}

// CheckStored checks the stored arguments that name the target on the host. A name that no
// configuration can have could be an option or a command for a program there. The other
// arguments can contain values that were read on the host, and are not checked.
func (t *Type) CheckStored(args Values) error {
	var errs ArgumentErrors
	for _, a := range t.Attributes {
		value := args[a.Name]
		if !a.Identity || value == nil && !a.Required {
			continue
		}
		if reason := a.wrong(value); reason != "" {
			errs.add(a.Name, "%s", reason)
		}
	}
	if len(errs) == 0 {
		return nil
	}
	return errs
}

// Defaults returns args together with the defaults of the attributes that are not set.
func (t *Type) Defaults(args Values) Values {
	full := Values{}
	for _, a := range t.Attributes {
		if v := args[a.Name]; v != nil {
			full[a.Name] = v
		} else if a.Default != nil {
			full[a.Name] = a.Default
		}
	}
	if t.defaults != nil {
		t.defaults(args, full)
	}
	return full
}

// Predict returns the computed attributes as they will be after an apply, or Unknown if they are
// not known before the apply. prior is the stored step, or nil for a new one. It reads nothing but
// its arguments and the local file that source names. triggered is set if its triggers have changed.
func (t *Type) Predict(args, prior Values, triggered bool) (Values, error) {
	computed := Values{}
	for _, a := range t.Attributes {
		if !a.Computed {
			continue
		}
		if prior == nil {
			computed[a.Name] = Unknown{}
		} else if v, ok := prior[a.Name]; ok {
			computed[a.Name] = v
		}
	}
	if t.predict == nil {
		return computed, nil
	}
	err := t.predict(&Step{Type: t, Args: args, Prior: prior, Triggered: triggered}, computed)
	return computed, err
}

// Subject names the target of a step, as its id does behind the host: "/etc/motd",
// "package:nginx" (spec 001).
func (t *Type) Subject(args Values) string {
	switch {
	case t.subject != nil:
		return t.subject(args)
	case t.named != "":
		return t.Name + ":" + args.Text(t.named)
	}
	return t.Name
}

// ParseSubject returns the arguments that a subject identifies, for an import.
func (t *Type) ParseSubject(subject string) (Values, error) {
	args, ok := Values{}, t.single && subject == t.Name
	if t.parse != nil {
		args, ok = t.parse(subject)
	} else if a, named := t.Attribute(t.named); named {
		args[t.named], ok = strings.CutPrefix(subject, t.Name+":")
		ok = ok && a.wrong(args[t.named]) == ""
	}
	if !ok {
		return nil, fmt.Errorf("%q does not name a %s", subject, t.Name)
	}
	return args, nil
}

// Step is one instance of a type.
type Step struct {
	Type *Type
	// Name is for messages. New sets it to the subject.
	Name string
	// Args are the arguments, or all stored attributes of a step that is only read.
	Args Values
	// Prior are the stored attributes that an update starts from, or nil for a new step.
	Prior Values
	// PriorRevision is the stored revision of Prior.
	PriorRevision string
	// Revision is written to the host as the receipt of a change, right before the change. Remove
	// only acts while the host still has that receipt. If it is empty, there is no receipt.
	Revision string
	// Key names the receipt of a step without a target (command, reboot, wait_for). In other receipts, it shows which
	// step wrote them, because two steps can have the same target: a package that both need.
	Key string
	// NeedsReceipt is set if the arguments come from a state, and not from the configuration. The step is then read
	// only if the host has a receipt with its Scope.
	NeedsReceipt bool
	// Shared has the Scope of other configured steps with the same target. They share one receipt.
	Shared []string
	// Triggered is set if something changed that Args and Prior do not contain: a trigger, a secret, or in a pass
	// an earlier step.
	Triggered bool
	// Reviewed is set if the approved plan was the difference between Prior and Args.
	Reviewed bool
	// Outdated is set for the removal of a step whose last change was skipped. What is on the host then has the computed
	// attributes in Args, but not the arguments.
	Outdated bool
	// Stateless is set in a pass, which has no state, and so does not know whether a command ran before. Such a
	// step only acts if Triggered is set.
	Stateless bool
	// ConfirmLater is set if Guard.Confirm will be called. Otherwise, the step confirms its own trial.
	ConfirmLater bool
	// Triggers is a text that contains the revisions of the steps that trigger this one.
	Triggers string
	// Commit is what the plan of a git step has shown. If it is set, the step does not ask the remote where ref points.
	Commit string
	// Successors are the arguments of new steps that may take the place of this step, which is removed.
	Successors []Values
	// trial is the ID of the trial that a change is part of. early is set if the step was already applied as a successor.
	trial string
	early bool
	// onlyIfAbsent is set if a change must only happen while the target does not exist.
	onlyIfAbsent bool
	// awaitsTurn is set if a reading has to wait for other runs, because a change depends on it.
	awaitsTurn bool
}

// New returns a step with these arguments, which it does not check.
func (t *Type) New(args Values) *Step {
	return &Step{Type: t, Name: t.Subject(args), Args: args}
}

// Target identifies what a step with these arguments manages on its host, or is empty.
func (t *Type) Target(args Values) string {
	switch {
	case t.target != nil:
		return t.target(args)
	case t.single:
		return t.Name
	}
	return args.Text(t.named)
}

// Title returns the type of the step and what it manages: package "nginx" for "package:nginx".
func (s *Step) Title() string {
	prefix, name, hasName := strings.Cut(s.Name, ":")
	switch isType := strings.ReplaceAll(prefix, "-", "_") == s.Type.Name; {
	case !isType:
		name = s.Name
	case !hasName: // such as a command
		return s.Type.Name
	}
	return fmt.Sprintf("%s %q", s.Type.Name, name)
}

// Target is that of the type.
func (s *Step) Target() string { return s.Type.Target(s.Args) }

// Claims returns what a step with these arguments manages on its host. Two steps must not claim the same.
func (t *Type) Claims(args Values) []language.Claim {
	if t.claims != nil {
		return t.claims(args)
	}
	var paths []string
	if t.paths != nil {
		paths = t.paths(args)
	}
	var all []language.Claim
	if target := t.Target(args); t.single {
		all = append(all, language.Claim{Key: "the " + t.Name})
	} else if target != "" && !slices.Contains(paths, target) {
		all = append(all, language.Claim{Key: t.Name + " " + target})
	}
	for _, path := range paths {
		all = append(all, language.Claim{Key: "path " + path})
	}
	return all
}

// text returns a text argument, or its default: the arguments of a pass have none.
func (s *Step) text(name string) string {
	if s.Args.Has(name) {
		return s.Args.Text(name)
	}
	a, _ := s.Type.Attribute(name)
	text, _ := a.Default.(string)
	return text
}

// seconds returns a duration argument, or its default, in seconds, rounded up.
func (s *Step) seconds(name string) int {
	d, _ := time.ParseDuration(s.text(name)) // 0 if it is not set
	return int((d + time.Second - 1) / time.Second)
}

// isDue reports whether a step that acts has to: it is new, or an argument changed.
func (s *Step) isDue() bool {
	if s.Stateless {
		return s.Triggered
	}
	return s.Prior == nil || s.Triggered || slices.ContainsFunc(s.Type.Attributes, func(a Attribute) bool {
		return !a.Computed && !a.Inert && !a.WriteOnly && !a.Same(s.Args[a.Name], s.Prior[a.Name])
	})
}

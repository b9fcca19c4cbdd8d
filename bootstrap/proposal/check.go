package proposal

import (
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Differences are the sorted addresses in which a plan differs from what was approved.
type Differences struct {
	// Changed would change in a way that was not shown: with another action, from other values, or to other values. The names of
	// variables and files follow if they differ, because they can change what a plan does not show, such as the command of a provisioner.
	Changed []string
	// Omitted were shown, and would not change.
	Omitted []string
	// Foreign would change a host or a machine that is not due. No consent can allow that.
	Foreign []string
	// Edited are the files that somebody has changed during the stage of machines. They only explain the other lists.
	Edited []string
}

// All returns all addresses.
func (d Differences) All() []string { return slices.Concat(d.Foreign, d.Changed, d.Omitted) }

// Due describes what a later plan has to do.
type Due struct {
	// Changes are the approved changes that it must have. It may also have approved resources of the user, because OpenTofu adds
	// those that a target depends on.
	Changes []Change
	// AfterMachines is set if the stage of machines has run since the approval. Applied has the addresses that it has changed.
	AfterMachines bool
	Applied       map[string]bool
	// FollowsFiles is set if the approval covers what follows from the files that this stage has written.
	FollowsFiles bool
	// IsStale is set if nothing was applied yet, but another run has changed the state.
	IsStale bool
}

// Check compares the graph of a later proposal with the approved one. It is the only comparison of two plans.
func (p *Proposal) Check(now *Proposal, due Due) (d Differences) {
	approved := byKey(p.Changes)
	planned := byKey(now.Changes)
	isDue := byKey(due.Changes)
	revisions := importedRevisions(approved, now.Changes)
	isInScope := now.inScope()
	var editedSources, editedFiles []string
	if due.AfterMachines {
		editedSources = p.editedSources(now)
		editedFiles = p.editedFiles(now)
		d.Edited = slices.Concat(editedSources, editedFiles)
	}
	mayFollowMachine := func(shown Change) bool {
		isUnedited := len(editedFiles) == 0
		if shown.Kind == System {
			hasOnlyNewMachine := slices.Contains(shown.Awaits, shown.Host) && p.hasSameSystem(now, shown.Host)
			isUnedited = len(editedSources) == 0 || hasOnlyNewMachine
		}
		hasNewInputs := due.AfterMachines && (len(shown.Awaits) > 0 || due.FollowsFiles)
		return hasNewInputs && !due.Applied[shown.Address] && isUnedited
	}
	for _, c := range now.Changes {
		if !c.InGraph() || !c.IsPending() && c.Was == "" {
			continue
		}
		shown, wasShown := approved[c.key()]
		_, ofThisStage := isDue[c.key()]
		switch {
		case c.Action != "" && !isInScope(c), c.Action != "" && c.changesHost() && shown.IsPending() && !ofThisStage:
			d.Foreign = append(d.Foreign, c.Address)
		case wasShown && c.isWithin(shown, revisions, p.Scope.Destroy):
		case wasShown && c.Action == shown.Action && p.readsClock(c):
		case !wasShown && c.Kind == Step && due.FollowsFiles && len(d.Edited) == 0: // as with for_each over files
		case wasShown && mayFollowMachine(shown) && !c.losesMoreThan(shown):
		default:
			d.Changed = append(d.Changed, c.Address)
		}
	}
	for _, shown := range due.Changes {
		c, isPlanned := planned[shown.key()]
		if shown.InGraph() && shown.IsPending() && omits(c, isPlanned, shown) && !mayFollowMachine(shown) {
			d.Omitted = append(d.Omitted, shown.Address)
		}
	}
	for name, old := range now.Plan.OldOutputs {
		if shown, wasShown := p.Plan.OldOutputs[name]; due.IsStale && (!wasShown || !reflect.DeepEqual(old, shown)) {
			d.Changed = append(d.Changed, "output."+name)
		}
	}
	for _, list := range []*[]string{&d.Changed, &d.Omitted, &d.Foreign} {
		slices.Sort(*list)
		*list = slices.Compact(*list)
	}
	d.Changed = append(d.Changed, p.changedInputs(now)...)
	return d
}

// readsClock reports whether a change of a resource may only differ from the shown one because the configuration uses the time of the plan.
func (p *Proposal) readsClock(c Change) bool {
	usesTime := slices.ContainsFunc(p.Plan.Texts, func(text string) bool { return strings.Contains(text, "plantimestamp(") })
	if c.Kind != Resource || !usesTime {
		return false
	}
	shown := byKey(p.Changes)[c.key()]
	withoutTimes := func(values map[string]any) string { return dateAndTime.ReplaceAllString(fmt.Sprint(values), "") }
	return reflect.DeepEqual(c.Before, shown.Before) && withoutTimes(c.After) == withoutTimes(shown.After)
}

// dateAndTime matches a time such as 2026-12-31T15:04:05Z, 20261231150405 or 15:04.
var dateAndTime = regexp.MustCompile(`20\d\d-?\d\d-?\d\d[T _-]?[\d:-]{4,8}|\b\d\d:\d\d(:\d\d)?\b`)

func (c Change) key() string { return c.Address + " " + c.Deposed }

func byKey(changes []Change) map[string]Change {
	all := make(map[string]Change, len(changes))
	for _, c := range changes {
		all[c.key()] = c
	}
	return all
}

// changesHost reports whether a pending change needs a login. A step that is only forgotten does not.
func (c Change) changesHost() bool {
	if c.Kind != Step {
		return c.Deploys()
	}
	onRemove, _ := c.Before["on_remove"].(string)
	return c.After != nil || onRemove != "" && onRemove != "forget"
}

// inScope returns a function that reports whether the selection of the proposal allows a pending change.
func (p *Proposal) inScope() func(Change) bool {
	only := p.Scope.Only
	if only == nil {
		return func(Change) bool { return true }
	}
	instances := map[string]bool{}
	for _, address := range only.Instances {
		instances[address] = true
	}
	return func(c Change) bool {
		switch {
		case c.Kind == Resource:
			return !slices.Contains(only.Machines, c.Component)
		case p.Scope.Destroy: // as under OpenTofu, what depends on a node goes with it
			return true
		case c.Kind == System:
			return slices.Contains(only.Nodes, c.Host)
		}
		return instances[c.Address] || !c.changesHost()
	}
}

// Strays returns the sorted addresses of the changes outside the selection of the proposal. For example, OpenTofu adds the removed
// steps of a module to the plan of anything that depends on that module.
func (p *Proposal) Strays() (addresses []string) {
	isInScope := p.inScope()
	for _, c := range p.Changes {
		if c.InGraph() && c.Action != "" && !isInScope(c) {
			addresses = append(addresses, c.Address)
		}
	}
	slices.Sort(addresses)
	return addresses
}

// isWithin reports whether a change does nothing that another one has not shown.
func (c Change) isWithin(shown Change, revisions map[string]any, inDestroy bool) bool {
	if c.Was != "" && c.Was != shown.Was {
		return false
	}
	if inDestroy && c.Action == shown.Action { // an earlier stage may have changed attributes, such as the volumes of a machine
		return c.Managed() == shown.Managed()
	}
	c.Before, _ = replaced(c.Before, revisions).(map[string]any)
	c.After, _ = replaced(c.After, revisions).(map[string]any)
	if !c.Fits(shown.Change) {
		return false
	}
	if c.Action == "create" && shown.Action == "replace" { // an apply has failed after the removal
		return true
	}
	if c.Action == "create" && shown.mayMeetNewMachine() {
		return true
	}
	isLess := c.Action == "" || c.Action == "update" && shown.Action == "replace" // once a value is known, less may be needed
	isSame := c.Action == shown.Action && c.CreatesFirst == shown.CreatesFirst
	return (isLess || isSame) && reflect.DeepEqual(c.Before, shown.Before)
}

// mayMeetNewMachine reports whether a plan runs a step again with another login, such as a host key that is not known yet. If an
// earlier stage replaces the machine, the next refresh drops the step.
func (c Change) mayMeetNewMachine() bool {
	runsAgain := c.Kind == Step && c.Action == "update" && c.Unknown["revision"] == true
	return runsAgain && (c.Unknown["ssh"] == true || !reflect.DeepEqual(c.Before["ssh"], c.After["ssh"]))
}

// losesMoreThan reports whether a change removes a node or destroys a resource of the user, and the shown one does not.
func (c Change) losesMoreThan(shown Change) bool {
	loses := c.Leaves() || c.Kind == Resource && machines.Destroys(c.Change)
	return loses && (c.Action != shown.Action || c.Managed() != shown.Managed())
}

// omits reports whether a plan lacks a shown change that nobody has made since. c is the same instance in that plan.
func omits(c Change, isPlanned bool, shown Change) bool {
	if !isPlanned {
		return shown.After != nil
	}
	isForced := shown.Action == "replace" && (shown.Reason != "" || shown.Triggered)
	if isForced && (c.Action == "" || c.Action == "update") {
		return reflect.DeepEqual(c.Before, shown.Before)
	}
	return !c.IsPending() && !c.Fits(shown.Change)
}

// importedRevisions returns the approved revision for each one that the import of a step has drawn again.
func importedRevisions(approved map[string]Change, changes []Change) map[string]any {
	revisions := map[string]any{}
	for _, c := range changes {
		shown, wasShown := approved[c.key()]
		if revision, ok := c.Before["revision"].(string); ok && wasShown && c.Kind == Step && c.Imported {
			revisions[revision] = shown.Before["revision"]
		}
	}
	return revisions
}

// replaced returns a value in which some strings are replaced.
func replaced(value any, with map[string]any) any {
	if len(with) == 0 {
		return value
	}
	switch v := value.(type) {
	case string:
		if other, ok := with[v]; ok {
			return other
		}
	case []any:
		list := slices.Clone(v)
		for i := range v {
			list[i] = replaced(v[i], with)
		}
		return list
	case map[string]any:
		all := maps.Clone(v)
		for name := range v {
			all[name] = replaced(v[name], with)
		}
		return all
	}
	return value
}

// changedInputs returns the variables and the files of the configuration that differ, unless the plans change only nodes.
func (p *Proposal) changedInputs(now *Proposal) []string {
	if !now.Plan.ChangesOthers() && !now.Plan.ChangesOutputs && !p.Plan.ChangesOutputs {
		return nil
	}
	return slices.DeleteFunc(tfhosts.SortedNames(now.Plan.Inputs), func(name string) bool {
		return reflect.DeepEqual(now.Plan.Inputs[name], p.Plan.Inputs[name])
	})
}

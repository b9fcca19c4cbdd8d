package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Report is what has become of a run. The table of verdicts, verdict.json and the exit code all come from it. The zero value is
// empty. The methods about single nodes are safe for concurrent use.
type Report struct {
	// Begun are the changes whose apply has begun.
	Begun []proposal.Change
	// Hosts has the verdicts of the hosts of circuits. Settled are those that have nothing left to do.
	Hosts   map[string]tfhosts.Verdict
	Settled []string
	// InLockstep is set if a step that fails has ended the whole apply.
	InLockstep bool
	// NotBegun are the nodes that stay pending, because the rollout has stopped. Skipped are the hosts that were left out because they do not answer, Off the
	// optional nodes among them, and Drifted the unchanged nodes that run another system.
	NotBegun, Skipped, Off, Drifted []string
	// Run is the ID of the run, once it has the lock. Release has the applies that "rollback --last" would undo after it; see decide.Release.
	Run     string
	Release []tfhosts.Origin
	// WayPast has the ways on if nodes have stopped the rollout, and FailedAgain says since when they fail if that is not new.
	WayPast     tfhosts.Hint
	FailedAgain string
	// IsRetry is set if hosts still have systems from earlier applies of the same commit.
	IsRetry bool
	// OwnReboot is the node of this machine if the user has asked for its reboot, which no run can do.
	OwnReboot string
	// LeftOnHosts counts the removed steps whose targets had to stay, and WithoutReceipt those of them that should have gone.
	LeftOnHosts, WithoutReceipt int

	mu      sync.Mutex
	nodes   map[string]tfhosts.Verdict
	stopped []string
}

// AddNode records the verdict of a node.
func (r *Report) AddNode(v tfhosts.Verdict) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.nodes == nil {
		r.nodes = map[string]tfhosts.Verdict{}
	}
	r.nodes[v.Node] = v
}

// AddOff records that the host of an optional node is off.
func (r *Report) AddOff(name string) {
	r.Off = append(r.Off, name)
	now := time.Now()
	r.AddNode(tfhosts.Verdict{Node: name, Status: tfhosts.Unreachable, Tolerated: true, Started: now, Ended: now})
}

// Missed returns the skipped hosts that the run should have changed.
func (r *Report) Missed() []string {
	return slices.DeleteFunc(slices.Clone(r.Skipped), func(name string) bool { return slices.Contains(r.Off, name) })
}

// Nodes returns a copy of the verdicts of the nodes.
func (r *Report) Nodes() map[string]tfhosts.Verdict {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := map[string]tfhosts.Verdict{}
	maps.Copy(all, r.nodes)
	return all
}

// HasError reports whether the provisioner of a node has failed for a reason that the report has.
func (r *Report) HasError(node string) bool {
	v, ok := r.Nodes()[node]
	return ok && v.IsError() || slices.Contains(r.Stopped(), node)
}

// AddStopped records that a node was left alone in a stage that had begun, because another had failed.
func (r *Report) AddStopped(node string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stopped = append(r.stopped, node)
}

// Stopped returns the sorted nodes that a failure has kept from their turn in a stage.
func (r *Report) Stopped() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return tfhosts.Sorted(r.stopped)
}

// AddHost records the verdict of the steps on a host, and returns its event.
func (r *Report) AddHost(name string, isNode bool, v tfhosts.Verdict) tfhosts.Event {
	v.Node = name
	v.Code = v.ExitCode()
	v.Steps = cmp.Or(v.Steps, &tfhosts.StepCount{})
	v.OfNode = isNode
	if r.Hosts == nil {
		r.Hosts = map[string]tfhosts.Verdict{}
	}
	r.Hosts[name] = v
	return tfhosts.Event{Kind: tfhosts.EventVerdict, Node: name, Verdict: &v, Message: v.Message}
}

// Begin records that the apply of some changes begins.
func (r *Report) Begin(changes []proposal.Change) {
	has := map[string]bool{}
	for _, c := range r.Begun {
		has[c.Address] = true
	}
	r.Begun = append(r.Begun, proposal.Where(changes, func(c proposal.Change) bool { return c.Action != "" && !has[c.Address] })...)
}

// Table returns the rows of the table of verdicts.
func (r *Report) Table() map[string]tfhosts.Verdict {
	all := r.Nodes()
	for _, v := range r.Hosts {
		all[v.Title()] = v
	}
	return all
}

// Err returns the error of the run, which has its exit code. failure is the error that has ended it, or nil. With detailed, a change
// has the exit code 2.
func (r *Report) Err(failure error, detailed bool) error {
	nodes := r.Nodes()
	changesOthers := slices.ContainsFunc(r.Begun, func(c proposal.Change) bool {
		return c.Component != proposal.NodesComponent && r.Hosts[c.Host].Status != tfhosts.Deployed
	})
	tried := maps.Clone(nodes)
	for _, name := range r.Skipped {
		delete(tried, name)
	}
	for _, c := range proposal.Where(r.Begun, proposal.Change.Deploys) {
		if _, ok := tried[c.Host]; !ok && !slices.Contains(r.NotBegun, c.Host) {
			tried[c.Host] = tfhosts.Verdict{Status: tfhosts.Unchanged} // only its number counts
		}
	}
	hosts := maps.Clone(r.Hosts)
	maps.DeleteFunc(hosts, func(name string, _ tfhosts.Verdict) bool { return slices.Contains(r.Skipped, name) })

	errs := []error{r.deployError(failure, tried, changesOthers), hostsError(hosts, r.InLockstep)}
	if missed := r.Missed(); len(missed) > 0 {
		errs = append(errs, tfhosts.WithExit(tfhosts.ExitNodesFailed, "when they answer again, run the same command to bring them up to date",
			fmt.Errorf("skipped hosts that do not answer: %s", tfhosts.ListHosts(missed))))
	}
	if r.WithoutReceipt > 0 { // such as a revoked SSH key
		errs = append(errs, tfhosts.WithExit(tfhosts.ExitNodesFailed, `see the warnings above; to remove a target, use a step with state = "absent"`,
			fmt.Errorf("%s left the state, but may still be on a host that has no receipt", english.Plural(r.WithoutReceipt, "step", ""))))
	}
	if detailed && len(r.Begun) > 0 {
		errs = append(errs, tfhosts.Exit(tfhosts.ExitChanges))
	}
	return errors.Join(errs...)
}

// LeftErr returns the error for what the run has left to the user: drifted nodes, and the reboot of this machine. It has the exit code 6, and may be nil.
func (r *Report) LeftErr() error {
	var errs []error
	if len(r.Drifted) > 0 {
		errs = append(errs, tfhosts.WithExit(tfhosts.ExitNodesFailed, RedeployHint(r.Drifted...),
			fmt.Errorf("not deployed, because their setup has not changed, but these nodes run another system: %s", tfhosts.ListHosts(r.Drifted))))
	}
	if r.OwnReboot != "" {
		errs = append(errs, tfhosts.WithExit(tfhosts.ExitNodesFailed, tfhosts.Advise("when you are ready", tfhosts.Shell("sudo systemctl reboot")),
			fmt.Errorf("%s was not rebooted, because tf-hosts runs on it", r.OwnReboot)))
	}
	return errors.Join(errs...)
}

// RedeployHint returns the flags that deploy unchanged nodes.
func RedeployHint(names ...string) tfhosts.Hint {
	list := strings.Join(names, ",")
	return tfhosts.Advise("to deploy the system of your setup, apply with", tfhosts.Flag("--on", list, "--redeploy", list))
}

// ErrNothingBuilds ends a run whose only changes are systems that do not build.
var ErrNothingBuilds = errors.New("nothing was deployed: all builds failed")

// deployError combines the failure of an apply with the verdicts of the nodes that it has tried. others is set if other resources may have
// failed, too.
func (r *Report) deployError(failure error, tried map[string]tfhosts.Verdict, others bool) error {
	failed := 0
	var broken []tfhosts.Verdict
	for _, v := range tried {
		wasInterrupted := v.Status == tfhosts.NotStarted && tfhosts.ExitCodeOf(failure) == tfhosts.ExitInterrupted
		if v.IsError() && !wasInterrupted {
			failed++
		}
		if v.IsFailure() {
			broken = append(broken, v)
		}
	}
	if failed+len(r.WayPast) == 0 || errors.Is(failure, ErrNothingBuilds) {
		return failure
	}
	if end, ok := errors.AsType[*tofu.ExitError](failure); ok && failure.Error() == end.Error() { // OpenTofu failed only because nodes failed
		failure = nil
		if others {
			failure = tfhosts.WithExit(tfhosts.ExitNodesFailed, "", end)
		}
	}
	all := tfhosts.Sorted(append(tfhosts.SortedNames(tried), r.NotBegun...))
	text := fmt.Sprintf("%d of %s failed", failed, english.Plural(len(all), "node", ""))
	if failed == 0 {
		text = "a node of another group has failed"
	}
	if len(r.NotBegun) > 0 {
		text += fmt.Sprintf("; the rollout has stopped, and %s still pending: %s", english.Plural(len(r.NotBegun), "node is", "nodes are"), tfhosts.ListHosts(r.NotBegun))
	}
	if r.FailedAgain != "" {
		text += "; " + r.FailedAgain
	}
	hint := tfhosts.Say("fix the errors above, then run the same command again")
	keepsBadKey := slices.ContainsFunc(broken, func(v tfhosts.Verdict) bool { return v.OnlyKeys && v.Status != tfhosts.RolledBack })
	if othersAreDone := failed < len(tried) && len(r.NotBegun) == 0; othersAreDone && len(broken) == 0 {
		hint = hint.Say("the other nodes are done")
	}
	switch {
	case r.IsRetry, slices.ContainsFunc(slices.Collect(maps.Values(tried)), keepsNewSystem):
		hint = hint.Or(r.undoHint())
	case keepsBadKey: // a rollback restores no key
		hint = hint.Or(tfhosts.Say("to undo this apply, restore the source of the key, and apply"))
	}
	hint = hint.Or(r.WayPast)
	if tfhosts.ExitCodeOf(failure) == tfhosts.ExitInterrupted { // it has its own hint, and there may be nothing to fix
		hint = nil
	}
	return errors.Join(failure, tfhosts.WithExit(tfhosts.ExitNodesFailed, hint, errors.New(text)))
}

// undoHint returns the command that "rollback --last" would choose.
func (r *Report) undoHint() tfhosts.Hint {
	if len(r.Release) < 2 {
		return tfhosts.Advise("to undo this apply", tfhosts.Cmd("rollback", "--before", r.Run))
	}
	earlier := english.Plural(len(r.Release)-1, "earlier try", "earlier tries")
	return tfhosts.Advise("to undo this apply and "+earlier, tfhosts.Cmd("rollback", "--before", r.Release[0].Run))
}

// keepsNewSystem reports whether a verdict may have left something for a rollback to undo.
func keepsNewSystem(v tfhosts.Verdict) bool {
	switch {
	case v.OnlyKeys, v.OnlyReboot, v.Status == tfhosts.RolledBack, v.Status == tfhosts.InstallFailed:
		return false
	case v.Status == tfhosts.Deployed, v.Status == tfhosts.Degraded, v.IsFailure():
		return v.NewPath == "" || v.NewPath != v.OldPath
	}
	return v.Status == tfhosts.RebootPending
}

// NoteRelease sets Release and IsRetry for the apply of a proposal. origin has the ID of the run.
func (r *Report) NoteRelease(origin tfhosts.Origin, p *proposal.Proposal) {
	var histories []decide.History
	for _, d := range p.Decisions {
		histories = append(histories, decide.History{Entries: d.History})
	}
	r.Release = decide.Release(origin, histories)
	if first := slices.IndexFunc(r.Release, origin.IsSameCommit); first >= 0 {
		for _, d := range p.Decisions {
			r.IsRetry = r.IsRetry || decide.UndoRun(d.Observed, r.Release[first].Run).IsDue
		}
	}
}

// StepsHaveSucceeded reports whether no host of a circuit has an error, except those that were skipped.
func (r *Report) StepsHaveSucceeded() bool {
	for name, v := range r.Hosts {
		if v.IsError() && !slices.Contains(r.Skipped, name) {
			return false
		}
	}
	return true
}

// CountErrors returns how many verdicts are errors.
func CountErrors(verdicts map[string]tfhosts.Verdict) int {
	failed := 0
	for _, v := range verdicts {
		if v.IsError() {
			failed++
		}
	}
	return failed
}

// hostsError returns an error with the hosts that are not done, or nil. In lockstep, a step that fails ends the whole apply.
func hostsError(verdicts map[string]tfhosts.Verdict, inLockstep bool) error {
	var failed, incomplete, notStarted []string
	code := tfhosts.ExitNodesFailed
	hint := "fix the errors above, then run the same command again: it does only the rest"
	for _, name := range tfhosts.SortedNames(verdicts) {
		switch status := verdicts[name].Status; status {
		case tfhosts.Deployed:
		case tfhosts.Incomplete:
			incomplete = append(incomplete, name)
		case tfhosts.NotStarted:
			notStarted = append(notStarted, name)
		default:
			failed = append(failed, name)
			if inLockstep && status == tfhosts.Degraded {
				code = tfhosts.ExitFailed
			}
		}
	}
	var parts []string
	if len(failed) > 0 {
		parts = append(parts, fmt.Sprintf("%d of %s failed: %s", len(failed), english.Plural(len(verdicts), "host", ""), proposal.List(failed)))
	}
	if len(incomplete) > 0 {
		parts = append(parts, "stopped before all steps, handlers and checks were done: "+proposal.List(incomplete))
	}
	if len(notStarted) > 0 {
		parts = append(parts, "not started: "+proposal.List(notStarted))
	}
	if len(parts) == 0 {
		return nil
	}
	switch {
	case len(failed) == 0:
		hint = "run the same command again"
	case len(parts) == 1:
	case slices.ContainsFunc(failed, func(name string) bool { return verdicts[name].Status == tfhosts.Unreachable }):
		hint += "; to continue without the hosts that do not answer, add --skip-unreachable"
	}
	return tfhosts.WithExit(code, hint, errors.New(strings.Join(parts, "; ")))
}

// Summary describes what was applied besides the nodes that have verdicts, or returns "".
func (r *Report) Summary() string {
	var left, steps, removed int
	var resources []tofu.Change
	for _, c := range r.Begun {
		switch {
		case c.Leaves():
			left++
		case c.Kind == proposal.Resource:
			resources = append(resources, c.Change)
		case c.Kind != proposal.Step || c.After["skipped"] == true:
		case c.Action == "delete" || c.Action == "forget":
			removed++
		default:
			steps++
		}
	}
	var done []string
	if left > 0 {
		done = append(done, english.Plural(left, "node", "")+" removed from the state")
	}
	notRun := 0
	for _, v := range r.Hosts {
		notRun += v.Steps.NotRun
	}
	if steps > notRun {
		done = append(done, english.Plural(steps-notRun, "step", "")+" applied")
	}
	if notRun > 0 {
		done = append(done, english.Plural(notRun, "command", "")+" not run, because the condition was met")
	}
	removed -= r.LeftOnHosts
	if removed > 0 {
		done = append(done, english.Plural(removed, "step", "")+" removed")
	}
	if r.LeftOnHosts > 0 {
		done = append(done, english.Plural(r.LeftOnHosts, "step", "")+" forgotten but not removed from the host (see the warnings)")
	}
	if others := CountResources(resources, true); others != "" {
		done = append(done, "other resources: "+others)
	}
	if len(done) == 0 {
		return ""
	}
	return "Done: " + strings.Join(done, "; ")
}

// CountResources describes the planned changes of the user's resources, as in "2 to create, 1 to
// update", or after the apply "2 created, 1 updated".
func CountResources(others []tofu.Change, applied bool) string {
	counts := map[string]int{}
	for _, c := range others {
		if !fleet.IsStep(c) {
			counts[c.Action]++
		}
	}
	var parts []string
	for _, w := range []struct{ action, planned, applied string }{
		{"create", "to create", "created"},
		{"update", "to update", "updated"},
		{"replace", "to replace", "replaced"},
		{"delete", "to delete", "deleted"},
		{"forget", "to remove from the state", "removed from the state"},
	} {
		word := w.planned
		if applied {
			word = w.applied
		}
		if n := counts[w.action]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, word))
		}
	}
	return strings.Join(parts, ", ")
}

// WatchCost estimates how much longer a run has taken because only atOnce hosts could watch their services at the same time.
func WatchCost(verdicts map[string]tfhosts.Verdict, atOnce int) time.Duration {
	if len(verdicts) <= atOnce {
		return 0
	}
	seconds := 0.0
	for _, v := range verdicts {
		seconds += v.Seconds["watch"]
	}
	return time.Duration(seconds/float64(atOnce)) * time.Second
}

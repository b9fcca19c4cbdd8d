package bootstrap

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// finish ends an apply, destroy or reboot. It prints the outputs and the verdicts, records the verdicts,
// and returns an error with everything that failed.
func (s *session) finish(ctx context.Context, done applied, failure error) error {
	if failure == nil {
		failure = s.state.CheckStored(ctx)
	}
	failure = s.finishRounds(&done, failure)
	verdicts := s.fleet.allVerdicts()
	deploys := 0
	for _, c := range done.Nodes {
		if !c.Deploys {
			continue
		}
		deploys++
		if _, ok := verdicts[c.Name]; !ok && ctx.Err() != nil {
			s.fleet.addVerdict(droppedVerdict(c.Name))
		}
	}
	failed := countFailed(s.fleet.allVerdicts())
	err := deployError(failure, failed, deploys, len(done.notBegun), done.ChangesOthers())
	err = errors.Join(err, s.hostsError)
	if s.Verb.Name == "reboot" && failed > 0 { // the same command would skip a host that has rolled back
		err = errors.Join(failure, tfhosts.WithExit(tfhosts.ExitNodesFailed, "", fmt.Errorf("%s failed", english.Plural(failed, "reboot", ""))))
	}
	if len(s.skipped) > 0 {
		err = errors.Join(err, tfhosts.WithExit(tfhosts.ExitNodesFailed, "when they answer again, run the same command to bring them up to date",
			fmt.Errorf("skipped hosts that do not answer: %s", strings.Join(tfhosts.SortedNames(s.skipped), ", "))))
	}
	if s.args.detailedExitcode && (len(done.Nodes) > 0 || done.ChangesOthers()) {
		err = errors.Join(err, tfhosts.Exit(tfhosts.ExitChanges))
	}
	if s.Verb.Name == "apply" && s.state.IsServed() && (failure == nil || failed > 0) {
		err = errors.Join(err, s.printOutputs(ctx))
	}
	strayed := s.strayedError()
	err = errors.Join(err, s.record(tfhosts.ExitCodeOf(errors.Join(err, strayed)), done))
	if text := done.summary(); err == nil && text != "" {
		_, err = fmt.Fprintln(s.Stderr, text)
	}
	return errors.Join(err, strayed, s.reportVerdicts())
}

// reportVerdicts passes the verdicts to Config.Verdicts, or prints them.
func (s *session) reportVerdicts() error {
	all := s.fleet.allVerdicts()
	for name, v := range all {
		if s.fleet.built[s.fleet.nodes[name].ConfigIdentity].Err != nil { // the table of the plan explains it
			all[name] = tfhosts.Verdict{Node: name, Status: v.Status, Started: v.Started, Ended: v.Ended}
		}
	}
	for _, v := range s.hostVerdicts {
		all[v.Node] = v
	}
	switch {
	case s.Verdicts != nil:
		s.Verdicts(all)
		return nil
	case len(all) == 0:
		return nil
	}
	s.Events.Phase("verdict", "")
	return s.Display.Verdicts(s.Stderr, all, nil)
}

// deployError combines the failure of an apply with the nodes that failed. notBegun is the number
// of nodes in waves that did not begin, and others is set if other resources may have failed, too.
func deployError(failure error, failed, deploys, notBegun int, others bool) error {
	if failed == 0 || errors.Is(failure, errNothingBuilds) {
		return failure
	}
	if end, ok := errors.AsType[*tofu.ExitError](failure); ok && failure.Error() == end.Error() { // OpenTofu failed only because nodes failed
		if failure = nil; others {
			failure = tfhosts.WithExit(tfhosts.ExitNodesFailed, "", end)
		}
	}
	later, hint := "", "fix the errors above, then run the same command again"
	if failed < deploys {
		hint += "; the other nodes are done"
	}
	if notBegun > 0 {
		later = fmt.Sprintf("; %s not started", english.Plural(notBegun, "node", ""))
		hint = "fix the errors above, then run the same command again: it begins with the failed nodes"
	}
	return errors.Join(failure, tfhosts.WithExit(tfhosts.ExitNodesFailed, hint, fmt.Errorf("%d of %s failed%s", failed, english.Plural(deploys, "node", ""), later)))
}

func countFailed(verdicts map[string]tfhosts.Verdict) int {
	failed := 0
	for _, v := range verdicts {
		if v.Failed() {
			failed++
		}
	}
	return failed
}

// printOutputs prints the outputs as "tofu output -json" does, but sensitive values only with
// -show-sensitive, because the log of a CI job has this text. They come from the state that OpenTofu
// stored last.
func (s *session) printOutputs(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute) // even after an interrupt
	defer cancel()
	body, err := s.readableState(ctx)
	if err != nil {
		return err
	}
	if len(body) > 0 && !json.Valid(body) {
		return errors.New("printing the outputs: the state is not valid JSON")
	}
	doc, err := outputs(gjson.GetBytes(body, "outputs"), IsFlagOn(s.args.flags, "show-sensitive", false))
	if err != nil {
		return fmt.Errorf("printing the outputs: %w", err)
	}
	if err := s.Display.Outputs(s.Stdout, doc); err != nil {
		return fmt.Errorf("printing the outputs: %w", err)
	}
	return nil
}

// summary describes what was applied besides the nodes that have verdicts.
func (a applied) summary() string {
	left, steps, removed := 0, 0, 0
	for _, c := range a.Nodes {
		if c.Leaves {
			left++
		}
	}
	for _, c := range a.Others {
		switch {
		case !isStep(c) || c.Action == "" || c.After["skipped"] == true:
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
	if steps > 0 {
		done = append(done, english.Plural(steps, "step", "")+" applied")
	}
	if removed -= a.leftOnHosts; removed > 0 {
		done = append(done, english.Plural(removed, "step", "")+" removed")
	}
	if a.leftOnHosts > 0 {
		done = append(done, english.Plural(a.leftOnHosts, "step", "")+" forgotten but not removed from the host (see the warnings)")
	}
	if others := countOthers(a.Others, true); others != "" {
		done = append(done, "other resources: "+others)
	}
	if len(done) == 0 {
		return ""
	}
	return "Done: " + strings.Join(done, "; ")
}

// outputs returns a JSON object with the type and value of each output. Unless showSensitive is set,
// sensitive outputs have no value, as in "tofu apply -json".
func outputs(all gjson.Result, showSensitive bool) ([]byte, error) {
	values := make(map[string]map[string]any)
	all.ForEach(func(name, out gjson.Result) bool {
		sensitive := out.Get("sensitive").Bool()
		output := map[string]any{"sensitive": sensitive, "type": json.RawMessage(out.Get("type").Raw)}
		if !sensitive || showSensitive {
			output["value"] = json.RawMessage(out.Get("value").Raw)
		}
		values[name.String()] = output
		return true
	})
	var b bytes.Buffer
	err := tfhosts.WriteJSON(&b, values, "  ")
	return b.Bytes(), err
}

// recordHosts adds the verdicts of the hosts of circuits to a record. A host that was not started keeps its last verdict.
func (s *session) recordHosts(r *workdir.Record) {
	if r.Hosts == nil || s.Verb.Name == "destroy" && !slices.ContainsFunc(s.args.flags, narrows) {
		r.Hosts = map[string]tfhosts.Verdict{}
	}
	for _, name := range s.settledHosts {
		if r.Hosts[name].Failed() {
			delete(r.Hosts, name)
		}
	}
	for name, v := range s.hostVerdicts {
		if v.Status != tfhosts.NotStarted {
			r.Hosts[name] = v
		}
	}
}

// record adds the verdicts of this run to verdict.json, and removes what no verdict needs any more.
func (s *session) record(code int, done applied) error {
	f := s.fleet
	r, err := workdir.ReadRecord(f.dir.Path)
	if err != nil { // it is only a report
		f.events.Warn("verdict", "cannot read verdict.json; renaming it to verdict.json.broken and starting a new one: "+err.Error())
		path := workdir.RecordPath(f.dir.Path)
		if err := os.Rename(path, path+".broken"); err != nil {
			return fmt.Errorf("renaming the damaged verdict.json: %w", err)
		}
		r = &workdir.Record{Nodes: map[string]workdir.NodeRecord{}}
	}
	f.warn("roots", f.releaseRoots(r))
	r.Version, r.Run, r.Verb, r.ExitCode, r.Started, r.Ended = 1, f.dir.Run.RunID, f.verb.Name, code, f.dir.Started, time.Now()
	r.NotBegun = done.notBegun
	s.recordHosts(r)
	for _, c := range done.Nodes {
		if c.Leaves {
			delete(r.Nodes, c.Name)
		}
	}
	for name, v := range f.allVerdicts() {
		last, node := r.Nodes[name], f.nodes[name]
		if v.Status == tfhosts.Unreachable && !last.Restarted.IsZero() {
			v.Sentence += last.NotBack()
			f.addVerdict(v)
		}
		next := last.Next(f.dir.Run.RunID, v)
		next.Identity, next.Built = node.ConfigIdentity, f.built[node.ConfigIdentity].Out
		if v.OnlyKeys || v.OnlyReboot {
			next.Identity, next.Built = last.Identity, last.Built
		}
		r.Nodes[name] = next
	}
	f.recordKeys(r)
	if err := r.Write(f.dir.Path, f.fault); err != nil {
		return err
	}
	f.warn("packages", sweepLists(f.dir.Path, r))
	return nil
}

package bootstrap

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// finish ends an apply, destroy or reboot. It releases the lock, prints the outputs and the verdicts, records the verdicts, and returns an
// error with everything that failed.
func (r *run) finish(ctx context.Context, failure error) error {
	if cause := context.Cause(ctx); errors.Is(cause, state.ErrLockLost) {
		failure = errors.Join(cause, failure)
	}
	if failure == nil && r.Verb.Name == "apply" && r.Steps != nil {
		if err := r.Steps.Verifier.Adopt(ctx); err != nil {
			r.Events.Warn("steps", "drift cannot check some steps, because their receipts could not be written: "+err.Error())
		}
		if schedule.CountFailed(r.report.Hosts) == 0 {
			r.survey.warnOfLeftSteps(ctx)
		}
	}
	if r.Verb.Name == "apply" {
		r.survey.warnOfLeftKeys(ctx, r.report.Nodes(), failure == nil)
	}
	if failure == nil {
		failure = r.state.CheckStored(ctx)
	}
	switch {
	case !r.machines.isDone: // its failure has ended the run
	case tfhosts.ExitCodeOf(failure) == tfhosts.ExitNodesFailed && len(r.machines.deferred) > 0:
		failure = errors.Join(failure, tfhosts.WithExit(tfhosts.ExitNodesFailed, "", r.machines.failure))
	default:
		failure = errors.Join(r.machines.failure, failure)
	}
	failure = errors.Join(failure, r.machines.afterDeploys(r.report.Nodes()), r.state.Release(ctx))
	for _, c := range proposal.Where(r.report.Begun, proposal.Change.Deploys) {
		if _, hasVerdict := r.report.Nodes()[c.Host]; !hasVerdict && ctx.Err() != nil {
			r.report.AddNode(droppedVerdict(c.Host))
		}
	}
	if r.Steps != nil {
		r.report.LeftOnHosts, r.report.WithoutReceipt = r.Steps.Removals.LeftOnHosts()
	}

	err, failed := r.report.Err(failure, r.args.detailedExitcode), schedule.CountFailed(r.report.Nodes())
	if r.Verb.Name == "reboot" && failed > 0 { // the same command would skip a host that has rolled back
		err = errors.Join(failure, tfhosts.WithExit(tfhosts.ExitNodesFailed, "", fmt.Errorf("%s failed", english.Plural(failed, "reboot", ""))))
	}
	if r.Verb.Name == "apply" && r.state.IsServed() && (failure == nil || failed > 0) {
		err = errors.Join(err, printOutputs(ctx, r.graph))
	}
	if failure != nil && len(r.report.Begun)+len(r.report.Table()) == 0 { // it was refused, and has no result of its own
		r.report.Strayed, r.survey.leavesOwnReboot = nil, false
	}
	left := errors.Join(r.report.StrayedErr(), r.survey.ownRebootErr())
	err = errors.Join(err, r.record(tfhosts.ExitCodeOf(errors.Join(err, left))))
	if text := r.report.Summary(); err == nil && text != "" {
		_, err = fmt.Fprintln(r.Stderr, text)
	}
	return errors.Join(err, left, r.showVerdicts())
}

// addHostVerdict records the verdict of a host of a circuit, and sends it as an event.
func (r *run) addHostVerdict(name string, v tfhosts.Verdict) {
	_, isNode := r.Setup.Nodes[name]
	v = r.report.AddHost(name, isNode, v)
	r.Events.Send(tfhosts.Event{Kind: tfhosts.EventVerdict, Node: name, Verdict: &v, Message: v.Sentence})
}

// showVerdicts passes the verdicts to Config.Verdicts, or prints them.
func (r *run) showVerdicts() error {
	all := r.report.Table()
	for name, v := range r.report.Nodes() {
		if r.systems.built[r.nodes[name].ConfigIdentity].Err != nil { // the table of the plan explains it
			all[name] = tfhosts.Verdict{Node: name, Status: v.Status, Started: v.Started, Ended: v.Ended}
		}
	}
	switch {
	case r.Verdicts != nil:
		r.Verdicts(all)
		return nil
	case len(all) == 0:
		return nil
	}
	r.Events.Phase("verdict", "")
	return r.Display.Verdicts(r.Stderr, all, nil)
}

// printOutputs prints the outputs as "tofu output -json" does, but sensitive values only with
// -show-sensitive, because the log of a CI job has this text. They come from the state that OpenTofu
// stored last.
func printOutputs(ctx context.Context, g *graph) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute) // even after an interrupt
	defer cancel()
	body, err := g.readableState(ctx)
	if err != nil {
		return err
	}
	if len(body) > 0 && !json.Valid(body) {
		return errors.New("printing the outputs: the state is not valid JSON")
	}
	doc, err := outputs(gjson.GetBytes(body, "outputs"), IsFlagOn(g.args.flags, "show-sensitive", false))
	if err != nil {
		return fmt.Errorf("printing the outputs: %w", err)
	}
	if err := g.Display.Outputs(g.Stdout, doc); err != nil {
		return fmt.Errorf("printing the outputs: %w", err)
	}
	return nil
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
	err := tfhosts.WriteJSON(&b, values, "") // one line, because it is mostly types, and often ends up in a log
	return b.Bytes(), err
}

// record adds the report to verdict.json, and removes what no verdict needs any more.
func (r *run) record(code int) error {
	record, err := workdir.ReadRecord(r.dir.Path)
	if err != nil { // it is only a report
		r.Events.Warn("verdict", "cannot read verdict.json; renaming it to verdict.json.broken and starting a new one: "+err.Error())
		path := workdir.RecordPath(r.dir.Path)
		if err := os.Rename(path, path+".broken"); err != nil {
			return fmt.Errorf("renaming the damaged verdict.json: %w", err)
		}
		record = &workdir.Record{Nodes: map[string]workdir.NodeRecord{}}
	}
	warn(r.Events, "roots", r.systems.releaseRoots(record, r.report.Nodes()))
	record.Version, record.Run, record.Verb, record.ExitCode = 1, r.dir.Run.RunID, r.Verb.Name, code
	record.Started, record.Ended, record.NotBegun = r.dir.Started, time.Now(), r.report.NotBegun
	destroysAll := r.Verb.Name == "destroy" && !r.args.scope.IsLimited() && len(r.On) == 0
	if record.Hosts == nil || destroysAll {
		record.Hosts = map[string]tfhosts.Verdict{}
	}
	for _, name := range r.report.Settled {
		if record.Hosts[name].Failed() {
			delete(record.Hosts, name)
		}
	}
	for name, v := range r.report.Hosts {
		if v.Status != tfhosts.NotStarted { // it keeps its last verdict
			record.Hosts[name] = v
		}
	}
	for _, c := range proposal.Where(r.report.Begun, proposal.Change.Leaves) {
		delete(record.Nodes, c.Host)
	}
	for name, v := range r.report.Nodes() {
		last, node := record.Nodes[name], r.nodes[name]
		if v.Status == tfhosts.Unreachable && !last.Restarted.IsZero() {
			v.Sentence += last.NotBack()
			r.report.AddNode(v)
		}
		next := last.Next(r.dir.Run.RunID, v)
		next.Identity, next.Built = node.ConfigIdentity, r.systems.built[node.ConfigIdentity].Out
		if v.OnlyKeys || v.OnlyReboot || slices.Contains(r.report.Skipped, name) {
			next.Identity, next.Built = last.Identity, last.Built
		}
		record.Nodes[name] = next
	}
	if err := record.Write(r.dir.Path, r.Fault); err != nil {
		return err
	}
	warn(r.Events, "packages", sweepLists(r.dir.Path, record))
	return nil
}

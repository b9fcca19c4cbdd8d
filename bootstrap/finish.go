package bootstrap

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/session"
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
	if failure == nil && r.req.Verb.Name == "apply" && r.loaded.Steps != nil {
		if err := r.loaded.Steps.Verifier.Adopt(ctx); err != nil {
			r.env.Events.Warn("steps", "drift cannot check some steps, because their receipts could not be written: "+err.Error())
		}
		if r.report.StepsHaveSucceeded() {
			r.histories.CloseFailures(ctx, r.loaded.Steps.History)
		}
	}
	if r.req.Verb.Name == "apply" {
		r.gatherer().WarnOfLeftKeys(ctx, failure == nil)
	}
	if failure == nil {
		failure = r.state.CheckStored(ctx)
	}
	switch {
	case !r.machines.IsDone: // its failure has ended the run
	case tfhosts.ExitCodeOf(failure) == tfhosts.ExitNodesFailed && len(r.machines.Deferred) > 0:
		failure = errors.Join(failure, tfhosts.WithExit(tfhosts.ExitNodesFailed, "", r.machines.Failure))
	case session.IsOnlyTofu(failure) && len(r.machines.Deferred) == 0: // the same error, from both stages
	default:
		failure = errors.Join(r.machines.Failure, failure)
	}
	failure = errors.Join(failure, r.machines.AfterDeploys(r.report.Nodes()), r.state.Release(ctx))
	for _, c := range proposal.Where(r.report.Begun, proposal.Change.Deploys) {
		if _, hasVerdict := r.report.Nodes()[c.Host]; !hasVerdict && ctx.Err() != nil {
			r.report.AddNode(tfhosts.Dropped(c.Host))
		}
	}
	if r.loaded.Steps != nil {
		r.report.LeftOnHosts, r.report.WithoutReceipt = r.loaded.Steps.Removals.LeftOnHosts()
	}

	err := r.report.Err(failure, r.args.detailedExitcode)
	failed := schedule.CountErrors(r.report.Nodes())
	hasApplied := r.req.Verb.Name == "apply" && (failure == nil || failed > 0)
	if hasApplied && r.state.IsServed() {
		err = errors.Join(err, printOutputs(ctx, r))
	}
	if failure != nil && len(r.report.Begun)+len(r.report.Table()) == 0 { // it was refused, and has no result of its own
		r.report.Drifted = nil
		r.report.OwnReboot = ""
	}
	left := r.report.LeftErr()
	if r.req.Verb.NeedsNodes {
		r.systems.ReleaseRoots(ctx, nodesWithOthers(r.nodes, r.loaded.Setup), r.report.Nodes(), r.dir.Started)
	}
	err = errors.Join(err, r.record(tfhosts.ExitCodeOf(errors.Join(err, left))))
	if text := r.report.Summary(); err == nil && text != "" {
		_, err = fmt.Fprintln(r.env.Stderr, text)
	}
	if cost := schedule.WatchCost(r.report.Nodes(), r.args.parallelism); cost > time.Minute && failed == 0 {
		advice := fmt.Sprintf("watching the services took %s, with %d hosts at a time; to deploy more at once, raise runner.parallelism", cost, r.args.parallelism)
		r.env.Events.Send(tfhosts.Event{Kind: tfhosts.EventHint, Hint: tfhosts.Say(advice)})
	}
	return errors.Join(err, left, r.showVerdicts())
}

// addHostVerdict records the verdict of a host of a circuit, and sends it as an event.
func (r *run) addHostVerdict(name string, v tfhosts.Verdict) {
	_, isNode := r.loaded.Setup.Nodes[name]
	r.env.Events.Send(r.report.AddHost(name, isNode, v))
}

// showVerdicts passes the verdicts to Config.Verdicts, or prints them.
func (r *run) showVerdicts() error {
	all := r.report.Table()
	for name, v := range r.report.Nodes() {
		if r.systems.Built(r.nodes[name].ConfigIdentity).Err != nil { // the table of the plan explains it
			all[name] = tfhosts.Verdict{Node: name, Status: v.Status, Hint: v.Hint, Started: v.Started, Ended: v.Ended}
		}
	}
	switch {
	case r.env.Verdicts != nil:
		r.env.Verdicts(all)
		return nil
	case len(all) == 0:
		return nil
	}
	r.env.Events.Phase("verdict", "")
	return r.env.Display.Verdicts(r.env.Stderr, all, nil)
}

// printOutputs prints the outputs as "tofu output -json" does, but sensitive values only with
// -show-sensitive, because the log of a CI job has this text. They come from the state that OpenTofu
// stored last.
func printOutputs(ctx context.Context, r *run) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute) // even after an interrupt
	defer cancel()
	body, err := r.session.ReadableState(ctx)
	if err != nil {
		return err
	}
	if len(body) > 0 && !json.Valid(body) {
		return errors.New("printing the outputs: the state is not valid JSON")
	}
	doc, err := outputs(gjson.GetBytes(body, "outputs"), IsFlagOn(r.args.flags, "show-sensitive", false))
	if err != nil {
		return fmt.Errorf("printing the outputs: %w", err)
	}
	if err := r.env.Display.Outputs(r.env.Stdout, doc); err != nil {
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

// nodesWithOthers adds the nodes of other groups to those of a run. They are not evaluated, but all groups share their GC roots.
func nodesWithOthers(own nodes.Set, s *tfhosts.Setup) nodes.Set {
	all := nodes.Of(s)
	maps.Copy(all, own)
	return all
}

// record adds the report to verdict.json.
func (r *run) record(code int) error {
	return workdir.UpdateRecord(r.dir.Path, r.env.Events, r.env.Fault, func(record *workdir.Record) {
		record.Run = r.dir.Run.RunID
		record.Verb = r.req.Verb.Name
		record.ExitCode = code
		record.Started = r.dir.Started
		record.NotBegun = r.report.NotBegun
		destroysAll := r.req.Verb.Name == "destroy" && !r.args.scope.IsLimited() && len(r.req.On) == 0
		if record.Hosts == nil || destroysAll {
			record.Hosts = map[string]tfhosts.Verdict{}
		}
		for _, name := range r.report.Settled {
			if record.Hosts[name].IsError() {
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
			next := record.Nodes[name]
			next.Run = record.Run
			next.Verdict = v
			if !v.OnlyKeys && !v.OnlyReboot && !slices.Contains(r.report.Skipped, name) {
				next.Identity = r.nodes[name].ConfigIdentity
				next.Built = r.systems.Built(next.Identity).Out
			}
			record.Nodes[name] = next
		}
	})
}

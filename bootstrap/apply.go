package bootstrap

import (
	"archive/zip"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/workspace"
	"fediversity.eu/tf-hosts/internal/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// applied is what an apply has done, or was going to do when it failed.
type applied struct {
	tofu.Planned
	// notBegun are the nodes of the waves and reboots that did not begin, because an earlier one failed.
	notBegun []string
	// leftOnHosts counts the removed steps whose targets had to stay.
	leftOnHosts int
}

// apply deploys what has changed and reports the verdicts. Without changes it stops after the plan:
// nothing is built, and the hosts are only asked. first is what the first cycle of a bootstrap has done.
func (s *session) apply(ctx context.Context, first applied) error {
	done, err := s.applyChanges(ctx)
	if err == nil && s.Steps != nil && s.Verb.Name == "apply" {
		if err := s.Steps.Adopt(ctx); err != nil {
			s.Events.Warn("steps", "drift cannot check some steps, because their receipts could not be written: "+err.Error())
		}
	}
	done.Nodes, done.Others = slices.Concat(first.Nodes, done.Nodes), slices.Concat(first.Others, done.Others)
	if s.Steps != nil {
		done.leftOnHosts = s.Steps.LeftOnHosts()
	}
	return s.finish(ctx, done, err)
}

// applyChanges makes a plan, or takes the saved one, builds the systems and applies the plan. If
// somebody changed the state since the plan was made, OpenTofu refuses it, and applyChanges makes a
// new one.
func (s *session) applyChanges(ctx context.Context) (applied, error) {
	plan, err := s.firstPlan(ctx)
	if err != nil || plan == "" {
		return applied{}, err
	}
	done, err := s.applyPlan(ctx, plan, s.args.flags)
	if !errors.Is(err, errStale) {
		return done, err
	}
	s.Events.Notice(planAgain)
	if s.nodesInPlan {
		if err := s.evaluateAfterAll(ctx); err != nil {
			return applied{}, err
		}
	}
	plan, changed, err := s.makePlan(ctx, s.args.flags, s.Stderr)
	if err == nil && s.args.savedPlan != "" {
		err = s.checkSaved(ctx, plan, &done.Planned)
	}
	if err == nil && !changed {
		changed, err = s.hasJobs(ctx, plan)
	}
	if err == nil && !changed {
		err = s.checkUnchanged(ctx, plan)
	}
	if err != nil || !changed {
		return applied{}, err
	}
	return s.applyPlan(ctx, plan, s.args.flags)
}

// wholePlan returns the saved plan, or makes one with the flags of the run.
func (s *session) wholePlan(ctx context.Context) (plan string, changed bool, err error) {
	if m := s.made; m != nil {
		s.args.flags = m.flags
		return m.file, m.changed, nil
	}
	if saved := s.args.savedPlan; saved != "" {
		if err := s.tofu.CheckReads(saved); err != nil {
			return "", false, err
		}
		return saved, true, errors.Join(s.followSavedInstalls(), s.tofu.RecallLogins())
	}
	if err := errors.Join(s.addInstalls(), s.addRedeploys(ctx)); err != nil {
		return "", false, err
	}
	if err := s.selectHosts(ctx); err != nil {
		return "", false, err
	}
	return s.makePlan(ctx, s.args.flags, s.Stderr)
}

// firstPlan is wholePlan, but returns "" if there is nothing to apply.
func (s *session) firstPlan(ctx context.Context) (string, error) {
	plan, changed, err := s.wholePlan(ctx)
	if err == nil && !changed {
		changed, err = s.hasJobs(ctx, plan)
	}
	if err != nil || changed || s.HealthCheck != "" {
		return plan, err
	}
	if err := s.checkUnchanged(ctx, plan); err != nil {
		return "", err
	}
	return "", errors.Join(s.applyUnchanged(ctx, plan), s.confirmSteps(ctx, false))
}

// errStale is the error of a plan that OpenTofu refused, because the state has changed. Nothing was done then.
var errStale = errors.New("the state has changed since the plan was made")

const planAgain = "the state has changed since the plan was made; planning again"

// staleHint is for a state that keeps changing.
const staleHint = "stop other runs that change this state, then run the same command again"

// applyUnchanged applies a plan without changes if OpenTofu may still have something to store: a new encryption, or the
// dependencies and lifecycle settings of the user's own resources, which decide how they are destroyed later.
func (s *session) applyUnchanged(ctx context.Context, plan string) error {
	state, mayEncrypt := s.state.Served(), s.tofu.MayEncrypt()
	if state != nil && s.Verb.Name == "apply" && (mayEncrypt || len(s.Setup.Circuits) > 0) && !s.state.HasRecordedPlan(mayEncrypt) {
		planned, err := s.readPlan(ctx, plan)
		if err == nil {
			err = s.state.RecordPlan(planned, mayEncrypt, true)
		}
		if err != nil {
			return err
		}
	}
	isOwn := func(r gjson.Result) bool {
		return r.Raw != `["terraform_data","nixos"]` && !strings.HasPrefix(r.Get("0").Str, steps.ResourcePrefix)
	}
	if state == nil || !mayEncrypt && !slices.ContainsFunc(gjson.GetBytes(state, "resources.#.[type,name,module]").Array(), isOwn) {
		return nil
	}
	return s.runApply(ctx, plan)
}

// checkSaved refuses a new plan that differs from the stale saved plan that it replaces: nobody has reviewed it, and the
// flags of the saved plan (-target, -var, -destroy) are unknown.
func (s *session) checkSaved(ctx context.Context, plan string, reviewed *tofu.Planned) error {
	planned, err := s.readPlan(ctx, plan)
	if err != nil {
		return err
	}
	if other := slices.Concat(planned.Beyond(reviewed), planned.Omits(reviewed)); len(other) > 0 {
		return s.outOfDate(other)
	}
	return nil
}

// outOfDate returns the error for a saved plan in which some resources are no longer right.
func (s *session) outOfDate(addresses []string) error {
	return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("make and review a new one, with the same flags as before", tfhosts.Cmd("plan", "-out="+s.args.operands[0])),
		fmt.Errorf("the saved plan is out of date, and a new one differs in %s", listResources(addresses)))
}

// applyPlan shows, builds and applies a plan that was made with the given flags. See rollout for waves and batches.
func (s *session) applyPlan(ctx context.Context, plan string, flags []string) (done applied, err error) {
	planned, err := s.review(ctx, plan, flags)
	if err != nil {
		return applied{}, err
	}
	done.Planned = *planned
	unbuilt := s.fleet.countUnbuilt(planned.Nodes)
	if unbuilt > 0 && unbuilt == len(planned.Nodes) && !planned.ChangesOthers() && len(s.fleet.jobs(planned)) == 0 {
		for _, c := range planned.Nodes { // they get their verdicts; applying the plan would only taint them
			s.fleet.addVerdict(s.fleet.activate(ctx, s.fleet.nodes[c.Name], wholeSystem))
		}
		return done, tfhosts.WithExit(tfhosts.ExitNodesFailed, "fix the errors above, then run the same command again", errNothingBuilds)
	}
	r, err := s.newRollout(ctx, planned, flags)
	if err != nil {
		return applied{}, err
	}
	r.show()
	question := s.Verb.Name + " as planned above?"
	if unbuilt > 0 {
		question = fmt.Sprintf("%s not build; %s the rest as planned above?", english.Plural(unbuilt, "system does", "systems do"), s.Verb.Name)
	}
	if s.Earlier != nil && s.Earlier.reviewed != nil {
		err = s.checkSecondRound(ctx, planned)
	} else {
		err = s.confirm(question, planned)
	}
	if err != nil {
		return applied{}, err
	}
	if err := s.state.RecordPlan(planned, s.tofu.MayEncrypt(), false); err != nil {
		return applied{}, err
	}
	if first := s.beforeMachines(planned); len(first) > 0 {
		err = s.destroyInOrder(ctx, plan, planned, first)
	} else {
		done, err = r.run(ctx, plan)
	}
	if err != nil || s.hostsError != nil {
		return done, err
	}
	return done, s.state.RecordPlan(planned, s.tofu.MayEncrypt(), true)
}

var errNothingBuilds = errors.New("nothing was deployed: all builds failed")

// review builds the systems of a plan and shows what it changes. flags are those of the plan.
func (s *session) review(ctx context.Context, plan string, flags []string) (*tofu.Planned, error) {
	planned, err := s.readPlan(ctx, plan)
	if err != nil {
		return nil, err
	}
	if err := s.checkWithin(planned); err != nil {
		return nil, err
	}
	if lost := tfhosts.SortedNames(s.lostMachines(planned)); len(lost) > 0 && s.changesMachines() && s.args.savedPlan == "" {
		return nil, tfhosts.WithExit(tfhosts.ExitFailed, "run the same command again; if an attribute differs in every plan, add it to ignore_changes",
			fmt.Errorf("the plan of the nodes would replace or remove the machine of %s", strings.Join(lost, ", ")))
	}
	for _, c := range planned.Others {
		if c.Action == "" || s.Setup.MachinesFile == "" {
			continue
		}
		if err := s.checkPlaceholders(c); err != nil {
			return nil, err
		}
	}
	return s.reviewPlanned(ctx, planned, flags)
}

// reviewPlanned is review for a plan that was read.
func (s *session) reviewPlanned(ctx context.Context, planned *tofu.Planned, flags []string) (*tofu.Planned, error) {
	if err := s.state.CheckPlan(planned); err != nil {
		return nil, err
	}
	for _, c := range planned.Nodes {
		if _, err := s.fleet.nodes[c.Name].Entry(); c.Deploys && !c.Unknown && errors.Is(err, tfhosts.ErrNoMachine) {
			return nil, err
		}
		if c.Deploys && !c.Unknown && c.After.NixosConf != "" && c.After.ConfigIdentity == "" { // see evaluate
			return nil, tfhosts.WithExit(tfhosts.ExitFailed, "make a plan without --on", fmt.Errorf("the plan deploys %q, whose system was not evaluated", c.Name))
		}
	}
	s.announce(planned)
	if s.Verb.Name == "apply" && s.removesServer(planned) {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("put the node back into the setup file; to remove the whole fleet, which first moves the state to this machine", tfhosts.Cmd("destroy")),
			fmt.Errorf("the plan removes %q, which runs the state server", s.Setup.Self.Node))
	}
	if err := s.showCircuits(ctx, planned, flags); err != nil {
		return nil, err
	}
	if s.nodesInPlan {
		if err := s.checkSavedNodes(ctx, planned.Nodes); err != nil {
			return nil, err
		}
	}
	s.fleet.nodes.FollowPlan(planned.Nodes)
	if err := s.compareKeys(ctx, planned.Covers); err != nil { // before the build, because a source may ask for a passphrase
		return nil, err
	}
	if err := s.checkSavedKeys(planned.Covers); err != nil {
		return nil, err
	}
	if err := s.checkHosts(ctx, planned); err != nil {
		return nil, err
	}
	if err := s.followSavedReboots(ctx, planned); err != nil {
		return nil, err
	}
	if err := s.fleet.build(ctx, planned.Nodes); err != nil {
		return nil, err
	}
	return planned, s.fleet.show(ctx, planned, flags)
}

// runApply applies a plan, and confirms the logins that its steps may have changed.
func (s *session) runApply(ctx context.Context, plan string) error {
	_, err := s.applyFile(ctx, plan, s.args.parallelism)
	return errors.Join(err, s.confirmSteps(ctx, err == nil))
}

// applyFile applies a plan whose systems are built. The nodes are deployed in this process, see deploySocket.
func (s *session) applyFile(ctx context.Context, plan string, parallelism int) (progress tofu.Progress, err error) {
	if err := s.tofu.CheckReads(plan); err != nil {
		return progress, err
	}
	deploys, err := listenForDeploys(ctx, s.fleet.deploy)
	if err != nil {
		return progress, err
	}
	if err := s.Fault.At("apply"); err != nil {
		return progress, errors.Join(err, deploys.Close())
	}
	s.Events.Step("apply", "applying")
	writes, verdicts := s.state.StoredCount(), len(s.fleet.allVerdicts())
	var stream bytes.Buffer
	failure := s.tofu.Apply(ctx, workspace.ApplyOptions{
		Plan: plan, Lineage: gjson.GetBytes(s.state.Served(), "lineage").Str, Socket: deploys.path,
		Flags: slices.DeleteFunc(slices.Clone(s.args.flags), plansOnly), Parallelism: parallelism,
		JSONInto: io.MultiWriter(&stream, cmp.Or[io.Writer](s.jsonInto, io.Discard)),
	})
	err = errors.Join(deploys.Close(), s.Fault.At("apply.done")) // waits for deploys that OpenTofu left running
	serr := s.state.SaveRejected()
	if failure != nil || err != nil || serr != nil {
		progress = tofu.ReadProgress(stream.Bytes())
	}
	if serr != nil || failure == nil {
		return progress, errors.Join(err, serr)
	}
	nothingDone := err == nil && ctx.Err() == nil && s.state.StoredCount() == writes && len(s.fleet.allVerdicts()) == verdicts
	if nothingDone && isStale(plan, s.state.Served()) {
		return progress, tfhosts.WithExit(tfhosts.ExitFailed, staleHint, errStale)
	}
	return progress, errors.Join(err, s.explain(ctx, failure))
}

// stateNote is the entry of an encrypted plan with the lineage and serial of its state. It only decides whether a plan that
// OpenTofu has refused is replaced.
const stateNote = "tf-hosts-state"

// version returns the lineage and serial of a state.
func version(state []byte) string {
	return fmt.Sprint(gjson.GetBytes(state, "lineage").Str, " ", gjson.GetBytes(state, "serial").Int())
}

// noteState adds the stateNote to a new plan that may be encrypted.
func (s *session) noteState(plan string) error {
	if !s.tofu.MayEncrypt() {
		return nil
	}
	return s.tofu.AddNote(plan, stateNote, version(s.state.Served()))
}

// isStale reports whether a plan was made for a different state than the current one. If it cannot tell, OpenTofu's own error
// explains the failure.
func isStale(plan string, current []byte) bool {
	r, err := zip.OpenReader(plan)
	if err != nil {
		noted := ""
		return workspace.ReadNote(plan, stateNote, &noted) == nil && noted != "" && noted != version(current)
	}
	defer r.Close()
	planned, err := fs.ReadFile(r, "tfstate")
	return err == nil && current != nil && version(planned) != version(current)
}

package bootstrap

import (
	"archive/zip"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// applied is what an apply has done, or was going to do when it failed.
type applied struct {
	tofu.Planned
	// notBegun are the nodes of the waves that did not begin, because an earlier one failed.
	notBegun []string
}

// apply deploys what has changed and reports the verdicts. Without changes it stops after the plan:
// nothing is built, and no node is contacted. first is what the first cycle of a bootstrap has done.
func (s *session) apply(ctx context.Context, first applied) error {
	done, err := s.applyChanges(ctx)
	done.Nodes, done.Others = slices.Concat(first.Nodes, done.Nodes), slices.Concat(first.Others, done.Others)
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
	plan = s.tofu.newPlan("again")
	changed, err := s.tofu.plan(ctx, plan, s.args.flags, s.Stderr)
	if err == nil && !changed {
		err = s.fleet.show(ctx, &tofu.Planned{}, s.args.flags)
	}
	if err != nil || !changed {
		return applied{}, err
	}
	if s.args.savedPlan != "" {
		if err := s.checkReviewed(ctx, plan, done.Planned); err != nil {
			return applied{}, err
		}
	}
	return s.applyPlan(ctx, plan, s.args.flags)
}

// firstPlan returns the saved plan, or makes one. It returns "" if there is nothing to apply.
func (s *session) firstPlan(ctx context.Context) (string, error) {
	if saved := s.args.savedPlan; saved != "" {
		if err := s.tofu.checkReads(saved); err != nil {
			return "", err
		}
		return saved, s.tofu.recallLogins()
	}
	if err := s.addRedeploys(ctx); err != nil {
		return "", err
	}
	if err := s.leaveOutUnreachable(ctx); err != nil {
		return "", err
	}
	plan := s.tofu.newPlan("")
	changed, err := s.tofu.plan(ctx, plan, s.args.flags, s.Stderr)
	if err != nil || changed {
		return plan, err
	}
	return "", errors.Join(s.fleet.show(ctx, &tofu.Planned{}, s.args.flags), s.encryptAgain(ctx, plan))
}

// errStale is the error of a plan that OpenTofu refused, because the state has changed. Nothing was done then.
var errStale = errors.New("the state has changed since the plan was made")

const planAgain = "the state has changed since the plan was made; planning again"

// staleHint is for a state that keeps changing.
const staleHint = "stop other runs that change this state, then run the same command again"

// encryptAgain applies a plan without changes if TF_ENCRYPTION is set: OpenTofu then stores the
// state again if it is not encrypted yet, or with an old key.
func (s *session) encryptAgain(ctx context.Context, plan string) error {
	encrypts := slices.ContainsFunc(s.Environ, func(kv string) bool {
		value, ok := strings.CutPrefix(kv, "TF_ENCRYPTION=")
		return ok && value != ""
	})
	if s.state.Served() == nil || !encrypts {
		return nil
	}
	return s.runApply(ctx, plan)
}

// checkReviewed refuses a new plan that does more than the stale saved plan that it replaces, or something
// else: nobody has reviewed that, and the flags of the saved plan (-target, -destroy) are unknown.
func (s *session) checkReviewed(ctx context.Context, plan string, reviewed tofu.Planned) error {
	planned, err := s.tofu.readPlan(ctx, plan)
	if err != nil {
		return err
	}
	more := beyond(reviewed.Nodes, planned.Nodes)
	seen := map[string]tofu.Change{}
	for _, c := range reviewed.Others {
		seen[c.Address] = c
	}
	for _, c := range planned.Others {
		if c.Action != "" && !c.Continues(seen[c.Address]) {
			more = append(more, c.Address)
		}
	}
	if len(more) == 0 {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("make and review a new one", tfhosts.Cmd("plan", "-out="+s.args.operands[0])),
		fmt.Errorf("the saved plan is out of date, and a new one would make other changes to %s", strings.Join(more, ", ")))
}

// beyond returns the names of the nodes whose changes are not among the reviewed ones.
func beyond(reviewed, changes []tofu.NodeChange) []string {
	var more []string
	for _, c := range changes {
		same := func(r tofu.NodeChange) bool {
			return r.Name == c.Name && r.Deploys == c.Deploys && r.Leaves == c.Leaves && r.After == c.After
		}
		if !slices.ContainsFunc(reviewed, same) {
			more = append(more, c.Name)
		}
	}
	return more
}

// applyPlan shows, builds and applies a plan that was made with the given flags. If it changes
// nodes of several waves, it applies one wave after the other.
func (s *session) applyPlan(ctx context.Context, plan string, flags []string) (done applied, err error) {
	planned, err := s.review(ctx, plan, flags)
	if err != nil {
		return applied{}, err
	}
	done.Planned = *planned
	unbuilt := s.fleet.countUnbuilt(planned.Nodes)
	if unbuilt > 0 && unbuilt == len(planned.Nodes) && !planned.ChangesOthers() {
		for _, c := range planned.Nodes { // they get their verdicts; applying the plan would only taint them
			s.fleet.addVerdict(s.fleet.activate(ctx, s.fleet.nodes[c.Name]))
		}
		return done, tfhosts.WithExit(tfhosts.ExitNodesFailed, "fix the errors above, then run the same command again", errNothingBuilds)
	}
	question := s.Verb.Name + " as planned above?"
	if unbuilt > 0 {
		question = fmt.Sprintf("%s not build; %s the rest as planned above?", english.Plural(unbuilt, "system does", "systems do"), s.Verb.Name)
	}
	if err := s.confirm(question); err != nil {
		return applied{}, err
	}
	if stages := stagesOf(s.waves, planned.Nodes); len(stages) > 1 {
		return s.applyStages(ctx, stages, planned, flags)
	}
	return done, s.runApply(ctx, plan)
}

var errNothingBuilds = errors.New("nothing was deployed: all builds failed")

// review builds the systems of a plan and shows what it changes. flags are those of the plan.
func (s *session) review(ctx context.Context, plan string, flags []string) (*tofu.Planned, error) {
	planned, err := s.tofu.readPlan(ctx, plan)
	if err != nil {
		return nil, err
	}
	if s.Steps != nil {
		s.Steps.SetTakenOver(planned.TakenOver())
	}
	for _, c := range planned.Nodes {
		if c.Leaves && s.Verb.Name == "apply" && s.Setup.Self != nil && c.Name == s.Setup.Self.Node {
			return nil, tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("put the node back into the setup file; to remove the whole fleet, which first moves the state to this machine", tfhosts.Cmd("destroy")),
				fmt.Errorf("the plan removes %q, which runs the state server", c.Name))
		}
	}
	if err := s.tofu.showCircuits(planned); err != nil {
		return nil, err
	}
	s.fleet.nodes.FollowPlan(planned.Nodes)
	if err := s.fleet.build(ctx, planned.Nodes); err != nil {
		return nil, err
	}
	return planned, s.fleet.show(ctx, planned, flags)
}

// ErrDeclined is returned if the operator does not confirm a plan.
var ErrDeclined = errors.New("not confirmed; nothing was changed")

// confirm asks the user a question if Config.Ask is set. It returns ErrDeclined if the user says no
// or gives no answer.
func (s *session) confirm(question string) error {
	if s.Ask == nil || s.args.autoApprove {
		return nil
	}
	ok, err := s.Ask(question)
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", err, ErrDeclined)
	case !ok:
		return ErrDeclined
	}
	return nil
}

// runApply applies a plan whose systems are built. The nodes are deployed in this process, see deploySocket.
func (s *session) runApply(ctx context.Context, plan string) error {
	if err := s.tofu.checkReads(plan); err != nil {
		return err
	}
	deploys, err := listenForDeploys(ctx, s.fleet.deploy)
	if err != nil {
		return err
	}
	if err := s.Fault.At("apply"); err != nil {
		return errors.Join(err, deploys.Close())
	}
	s.Events.Step("apply", "applying")
	writes, verdicts := s.state.StoredCount(), len(s.fleet.allVerdicts())
	args := []string{"apply", "-input=false", s.args.lockTimeout, s.args.parallelism}
	if s.args.json {
		args = append(args, "-json")
	}
	code, err := s.tofu.run(ctx, command{args: append(args, plan), stdout: s.Stderr, env: []string{"TF_HOSTS_SOCK=" + deploys.path}})
	err = errors.Join(err, deploys.Close(), s.Fault.At("apply.done")) // waits for deploys that OpenTofu left running
	if serr := s.state.SaveRejected(); serr != nil || code == 0 {
		return errors.Join(err, serr)
	}
	nothingDone := err == nil && ctx.Err() == nil && s.state.StoredCount() == writes && len(s.fleet.allVerdicts()) == verdicts
	if nothingDone && isStale(plan, s.state.Served()) {
		return tfhosts.WithExit(tfhosts.ExitFailed, staleHint, errStale)
	}
	return errors.Join(err, s.tofu.failure(ctx, "apply", code))
}

// isStale reports whether a plan was made for a different state than the current one.
func isStale(plan string, current []byte) bool {
	r, err := zip.OpenReader(plan)
	if err != nil {
		return false // OpenTofu's own error explains it
	}
	defer r.Close()
	planned, err := fs.ReadFile(r, "tfstate")
	if err != nil || current == nil {
		return false
	}
	was, is := gjson.GetManyBytes(planned, "lineage", "serial"), gjson.GetManyBytes(current, "lineage", "serial")
	return was[0].Str != is[0].Str || was[1].Int() != is[1].Int()
}

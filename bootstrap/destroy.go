package bootstrap

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workspace"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// destroy removes the graph, or the part that the flags select. If the backend of the state may go with it, the state
// leaves the backend first.
func (s *session) destroy(ctx context.Context) (err error) {
	mayLose := s.servesItself() && s.state.CanDetach()
	if s.state.Place == state.InFile || mayLose && (s.Setup.Self == nil || !slices.ContainsFunc(s.args.flags, narrows)) {
		return s.destroyWithBackend(ctx, false)
	}
	if err := s.connectTofu(ctx); err != nil {
		return err
	}
	if !mayLose {
		return s.applyDestroy(ctx)
	}
	// Only a plan knows what depends on the targets. Any resource of the user may be the server's machine, disk or route.
	plan := s.args.savedPlan
	if plan == "" {
		if plan, _, err = s.makePlan(ctx, s.args.flags, nil); err != nil {
			return err
		}
	}
	planned, err := s.readPlan(ctx, plan)
	if err != nil {
		return err
	}
	if !s.removesServer(planned) && len(ownLosses(planned)) == 0 {
		return s.applyDestroy(ctx)
	}
	if err := s.disconnectTofu(); err != nil {
		return err
	}
	return s.destroyWithBackend(ctx, !s.removesServer(planned))
}

// applyDestroy applies the destroy, and removes the destroyed machines from their file, also after a failure. It taints
// the nodes that stay without their machines, because the next machine may get the same ID, address and host key.
func (s *session) applyDestroy(ctx context.Context) error {
	err := s.apply(ctx, applied{})
	if s.Setup.MachinesFile == "" || errors.Is(err, ErrDeclined) {
		return err
	}
	ctx, before := context.WithoutCancel(ctx), s.Setup.Machines
	if serr := s.syncMachines(ctx); serr != nil {
		return errors.Join(err, serr)
	}
	gone := slices.DeleteFunc(tfhosts.SortedNames(before), func(name string) bool { return before[name].ID == s.Setup.Machines[name].ID })
	return errors.Join(err, s.taintNodes(ctx, gone))
}

// destroyNote is the entry of a saved destroy plan with the flags that selected its resources.
const destroyNote = "tf-hosts-destroy"

// selectsResources reports whether a flag belongs into the destroyNote.
func selectsResources(flag string) bool { return narrows(flag) || strings.HasPrefix(flag, "-refresh=") }

// noteDestroy adds the destroyNote to a saved plan, if it destroys a graph with machines.
func (s *session) noteDestroy(plan string) error {
	if s.Setup.MachinesFile == "" || !IsFlagOn(s.args.flags, "destroy", false) {
		return nil
	}
	return s.tofu.AddNote(plan, destroyNote, append([]string{"-destroy"}, slices.DeleteFunc(slices.Clone(s.args.flags), func(f string) bool { return !selectsResources(f) })...))
}

// followSavedDestroy turns the apply of a saved destroy plan into a destroy, which moves the state first and keeps the order.
func (c *Config) followSavedDestroy(args *arguments) error {
	var flags []string
	if c.Setup.MachinesFile == "" || args.savedPlan == "" {
		return nil
	}
	if err := workspace.ReadNote(args.savedPlan, destroyNote, &flags); err != nil || flags == nil {
		return err
	}
	c.Verb, _ = tfhosts.LookupVerb("destroy")
	c.Bootstrap = false
	args.flags = append(args.flags, slices.DeleteFunc(flags, func(f string) bool { return !selectsResources(f) })...)
	return nil
}

// beforeMachines returns the -target flags of what a destroy removes in its first round: nodes and steps need their
// machines, but have no edge to them. It returns nil if one round is enough.
func (s *session) beforeMachines(planned *tofu.Planned) []string {
	if s.Verb.Name != "destroy" || s.Setup.MachinesFile == "" || len(ownLosses(planned)) == 0 {
		return nil
	}
	flags := targets(namesOf(planned.Nodes))
	for _, c := range planned.Others {
		if isStep(c) && c.Action == "delete" {
			flags = append(flags, "-target="+c.Address)
		}
	}
	return flags
}

// destroyInOrder applies a reviewed destroy plan in two rounds: the targets in first with everything that depends on them,
// and then the rest.
func (s *session) destroyInOrder(ctx context.Context, plan string, reviewed *tofu.Planned, first []string) error {
	flags := s.args.flags
	current, err := s.state.Read(ctx)
	if err != nil {
		return err
	}
	if s.args.savedPlan != "" {
		variables, err := s.savedVariables(reviewed, map[string]any{})
		if err != nil {
			return err
		}
		if isStale(plan, current) {
			return tfhosts.WithExit(tfhosts.ExitFailed, staleHint, errStale)
		}
		flags = append(slices.Clip(flags), variables)
	}
	if current, err = s.tofu.Readable(ctx, current); err != nil {
		return err
	}
	if hasMoves(reviewed, current) {
		if err := s.storeRefresh(ctx); err != nil {
			return err
		}
	}
	approved := map[string]string{}
	for _, c := range reviewed.Others {
		approved[c.Address] = c.Action + c.Managed()
	}
	for _, own := range [][]string{append(first, flagsFor(nil, flags)...), flags} {
		if err := s.Fault.At("destroy.round"); err != nil {
			return err
		}
		plan, planned, err := s.planQuietly(ctx, own)
		if err != nil {
			return err
		}
		more := planned.Beyond(reviewed)
		for _, c := range planned.Others { // the first round may have changed attributes, such as the volumes of a machine
			if approved[c.Address] == c.Action+c.Managed() {
				more = slices.DeleteFunc(more, func(address string) bool { return address == c.Address })
			}
		}
		if len(more) > 0 {
			return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("to review a new plan", tfhosts.Cmd("destroy")),
				fmt.Errorf("the destroy now differs from the approved plan in %s", listResources(more)))
		}
		if err := s.runApply(ctx, plan); err != nil {
			return err
		}
	}
	return nil
}

// hasMoves reports whether a destroy plan has a resource at an address that the state does not have. Unlike other plans,
// it does not name the old address.
func hasMoves(planned *tofu.Planned, state []byte) bool {
	stored := map[string]bool{}
	for _, r := range gjson.GetBytes(state, "resources").Array() {
		name := strings.TrimPrefix(r.Get("module").Str+"."+r.Get("type").Str+"."+r.Get("name").Str, ".")
		for _, i := range r.Get("instances").Array() {
			stored[strings.TrimSuffix(name+"["+i.Get("index_key").Raw+"]", "[]")] = true
		}
	}
	return slices.ContainsFunc(planned.Resources(), func(c tofu.Change) bool { return !stored[c.Address] })
}

// savedVariables returns a flag that gives new plans the variables of a saved plan, in addition to values.
func (s *session) savedVariables(saved *tofu.Planned, values map[string]any) (flag string, err error) {
	for input, value := range saved.Inputs {
		if name, ok := strings.CutPrefix(input, "var."); ok && value != nil && !strings.Contains(name, ".") { // not a file such as var.tf
			values[name] = value
		}
	}
	text, err := json.Marshal(values)
	if err != nil {
		return "", fmt.Errorf("reading the variables of the saved plan: %w", err)
	}
	file, err := s.tofu.Spool(bytes.NewReader(text), ".tfvars.json")
	return "-var-file=" + file, err
}

// removesServer reports whether a plan removes the node that runs the state server.
func (s *session) removesServer(planned *tofu.Planned) bool {
	return s.Setup.Self != nil && slices.ContainsFunc(planned.Nodes, func(c tofu.NodeChange) bool { return c.Leaves && c.Name == s.Setup.Self.Node })
}

// destroyWithBackend destroys a graph together with the backend of its state. The state is moved to
// the working directory first, and stays there, unless the node of the backend stays and still answers.
func (s *session) destroyWithBackend(ctx context.Context, nodeStays bool) (err error) {
	unlock := func() error { return nil }
	detaches := s.state.Place != state.InFile
	if detaches {
		if unlock, err = s.state.Detach(ctx); err != nil {
			return err
		}
	}
	before := s.Setup.Machines
	if err = s.connectTofu(ctx); err == nil {
		err = s.applyDestroy(ctx)
	}
	// A cloud may take some time to stop a machine that it has deleted.
	if self := s.Setup.Self; self != nil && before[self.Node].ID != s.Setup.Machines[self.Node].ID {
		nodeStays = false
	}
	if errors.Is(err, ErrDeclined) && detaches {
		err, nodeStays = errors.Join(err, s.state.Reattach()), false
	}
	if uerr := unlock(); uerr != nil {
		s.Events.Notice(fmt.Sprintf("could not release the lock on the backend, which is normal if the backend no longer runs: %v", uerr))
	} else if nodeStays { // even after a failure, because colleagues would go on with the old copy
		return errors.Join(err, s.returnState(context.WithoutCancel(ctx)))
	}
	if code := tfhosts.ExitCodeOf(err); code != tfhosts.ExitOK && code != tfhosts.ExitChanges { // -detailed-exitcode
		return err
	}
	return errors.Join(err, s.state.CheckSuperseded(ctx))
}

// returnState moves the state back to a backend that has survived a destroy.
func (s *session) returnState(ctx context.Context) error {
	err := s.disconnectTofu()
	if err == nil {
		_, err = s.state.BeginFirstCycle() // so that a bootstrap can finish an interrupted move
	}
	if err == nil {
		err = s.state.SendToBackend(ctx)
	}
	if err == nil {
		err = s.state.FinishMove()
	}
	return tfhosts.WithExit(tfhosts.ExitSalvage, tfhosts.Advise("to move the state back to its server", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")), err)
}

package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// destroy removes a scope. If the backend of the state may go with it, the state leaves the backend first.
func (r *run) destroy(ctx context.Context, scope fleet.Scope) (err error) {
	mayLose := r.servesItself() && r.state.CanDetach()
	if r.state.Place == state.InFile || mayLose && (r.Setup.Self == nil || !scope.IsLimited()) {
		return r.destroyWithBackend(ctx, scope, false)
	}
	if !mayLose {
		return r.applyDestroy(ctx, scope)
	}
	// Only a plan knows what depends on the targets. Any resource of the user may be the server's machine, disk or route.
	if err := r.connect(ctx); err != nil {
		return err
	}
	var planned *tofu.Planned
	if r.args.savedPlan != "" {
		planned, err = r.tofu.ReadPlan(ctx, r.args.savedPlan)
	} else {
		planned, err = r.plan(ctx, planning{scope: scope})
	}
	if err != nil {
		return r.explain(ctx, err)
	}
	if !removesServer(r.Setup, planned) && !slices.ContainsFunc(planned.Others, machines.Destroys) {
		return r.applyDestroy(ctx, scope)
	}
	if err := r.disconnect(); err != nil {
		return err
	}
	return r.destroyWithBackend(ctx, scope, !removesServer(r.Setup, planned))
}

func (r *run) applyDestroy(ctx context.Context, scope fleet.Scope) error {
	err := r.apply(ctx, scope)
	if r.isConnected && !errors.Is(err, ErrDeclined) {
		err = errors.Join(err, r.machines.afterDestroy(context.WithoutCancel(ctx)))
	}
	return r.finish(ctx, err)
}

// destroysMoved reports whether a destroy plan has a resource at an address that the state does not have. Unlike other plans,
// it does not name the old address.
func destroysMoved(planned *tofu.Planned, state []byte) bool {
	stored := map[string]bool{}
	for _, r := range gjson.GetBytes(state, "resources").Array() {
		name := strings.TrimPrefix(r.Get("module").Str+"."+r.Get("type").Str+"."+r.Get("name").Str, ".")
		for _, i := range r.Get("instances").Array() {
			stored[strings.TrimSuffix(name+"["+i.Get("index_key").Raw+"]", "[]")] = true
		}
	}
	return slices.ContainsFunc(planned.Resources(), func(c tofu.Change) bool { return !stored[c.Address] })
}

// destroyWithBackend destroys a graph together with the backend of its state. The state is moved to
// the working directory first, and stays there, unless the node of the backend stays and still answers.
func (r *run) destroyWithBackend(ctx context.Context, scope fleet.Scope, nodeStays bool) (err error) {
	unlock := func() error { return nil }
	detaches := r.state.Place != state.InFile
	if detaches {
		if unlock, err = r.state.Detach(ctx); err != nil {
			return err
		}
	}
	before := r.Setup.Machines
	err = r.applyDestroy(ctx, scope)
	// A cloud may take some time to stop a machine that it has deleted.
	if self := r.Setup.Self; self != nil && before[self.Node].ID != r.Setup.Machines[self.Node].ID {
		nodeStays = false
	}
	if errors.Is(err, ErrDeclined) && detaches {
		err, nodeStays = errors.Join(err, r.state.Reattach()), false
	}
	if uerr := unlock(); uerr != nil {
		r.Events.Notice(fmt.Sprintf("could not release the lock on the backend, which is normal if the backend no longer runs: %v", uerr))
	} else if nodeStays { // even after a failure, because colleagues would go on with the old copy
		return errors.Join(err, r.returnState(context.WithoutCancel(ctx)))
	}
	if code := tfhosts.ExitCodeOf(err); code != tfhosts.ExitOK && code != tfhosts.ExitChanges { // -detailed-exitcode
		return err
	}
	return errors.Join(err, r.state.CheckSuperseded(ctx))
}

// returnState moves the state back to a backend that has survived a destroy.
func (r *run) returnState(ctx context.Context) error {
	err := r.disconnect()
	if err == nil {
		_, err = r.state.BeginFirstCycle() // so that a bootstrap can finish an interrupted move
	}
	if err == nil {
		err = r.state.SendToBackend(ctx)
	}
	if err == nil {
		err = r.state.FinishMove()
	}
	return tfhosts.WithExit(tfhosts.ExitSalvage, tfhosts.Advise("to move the state back to its server", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")), err)
}

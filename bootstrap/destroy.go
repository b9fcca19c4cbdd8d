package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// destroy removes a scope. If the backend of the state may go with it, the state leaves the backend first.
func (r *run) destroy(ctx context.Context, scope fleet.Scope) (err error) {
	mayLose := r.servesItself() && r.state.CanDetach()
	coversServer := r.loaded.Setup.Self == nil || !scope.IsLimited() // or may cover it, and no plan can show that
	if r.state.Place == state.InFile || mayLose && coversServer {
		return r.destroyWithBackend(ctx, scope, false)
	}
	if !mayLose {
		return r.applyDestroy(ctx, scope)
	}
	// Only a plan knows what depends on the targets. Any resource of the user may be the server's machine, disk or route.
	if err := r.session.Connect(ctx); err != nil {
		return err
	}
	var planned *tofu.Planned
	if r.args.savedPlan != "" {
		planned, err = r.tofu.ReadPlan(ctx, r.args.savedPlan)
	} else {
		planned, err = r.session.Plan(ctx, session.Planning{Scope: scope})
	}
	if err != nil {
		return r.session.Explain(ctx, err)
	}
	if !removesServer(r.loaded.Setup, planned) && !slices.ContainsFunc(planned.Others, machines.Destroys) {
		return r.applyDestroy(ctx, scope)
	}
	if err := r.session.Disconnect(); err != nil {
		return err
	}
	return r.destroyWithBackend(ctx, scope, !removesServer(r.loaded.Setup, planned))
}

func (r *run) applyDestroy(ctx context.Context, scope fleet.Scope) error {
	var before []byte
	var err error
	if len(r.loaded.Setup.Machines) > 0 {
		if before, err = r.session.ReadableState(ctx); err != nil {
			return err
		}
	}
	err = r.apply(ctx, scope)
	if r.session.IsConnected() && !errors.Is(err, approval.ErrDeclined) {
		err = errors.Join(err, r.machines.AfterDestroy(context.WithoutCancel(ctx), before))
	}
	return r.finish(ctx, err)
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
	before := r.loaded.Setup.Machines
	err = r.applyDestroy(ctx, scope)
	if _, isUnfinished := errors.AsType[*tofu.ExitError](err); isUnfinished && detaches { // the fleet still exists, so colleagues go on
		nodeStays = true
	}
	// A cloud may take some time to stop a machine that it has deleted.
	if self := r.loaded.Setup.Self; self != nil && before[self.Node].ID != r.loaded.Setup.Machines[self.Node].ID {
		nodeStays = false
	}
	if detaches {
		if isAttached, failure := r.state.Reattach(ctx); isAttached || failure != nil {
			return errors.Join(err, failure, unlock())
		}
	}
	if uerr := unlock(); uerr != nil {
		r.env.Events.Notice(fmt.Sprintf("could not release the lock on the backend, which is normal if the backend no longer runs: %v", uerr))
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
	err := r.session.Disconnect()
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

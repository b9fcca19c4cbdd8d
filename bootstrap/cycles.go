package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/rollout"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A bootstrap deploys a graph whose backend does not exist yet, because the graph deploys it. The first cycle works on a state in
// the working directory. When the backend answers, a stage moves the state there, and the second cycle deploys the rest. After an
// interrupt, the same command continues where it stopped.

// beginCycles begins or continues a bootstrap, and returns the scope with the node of the state server. It does nothing in other runs.
func beginCycles(ctx context.Context, r *run, scope fleet.Scope) (fleet.Scope, error) {
	if r.state.Place == state.Unmoved { // the first cycle is done
		return scope, moveState(ctx, r, nil)
	}
	if r.state.Place != state.NoBackend {
		return scope, nil
	}
	r.env.Events.Phase("cycle 1/2", "applying with a local state")
	isResumed, err := r.state.BeginFirstCycle()
	if err != nil || r.loaded.Setup.Self == nil {
		return scope, err
	}
	server := r.loaded.Setup.Self.Node
	if !scope.HasResources() {
		if err := checkServerReady(r, nil); err != nil {
			return scope, err
		}
	}
	if !isResumed || r.args.savedPlan != "" {
		return scope, nil
	}
	stored, err := r.session.StoredNodes(ctx)
	if err != nil {
		return scope, err
	}
	if n, isStored := stored[server]; !isStored || n.Tainted || n.Triggers.ConfigIdentity != r.nodes[server].ConfigIdentity {
		return scope, nil
	}
	if answers, err := r.state.BackendAnswers(ctx); err != nil || answers {
		return scope, err
	}
	r.env.Events.Notice("the state server does not answer, although its node has been deployed; deploying the node again")
	return scope.Replacing(tfhosts.NodeAddress(server)), nil
}

// withServer returns a scope with the node of the state server, if a bootstrap has to deploy it.
func withServer(r *run, scope fleet.Scope) fleet.Scope {
	if r.state.Place != state.NoBackend || r.loaded.Setup.Self == nil {
		return scope
	}
	server := r.loaded.Setup.Self.Node
	if scope.Only != nil && !slices.Contains(scope.Only.Nodes, server) {
		return scope.With(fleet.Selection{Nodes: append(slices.Clip(scope.Only.Nodes), server)})
	}
	if len(scope.Targets)+len(scope.TargetFiles) > 0 {
		scope.Targets = append(slices.Clip(scope.Targets), tfhosts.NodeAddress(server))
	}
	return scope
}

// checkServerReady returns an error if cycle 1 cannot deploy the state server, because its machine is missing or silent.
func checkServerReady(r *run, deferred map[string]tfhosts.Verdict) error {
	self := r.loaded.Setup.Self
	if self == nil || r.state.Place != state.NoBackend {
		return nil
	}
	if _, isDeferred := deferred[self.Node]; !isDeferred && !r.loaded.Setup.Nodes[self.Node].AwaitsMachine {
		return nil
	}
	hint := tfhosts.Advise("the state is safe on this machine; to continue, apply again with", tfhosts.Variable("BOOTSTRAP")).Advise("to remove the machines", tfhosts.Cmd("destroy"))
	return tfhosts.WithExit(tfhosts.ExitNodesFailed, hint, fmt.Errorf("no node was deployed, because the machine of %q, which runs the state server, is not ready", self.Node))
}

// endFirstCycle applies a stage of the kind Move.
func (r *run) endFirstCycle(ctx context.Context, out *rollout.Rollout, p *proposal.Proposal) error {
	if err := r.leaveSavedPlan(ctx, p); err != nil {
		return err
	}
	deployed := p.ScopeAfter(out.Progress.Applied)
	if r.loaded.Setup.Self != nil {
		deployed = deployed.With(fleet.Selection{Nodes: []string{r.loaded.Setup.Self.Node}})
	} else if err := out.EndPartialPlans(ctx); err != nil {
		return err
	}
	if err := r.session.Disconnect(); err != nil {
		return err
	}
	if err := r.state.AwaitBackend(ctx); err != nil {
		return err
	}
	return moveState(ctx, r, &deployed)
}

// moveState moves the state to its backend. If deployed is not nil, the plan of that scope must be as empty there as it was here.
func moveState(ctx context.Context, r *run, deployed *fleet.Scope) error {
	if err := r.state.SendToBackend(ctx); err != nil {
		return err
	}
	if err := r.session.Connect(ctx); err != nil {
		return err
	}
	if deployed != nil {
		if err := r.env.Fault.At("migrate.plan"); err != nil {
			return err
		}
		planned, err := r.session.Plan(ctx, session.Planning{Scope: *deployed, Text: r.env.Stderr, NeedsDetails: session.NoDetails})
		if err != nil {
			return err
		}
		if planned.HasChanges {
			return tfhosts.WithExit(tfhosts.ExitFailed, "check the plan above; if its changes are correct, run the same command again to apply them",
				errors.New("the plan was empty before the state moved to the backend, but now shows changes"))
		}
	}
	if err := r.state.FinishMove(); err != nil {
		return err
	}
	r.env.Events.Phase("cycle 2/2", "applying with the state on "+r.state.Address())
	return nil
}

// checkServerMachine refuses a plan that replaces or removes the machine of the state server. names are the nodes whose
// machines the plan replaces or removes. Until the state has moved there, the machine is like any other, so that a
// bootstrap can replace one that does not boot.
func checkServerMachine(r *run, names []string) error {
	switch self := r.loaded.Setup.Self; {
	case r.state.Place == state.NoBackend, r.state.Place == state.InFile:
	case self != nil && slices.Contains(names, self.Node):
		return tfhosts.WithExit(tfhosts.ExitUsage,
			tfhosts.Advise("undo the change; to replace the machine, first destroy it, which moves the state to this machine", tfhosts.Cmd("destroy", "-target=ADDRESS")).
				Advise("then", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")),
			fmt.Errorf("the plan replaces or removes the machine of %q, which runs the state server", self.Node))
	case self == nil && r.req.SelfBackend && len(names) > 0:
		return tfhosts.WithExit(tfhosts.ExitUsage, "set self_backend to the node that runs the state server",
			fmt.Errorf("the plan replaces or removes the machine of %s, which may run the state server", proposal.List(names)))
	}
	return nil
}

// checkSecondFleet refuses an empty state if the file has machines: their state is with a colleague whose bootstrap has
// not finished, or on a server that does not answer. An apply would create them again, and a destroy would forget them.
func checkSecondFleet(ctx context.Context, r *run) error {
	changesMachines := len(r.loaded.Setup.Machines) > 0 && (r.req.Verb.Name == "apply" || r.req.Verb.Name == "destroy")
	mayBeEmpty := r.req.AllowLost || r.state.Place == state.InFile
	if !changesMachines || !r.servesItself() || mayBeEmpty {
		return nil
	}
	body, err := r.session.ReadableState(ctx)
	if err != nil || gjson.GetBytes(body, "resources.#").Int() > 0 || gjson.GetBytes(body, "outputs.machines").Exists() {
		return err
	}
	return tfhosts.WithExit(tfhosts.ExitLostState, "finish the bootstrap on the machine that began it; if these machines no longer exist, delete the file",
		fmt.Errorf("refusing to run %s: found no state for the machines in %s", r.req.Verb.Name, r.loaded.Setup.MachinesFile))
}

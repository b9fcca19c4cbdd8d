package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A bootstrap deploys a graph whose backend does not exist yet, because the graph deploys it. The first cycle works on a state in
// the working directory. When the backend answers, a stage moves the state there, and the second cycle deploys the rest. After an
// interrupt, the same command continues where it stopped.

// beginCycles begins or continues a bootstrap, and returns the scope with the node of the state server. It does nothing in other runs.
func beginCycles(ctx context.Context, g *graph, scope fleet.Scope) (fleet.Scope, error) {
	if g.state.Place == state.Unmoved { // the first cycle is done
		return scope, moveState(ctx, g, nil)
	}
	if g.state.Place != state.NoBackend {
		return scope, nil
	}
	g.Events.Phase("cycle 1/2", "applying with a local state")
	isResumed, err := g.state.BeginFirstCycle()
	if err != nil || g.Setup.Self == nil {
		return scope, err
	}
	server := g.Setup.Self.Node
	if !scope.HasResources() {
		if err := checkServerReady(g, nil); err != nil {
			return scope, err
		}
	}
	if !isResumed || g.args.savedPlan != "" {
		return scope, nil
	}
	stored, err := g.storedNodes(ctx)
	if err != nil {
		return scope, err
	}
	if n, isStored := stored[server]; !isStored || n.Tainted || n.Triggers.ConfigIdentity != g.nodes[server].ConfigIdentity {
		return scope, nil
	}
	if answers, err := g.state.BackendAnswers(ctx); err != nil || answers {
		return scope, err
	}
	g.Events.Notice("the state server does not answer, although its node has been deployed; deploying the node again")
	return scope.Replacing(tfhosts.NodeAddress(server)), nil
}

// withServer returns a scope with the node of the state server, if a bootstrap has to deploy it.
func withServer(g *graph, scope fleet.Scope) fleet.Scope {
	if g.state.Place != state.NoBackend || g.Setup.Self == nil {
		return scope
	}
	server := g.Setup.Self.Node
	if scope.Only != nil && !slices.Contains(scope.Only.Nodes, server) {
		return scope.With(fleet.Selection{Nodes: append(slices.Clip(scope.Only.Nodes), server)})
	}
	if len(scope.Targets)+len(scope.TargetFiles) > 0 {
		scope.Targets = append(slices.Clip(scope.Targets), tfhosts.NodeAddress(server))
	}
	return scope
}

// checkServerReady returns an error if cycle 1 cannot deploy the state server, because its machine is missing or silent.
func checkServerReady(g *graph, deferred map[string]tfhosts.Verdict) error {
	self := g.Setup.Self
	if self == nil || g.state.Place != state.NoBackend {
		return nil
	}
	if _, isDeferred := deferred[self.Node]; !isDeferred && !g.Setup.Nodes[self.Node].AwaitsMachine {
		return nil
	}
	hint := tfhosts.Advise("the state is safe on this machine; to continue", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")).Advise("to remove the machines", tfhosts.Cmd("destroy"))
	return tfhosts.WithExit(tfhosts.ExitNodesFailed, hint, fmt.Errorf("no node was deployed, because the machine of %q, which runs the state server, is not ready", self.Node))
}

// moveState applies a stage of the kind Move.
func (o *rollout) moveState(ctx context.Context) error {
	if err := o.leaveSavedPlan(ctx, o.approved); err != nil {
		return err
	}
	deployed := o.approved.ScopeAfter(o.progress.Applied)
	if o.Setup.Self != nil {
		deployed = deployed.With(fleet.Selection{Nodes: []string{o.Setup.Self.Node}})
	} else if err := o.endPartialPlans(ctx); err != nil {
		return err
	}
	if err := o.disconnect(); err != nil {
		return err
	}
	if err := o.state.AwaitBackend(ctx); err != nil {
		return err
	}
	return moveState(ctx, o.graph, &deployed)
}

// moveState moves the state to its backend. If deployed is not nil, the plan of that scope must be as empty there as it was here.
func moveState(ctx context.Context, g *graph, deployed *fleet.Scope) error {
	if err := g.state.SendToBackend(ctx); err != nil {
		return err
	}
	if err := g.connect(ctx); err != nil {
		return err
	}
	if deployed != nil {
		if err := g.Fault.At("migrate.plan"); err != nil {
			return err
		}
		planned, err := g.plan(ctx, planning{scope: *deployed, text: g.Stderr, needsDetails: noDetails})
		if err != nil {
			return err
		}
		if planned.HasChanges {
			return tfhosts.WithExit(tfhosts.ExitFailed, "check the plan above; if its changes are correct, run the same command again to apply them",
				errors.New("the plan was empty before the state moved to the backend, but now shows changes"))
		}
	}
	if err := g.state.FinishMove(); err != nil {
		return err
	}
	g.Events.Phase("cycle 2/2", "applying with the state on "+g.state.Address())
	return nil
}

// checkServerMachine refuses a plan that replaces or removes the machine of the state server. names are the nodes whose
// machines the plan replaces or removes. Until the state has moved there, the machine is like any other, so that a
// bootstrap can replace one that does not boot.
func checkServerMachine(g *graph, names []string) error {
	switch self := g.Setup.Self; {
	case g.state.Place == state.NoBackend, g.state.Place == state.InFile:
	case self != nil && slices.Contains(names, self.Node):
		return tfhosts.WithExit(tfhosts.ExitUsage,
			tfhosts.Advise("undo the change; to replace the machine, first destroy it, which moves the state to this machine", tfhosts.Cmd("destroy", "-target=ADDRESS")).
				Advise("then", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")),
			fmt.Errorf("the plan replaces or removes the machine of %q, which runs the state server", self.Node))
	case self == nil && g.SelfBackend && len(names) > 0:
		return tfhosts.WithExit(tfhosts.ExitUsage, "set self_backend to the node that runs the state server",
			fmt.Errorf("the plan replaces or removes the machine of %s, which may run the state server", proposal.List(names)))
	}
	return nil
}

// checkSecondFleet refuses an empty state if the file has machines: their state is with a colleague whose bootstrap has
// not finished, or on a server that does not answer. An apply would create them again, and a destroy would forget them.
func checkSecondFleet(ctx context.Context, g *graph) error {
	if len(g.Setup.Machines) == 0 || !g.servesItself() || g.AllowLost || g.state.Place == state.InFile || g.Verb.Name != "apply" && g.Verb.Name != "destroy" {
		return nil
	}
	body, err := g.readableState(ctx)
	if err != nil || gjson.GetBytes(body, "resources.#").Int() > 0 || gjson.GetBytes(body, "outputs.machines").Exists() {
		return err
	}
	return tfhosts.WithExit(tfhosts.ExitLostState, "finish the bootstrap on the machine that began it; if these machines no longer exist, delete the file",
		fmt.Errorf("refusing to run %s: found no state for the machines in %s", g.Verb.Name, g.Setup.MachinesFile))
}

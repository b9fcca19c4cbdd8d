package bootstrap

import (
	"bytes"
	"context"
	"errors"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// drift compares the hosts with the state, and runs OpenTofu to compare all other resources. It
// changes nothing. The result is the table of the nodes and the text of the plan; with -json it is
// one object for each line.
func drift(ctx context.Context, g *graph, scope fleet.Scope) error {
	body, err := g.currentState(ctx)
	if err != nil {
		return err
	}
	// Run OpenTofu first: it passes the logins of the hosts to the provider of the host steps.
	compared, others := compareOthers(ctx, g, scope, body)
	g.Events.Step("observe", "checking the hosts")
	var seen tfhosts.StatusResult
	if seen.Nodes, err = compareNodes(ctx, g, tfhosts.SortedNames(g.nodes), body); err != nil {
		return err
	}
	if seen.Steps, err = g.observeSteps(ctx, body); err != nil {
		return err
	}
	seen.LastApplies = g.lastApplies()
	if err := tfhosts.Interrupted(ctx, "while checking the hosts; nothing was changed"); err != nil {
		return err
	}
	if g.args.json {
		err = tfhosts.WriteJSON(g.Stdout, seen, "")
	} else {
		err = g.Display.Status(g.Stdout, seen)
		if others == nil && len(seen.Nodes)+len(seen.Steps) > 0 { // OpenTofu would say that nothing differs, below hosts that do
			compared = nil
		}
	}
	if err == nil {
		_, err = g.Stdout.Write(compared)
	}
	if err != nil {
		return err
	}
	seen.ReportErrors(g.Events)
	return errors.Join(tfhosts.Exit(seen.Code()), others)
}

// compareOthers runs OpenTofu to compare the resources of a state with reality. It returns the text
// of the plan, and an error with ExitChanges if something has changed.
func compareOthers(ctx context.Context, g *graph, scope fleet.Scope, body []byte) (text []byte, err error) {
	if len(gjson.GetBytes(body, "resources").Array()) == 0 {
		// OpenTofu would report the missing outputs as a change.
		g.Events.Notice("the state has no resources: there is nothing else to compare")
		return nil, nil
	}
	var out bytes.Buffer
	planned, err := g.plan(ctx, planning{scope: scope, stage: provider.Stage{OnlyCompares: true}, text: &out, unsaved: true})
	if err == nil && planned.HasChanges {
		err = tfhosts.Exit(tfhosts.ExitChanges)
	}
	return out.Bytes(), err
}

// compareNodes compares hosts with a state.
func compareNodes(ctx context.Context, g *graph, names []string, body []byte) ([]tfhosts.Observed, error) {
	all, err := g.wanted(ctx, names, body, nil)
	if err != nil {
		return nil, err
	}
	seen := g.observe(ctx, g.nodes, names, all)
	if err := tfhosts.Interrupted(ctx, "while checking the hosts; nothing was changed"); err != nil {
		return nil, err
	}
	identities := map[string]string{}
	for _, name := range names {
		identities[name] = g.nodes[name].ConfigIdentity
	}
	g.addPending(ctx, seen, all, identities)
	return seen, nil
}

package bootstrap

import (
	"bytes"
	"context"
	"errors"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// drift compares the hosts with the state, and runs OpenTofu to compare all other resources. It
// changes nothing. The result is the table of the nodes and the text of the plan; with -json it is
// one object for each line.
func drift(ctx context.Context, r *run, scope fleet.Scope) error {
	body, err := r.session.CurrentState(ctx)
	if err != nil {
		return err
	}
	// Run OpenTofu first: it passes the logins of the hosts to the provider of the host steps.
	compared, others := compareOthers(ctx, r, scope, body)
	r.env.Events.Step("observe", "checking the hosts")
	stored, err := gather.StoredIn(body)
	if err != nil {
		return err
	}
	decisions := gather.Nodes(ctx, r.systems, r.nodes, stored, r.survey.Inspect(ctx, r.nodes), r.req.looking(r.loaded.Setup), true)
	seen := tfhosts.StatusResult{Nodes: rowsOf(decisions, r.loaded.Setup, r.loaded.Setup.Group != "")}
	if seen.Steps, err = r.loaded.observeSteps(ctx, body); err != nil {
		return err
	}
	seen.Steps = append(seen.Steps, r.loaded.failedAtOnce(ctx, seen.Steps, r.req.Origin.State)...)
	seen.LastApplies, seen.FailedApplies = r.loaded.lastApplies(r.req.Origin.State)
	if err := tfhosts.Interrupted(ctx, "while checking the hosts; nothing was changed"); err != nil {
		return err
	}
	if r.args.json {
		err = tfhosts.WriteJSON(r.env.Stdout, seen, "")
	} else {
		err = r.env.Display.Status(r.env.Stdout, seen)
		if others == nil && len(seen.Nodes)+len(seen.Steps) > 0 { // OpenTofu would say that nothing differs, below hosts that do
			compared = nil
		}
	}
	if err == nil {
		_, err = r.env.Stdout.Write(compared)
	}
	if err != nil {
		return err
	}
	seen.ReportErrors(r.env.Events)
	return errors.Join(tfhosts.Exit(seen.Code()), others)
}

// compareOthers runs OpenTofu to compare the resources of a state with reality. It returns the text
// of the plan, and an error with ExitChanges if something has changed.
func compareOthers(ctx context.Context, r *run, scope fleet.Scope, body []byte) (text []byte, err error) {
	if len(gjson.GetBytes(body, "resources").Array()) == 0 {
		// OpenTofu would report the missing outputs as a change.
		r.env.Events.Notice("the state has no resources: there is nothing else to compare")
		return nil, nil
	}
	var out bytes.Buffer
	planned, err := r.session.Plan(ctx, session.Planning{Scope: scope, Stage: provider.Stage{OnlyCompares: true}, Text: &out, Unsaved: true})
	if err == nil && planned.HasChanges {
		err = tfhosts.Exit(tfhosts.ExitChanges)
	}
	return out.Bytes(), err
}

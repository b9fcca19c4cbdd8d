package bootstrap

import (
	"bytes"
	"context"
	"errors"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// drift compares the hosts with the state, and runs OpenTofu to compare all other resources. It
// changes nothing. The result is the table of the nodes and the text of the plan; with -json it is
// one object for each line.
func (s *session) drift(ctx context.Context) error {
	body, err := s.currentState(ctx)
	if err != nil {
		return err
	}
	// Run OpenTofu first: it passes the logins of the hosts to the provider of the host steps.
	compared, others := s.compareOthers(ctx, body)
	s.Events.Step("observe", "checking the hosts")
	var seen tfhosts.StatusResult
	if seen.Nodes, err = s.compareNodes(ctx, tfhosts.SortedNames(s.fleet.nodes), body); err != nil {
		return err
	}
	if seen.Steps, err = s.observeSteps(ctx, body); err != nil {
		return err
	}
	seen.LastApplies = s.lastApplies()
	if err := tfhosts.Interrupted(ctx, "while checking the hosts; nothing was changed"); err != nil {
		return err
	}
	if s.args.json {
		err = tfhosts.WriteJSON(s.Stdout, seen, "")
	} else {
		err = s.Display.Status(s.Stdout, seen)
	}
	if err == nil {
		_, err = s.Stdout.Write(compared)
	}
	if err != nil {
		return err
	}
	seen.ReportErrors(s.Events)
	return errors.Join(tfhosts.Exit(seen.Code()), others)
}

// currentState is readableState, but asks the backend again.
func (s *session) currentState(ctx context.Context) ([]byte, error) {
	body, err := s.state.Read(ctx)
	if err != nil {
		return nil, err
	}
	return s.tofu.Readable(ctx, body)
}

// compareOthers runs OpenTofu to compare the resources of a state with reality. It returns the text
// of the plan, and an error with ExitChanges if something has changed.
func (s *session) compareOthers(ctx context.Context, body []byte) (text []byte, err error) {
	if len(gjson.GetBytes(body, "resources").Array()) == 0 {
		// OpenTofu would report the missing outputs as a change.
		s.Events.Notice("the state has no resources: there is nothing else to compare")
		return nil, nil
	}
	if s.Steps != nil {
		s.Steps.OnlyCompare()
	}
	var out bytes.Buffer
	summary, err := s.tofu.Plan(ctx, s.planOptions(s.args.flags), &out)
	if err == nil && summary.Changes {
		err = tfhosts.Exit(tfhosts.ExitChanges)
	}
	return out.Bytes(), s.explain(ctx, err)
}

// compareNodes compares hosts with a state.
func (s *session) compareNodes(ctx context.Context, names []string, body []byte) ([]tfhosts.Observed, error) {
	all, err := s.wanted(ctx, names, body, nil)
	if err != nil {
		return nil, err
	}
	seen := s.observe(ctx, s.fleet.nodes, names, all)
	if err := tfhosts.Interrupted(ctx, "while checking the hosts; nothing was changed"); err != nil {
		return nil, err
	}
	identities := map[string]string{}
	for _, name := range names {
		identities[name] = s.fleet.nodes[name].ConfigIdentity
	}
	s.addPending(ctx, seen, all, identities)
	return seen, nil
}

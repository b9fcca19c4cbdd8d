package bootstrap

import (
	"context"
	"fmt"
	"strings"

	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// announce passes a plan to the provider of the steps.
func (s *session) announce(planned *tofu.Planned) {
	if !s.tofu.ServesSteps() {
		return
	}
	var created []provider.NewStep
	for _, c := range planned.Others {
		if isStep(c) && (c.Action == "create" || c.Action == "replace") {
			created = append(created, newStep(c))
		}
	}
	s.Steps.SetPlan(planned.TakenOver(), created)
}

// confirmSteps logs in again on the hosts that steps have changed, which confirms their trials. complete is set if the
// apply has succeeded.
func (s *session) confirmSteps(ctx context.Context, complete bool) error {
	if !s.tofu.ServesSteps() {
		return nil
	}
	failed := map[string]bool{}
	for _, v := range s.Steps.Confirm(ctx, complete) {
		s.Events.Send(tfhosts.Event{Kind: tfhosts.EventVerdict, Node: v.Node, Verdict: &v, Message: v.Sentence})
		s.lockouts, failed[fmt.Sprintf("%s (%s)", v.Node, v.Status)] = append(s.lockouts, v), true
	}
	if len(failed) == 0 {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitNodesFailed, "fix the errors above, then run the same command again",
		fmt.Errorf("the steps were not confirmed on %s", strings.Join(tfhosts.SortedNames(failed), ", ")))
}

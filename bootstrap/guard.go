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
	for _, v := range s.Steps.Confirm(ctx, func(string) bool { return complete }) {
		s.addHostVerdict(v.Node, v)
		failed[fmt.Sprintf("%s (%s)", v.Node, v.Status)] = true
	}
	if len(failed) == 0 {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitNodesFailed, "fix the errors above, then run the same command again",
		fmt.Errorf("the steps were not confirmed on %s", strings.Join(tfhosts.SortedNames(failed), ", ")))
}

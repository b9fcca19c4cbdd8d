package bootstrap

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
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

// orderSerialSteps lets the hosts of steps with serial = true take their turns in the natural order of their keys. A host
// that waits for its turn counts against the parallelism of OpenTofu, so that must be high enough for all of them. It returns that parallelism.
func (s *session) orderSerialSteps(planned *tofu.Planned) (parallelism int) {
	if !s.tofu.ServesSteps() {
		return s.args.parallelism
	}
	serial := slices.DeleteFunc(slices.Clone(planned.Others), func(c tofu.Change) bool {
		return !isStep(c) || c.Action == "" || c.After["serial"] != true
	})
	// The provider can limit its own steps, but not the nodes and the other resources.
	hasOthers := len(planned.Nodes) > 0 || slices.ContainsFunc(planned.Others, func(c tofu.Change) bool { return c.Action != "" && !isStep(c) })
	if hasOthers && len(serial) > s.args.parallelism {
		s.Events.Warn("serial", fmt.Sprintf("steps with serial = true run on one host at a time, but in no fixed order, because the plan also changes "+
			"other resources; for a fixed order, use -parallelism=%d or --batch-size", len(serial)))
		serial = nil
	}
	slices.SortFunc(serial, func(a, b tofu.Change) int {
		return cmp.Or(tfhosts.CompareNatural(a.Module, b.Module), tfhosts.CompareNatural(a.Key, b.Key))
	})
	queues := map[string][]map[string]any{}
	for _, c := range serial {
		step := tofu.WithoutKeys(c.Module) + " " + c.Resource
		queues[step] = append(queues[step], c.After)
	}
	s.Steps.SetOrder(slices.Collect(maps.Values(queues)), s.args.parallelism)
	return max(s.args.parallelism, len(serial))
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

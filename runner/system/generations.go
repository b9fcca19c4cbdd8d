package system

import (
	"cmp"
	"context"
	_ "embed"
	"fmt"
	"slices"
	"strconv"
	"time"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
)

//go:embed generations.sh
var listGenerations string

// Generations returns the generations of the host's profile.
func Generations(ctx context.Context, h *host.Host) (all tfhosts.Generations, err error) {
	err = h.Step(ctx, "rollback.generations", h.Limits.Command, func(ctx context.Context) error {
		answer, err := h.Ask(ctx, Systems+listGenerations, nil)
		if err == nil {
			all, err = parseGenerations(answer)
		}
		if err != nil {
			return fmt.Errorf("listing the systems of the host: %w", err)
		}
		return nil
	})
	return all, err
}

// parseGenerations reads the output of generations.sh. It leaves out generations that are not valid.
func parseGenerations(answer host.Answer) (all tfhosts.Generations, _ error) {
	facts, err := answer.Facts()
	for _, fact := range facts {
		switch fact.Key {
		case "running":
			all.Running = fact.Value
		case "current":
			all.Current, _ = strconv.Atoi(fact.Value)
		case "generation":
			var g tfhosts.Generation
			var seconds uint32
			if _, err := fmt.Sscan(fact.Value, &g.Number, &seconds, &g.System); err == nil && g.Number > 0 && nix.IsStorePath(g.System) {
				g.Time = time.Unix(int64(seconds), 0).UTC()
				all.List = append(all.List, g)
			}
		}
	}
	slices.SortFunc(all.List, func(a, b tfhosts.Generation) int { return cmp.Compare(a.Number, b.Number) })
	return all, cmp.Or(err, checkSystems(all.Running))
}

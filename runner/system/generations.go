package system

import (
	"context"
	_ "embed"
	"fmt"
	"strings"

	"fediversity.eu/tf-hosts/runner/host"
)

// listGenerations prints the running system, and then the newest different one that the profile had before,
// or the one of generation $1.
//
//go:embed generations.sh
var listGenerations string

// Generations returns the running system, and the newest different one that the host had before, or "". If number is
// not empty, the second one is the system of that generation.
func Generations(ctx context.Context, h *host.Host, number string) (running, earlier string, err error) {
	err = h.Step(ctx, "rollback.generations", h.Limits.Command, func(ctx context.Context) error {
		answer, err := h.Ask(ctx, Systems+listGenerations, nil, number)
		if err != nil {
			return fmt.Errorf("listing the systems of the host: %w", err)
		}
		running, earlier, _ = strings.Cut(strings.TrimSpace(string(answer)), "\n")
		return checkSystems(running, earlier)
	})
	return running, earlier, err
}

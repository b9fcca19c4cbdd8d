package system

import (
	"context"
	_ "embed" // the script
	"fmt"
	"slices"
	"strconv"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/runner/host"
)

//go:embed closure.sh
var closureScript string

// Closure is a system on a host and everything that it consists of.
type Closure struct {
	System string
	Paths  []nix.Path

	sizes int // how many of the paths have their size
}

// Closures returns the closure of the running system, and then those of the given systems.
func Closures(ctx context.Context, h *host.Host, systems ...string) ([]Closure, error) {
	var all []Closure
	err := h.Step(ctx, "diff.closure", h.Limits.Command, func(ctx context.Context) error {
		answer, err := h.Ask(ctx, Systems+closureScript, nil, systems...)
		if err != nil {
			return fmt.Errorf("reading the closure on the host: %w", err)
		}
		if all, err = parseClosures(answer); err == nil && len(all) != 1+len(systems) {
			err = host.ErrIncomplete
		}
		return err
	})
	return all, err
}

func parseClosures(answer host.Answer) (all []Closure, _ error) {
	facts, err := answer.Facts()
	for _, fact := range facts {
		key := fact.Key
		value := fact.Value
		if key == "system" || key == "path" {
			if err := nix.CheckStorePaths(value); err != nil {
				return nil, fmt.Errorf("reading the closure on the host: %w", err)
			}
		}
		if key == "system" {
			all = append(all, Closure{System: value})
			continue
		}
		if len(all) == 0 {
			return nil, host.ErrIncomplete
		}
		c := &all[len(all)-1]
		switch key {
		case "path":
			c.Paths = append(c.Paths, nix.Path{Path: value})
		case "size":
			size, err := strconv.ParseInt(value, 10, 64)
			if err != nil || size < 0 || c.sizes >= len(c.Paths) {
				return nil, host.ErrIncomplete
			}
			c.Paths[c.sizes].NarSize = size
			c.sizes++
		}
	}
	if err != nil || slices.ContainsFunc(all, func(c Closure) bool { return c.sizes != len(c.Paths) }) {
		return nil, host.ErrIncomplete
	}
	return all, nil
}

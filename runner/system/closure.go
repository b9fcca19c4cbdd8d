package system

import (
	"context"
	_ "embed" // the script
	"fmt"
	"slices"
	"strconv"
	"strings"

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
		res, err := h.Run(ctx, Systems+closureScript, nil, systems...)
		if err != nil {
			return err
		}
		if res.Code != 0 {
			return fmt.Errorf("reading the closure on the host: %s", host.Tail(res.Stderr, 3))
		}
		if all, err = parseClosures(string(res.Stdout)); err == nil && len(all) != 1+len(systems) {
			err = errIncomplete
		}
		return err
	})
	return all, err
}

func parseClosures(text string) ([]Closure, error) {
	var all []Closure
	complete := false
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(strings.TrimRight(line, "\n"), " ")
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
			return nil, errIncomplete
		}
		c := &all[len(all)-1]
		switch key {
		case "path":
			c.Paths = append(c.Paths, nix.Path{Path: value})
		case "size":
			size, err := strconv.ParseInt(value, 10, 64)
			if err != nil || size < 0 || c.sizes >= len(c.Paths) {
				return nil, errIncomplete
			}
			c.Paths[c.sizes].NarSize = size
			c.sizes++
		case "end":
			complete = true
		}
	}
	if !complete || slices.ContainsFunc(all, func(c Closure) bool { return c.sizes != len(c.Paths) }) {
		return nil, errIncomplete
	}
	return all, nil
}

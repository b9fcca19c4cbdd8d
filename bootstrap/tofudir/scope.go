package tofudir

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// flagsOf returns the flags that limit a command to a scope, and writes the files that they need. It is the only place that turns a
// scope into flags.
func (w *Dir) flagsOf(s fleet.Scope) (flags []string, err error) {
	add := func(flag string, values ...string) {
		for _, value := range values {
			flags = append(flags, "-"+flag+"="+value)
		}
	}
	addList := func(flag string, lines []string) error { // 3000 steps do not fit into a command line
		add(flag, w.File(flag))
		if err := os.WriteFile(w.File(flag), []byte(strings.Join(lines, "\n")+"\n"), 0o600); err != nil {
			return fmt.Errorf("writing the list for -%s: %w", flag, err)
		}
		return nil
	}
	add("replace", s.Replace...)
	if s.SkipRefresh {
		add("refresh", "false")
	}
	held := s.HeldOutputs
	switch {
	case s.Only != nil:
		held = s.Only.HeldOutputs
		err = addList("target-file", targetsOf(s.Only))
	case s.Except != nil:
		err = addList("exclude-file", s.Except)
	default:
		add("target", s.Targets...)
		add("exclude", s.Excludes...)
		add("target-file", s.TargetFiles...)
		add("exclude-file", s.ExcludeFiles...)
	}
	if err != nil {
		return nil, err
	}
	if excludes := s.Only == nil && len(s.Targets) == 0; excludes && len(held) > 0 {
		add("exclude", neverPlanned)
	}
	return flags, w.holdOutputs(held)
}

// targetsOf returns the targets of a selection.
func targetsOf(s *fleet.Selection) []string {
	targets := []string{tfhosts.NodeAddress("")}
	for _, name := range s.Nodes {
		targets = append(targets, tfhosts.NodeAddress(name))
	}
	targets = append(targets, s.Instances...)
	for _, resource := range slices.Concat(s.Machines, s.Frozen) {
		targets = append(targets, fleet.NoInstance(resource))
	}
	return targets
}

// modeFlags returns the mode of a scope for a command other than plan, so that OpenTofu can refuse it.
func modeFlags(s fleet.Scope) (flags []string) {
	if s.Destroy {
		flags = append(flags, "-destroy")
	}
	if s.RefreshOnly {
		flags = append(flags, "-refresh-only")
	}
	return flags
}

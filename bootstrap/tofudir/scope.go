package tofudir

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/tfgen"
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
		targets, badTarget := withResources(s.Targets, w.tree.Modules, w.state)
		excludes, badExclude := withResources(s.Excludes, w.tree.Modules, w.state)
		err = errors.Join(badTarget, badExclude)
		add("target", targets...)
		add("exclude", excludes...)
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

// circuitAddress matches circuit.NAME, also in a module. The groups are the module with a dot at its end, and the name.
var circuitAddress = regexp.MustCompile(`^((?:module\.[^.[]+(?:\[.+?\])?\.)*)circuit\.(.*)$`)

// IsCircuit reports whether an address is meant to be that of a circuit.
func IsCircuit(address string) bool { return circuitAddress.MatchString(address) }

// withResources replaces each circuit among some addresses with its resources. The error is for an unknown circuit.
func withResources(addresses []string, modules []tfgen.Module, state []byte) (all []string, _ error) {
	for _, address := range addresses {
		m := circuitAddress.FindStringSubmatch(address)
		if m == nil {
			all = append(all, address)
			continue
		}
		known := resourcesByCircuit(modules, state)
		resources := known[tofu.WithoutKeys(m[1])+"circuit."+m[2]]
		if len(resources) == 0 {
			return nil, tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.SuggestOrList(address, "circuit", tfhosts.SortedNames(known)), fmt.Errorf("unknown circuit %q", address))
		}
		for _, resource := range tfhosts.Sorted(resources) {
			all = append(all, m[1]+resource)
		}
	}
	return all, nil
}

// resourcesByCircuit returns the steps and handlers of each circuit, including the removed ones that only the state has.
func resourcesByCircuit(modules []tfgen.Module, state []byte) map[string][]string {
	all := map[string][]string{}
	add := func(module, circuit string, resources ...string) {
		address := strings.TrimPrefix(module+".circuit."+circuit, ".")
		all[address] = append(all[address], resources...)
	}
	for _, m := range modules {
		for _, c := range m.Program.Circuits {
			add(m.Address, c.Name, c.Addresses()...)
		}
	}
	for _, r := range gjson.GetBytes(state, `resources.#(mode=="managed")#`).Array() {
		kind := r.Get("type").Str
		if circuit, _, isStep := strings.Cut(r.Get("name").Str, "__"); isStep && strings.HasPrefix(kind, steps.ResourcePrefix) {
			add(tofu.WithoutKeys(r.Get("module").Str), circuit, kind+"."+r.Get("name").Str)
		}
	}
	return all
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

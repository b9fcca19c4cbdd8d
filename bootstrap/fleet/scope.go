package fleet

import (
	"slices"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Scope is the part of the graph that a plan covers, and what the plan does with it. The zero value brings everything up to date.
// Only package tofudir turns it into flags.
type Scope struct {
	// Destroy, RefreshOnly and SkipRefresh are -destroy, -refresh-only and -refresh=false.
	Destroy     bool `json:"destroy,omitempty"`
	RefreshOnly bool `json:"refresh_only,omitempty"`
	SkipRefresh bool `json:"skip_refresh,omitempty"`
	// Replace has the addresses of the resources that are replaced even if they have not changed.
	Replace []string `json:"replace,omitempty"`

	// These are the values of the user's -target, -exclude, -target-file and -exclude-file.
	Targets      []string `json:"targets,omitempty"`
	Excludes     []string `json:"excludes,omitempty"`
	TargetFiles  []string `json:"target_files,omitempty"`
	ExcludeFiles []string `json:"exclude_files,omitempty"`

	// Only limits the plan to some hosts. Except leaves out some addresses, and what depends on them. Each replaces the limits above it.
	Except []string   `json:"except,omitempty"`
	Only   *Selection `json:"only,omitempty"`
	// HeldOutputs is Selection.HeldOutputs for the other limits.
	HeldOutputs []string `json:"held_outputs,omitempty"`
}

// Selection is the part of the graph that belongs to some hosts.
type Selection struct {
	// Nodes are names, and Instances the addresses of steps and of the user's resources.
	Nodes     []string `json:"nodes,omitempty"`
	Instances []string `json:"instances,omitempty"`
	// HasResources is set if Instances has all resources of the user, because only hosts are left out.
	HasResources bool `json:"has_resources,omitempty"`
	// Frozen are resources that Instances depend on, but whose other instances must stay as they are. Machines are resources that
	// must not change at all. Both have no keys.
	Frozen   []string `json:"frozen,omitempty"`
	Machines []string `json:"machines,omitempty"`
	// HeldOutputs must not be evaluated, because they may read an instance that does not exist yet.
	HeldOutputs []string `json:"held_outputs,omitempty"`
	// Skipped are the resources of the steps on hosts that do not answer.
	Skipped []string `json:"skipped,omitempty"`
	// LeftOut has the other hosts with steps, by Host.Endpoint.
	LeftOut map[string]bool `json:"-"`
}

// HasUserLimits reports whether flags such as -target limit the scope.
func (s Scope) HasUserLimits() bool {
	return len(s.Targets)+len(s.Excludes)+len(s.TargetFiles)+len(s.ExcludeFiles) > 0
}

// IsLimited reports whether the scope leaves out anything.
func (s Scope) IsLimited() bool { return s.Only != nil || s.Except != nil || s.HasUserLimits() }

// HasResources reports whether the scope has all resources of the user, and so all machines.
func (s Scope) HasResources() bool { return !s.IsLimited() || s.Only != nil && s.Only.HasResources }

// Updates reports whether a plan brings resources to their configuration.
func (s Scope) Updates() bool { return !s.Destroy && !s.RefreshOnly }

// Nodes returns those of all nodes that the scope certainly covers. If isExact is false, only a plan shows the others: a target
// may depend on nodes.
func (s Scope) Nodes(all []string) (covered []string, isExact bool) {
	switch {
	case s.Only != nil:
		return among(all, s.Only.Nodes), true
	case !s.IsLimited():
		return all, true
	case len(s.Targets) == 0:
		return nil, false
	}
	var named []string
	for _, address := range s.Targets {
		named = append(named, tfhosts.NodeOf(address))
	}
	covered = among(all, named)
	return covered, len(covered) == len(s.Targets) && len(s.TargetFiles) == 0
}

// among returns the names in all that are wanted.
func among(all, wanted []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(name string) bool { return !slices.Contains(wanted, name) })
}

// Replaces reports whether the scope replaces the resource of a node.
func (s Scope) Replaces(node string) bool {
	return slices.Contains(s.Replace, tfhosts.NodeAddress(node))
}

// Replacing returns the scope with more addresses to replace.
func (s Scope) Replacing(addresses ...string) Scope {
	s.Replace = slices.Concat(s.Replace, addresses)
	return s
}

// After returns the scope for a plan that follows the changes of these addresses, so that nothing is replaced twice.
func (s Scope) After(applied map[string]bool) Scope {
	s.Replace = slices.DeleteFunc(slices.Clone(s.Replace), func(address string) bool { return applied[address] })
	return s
}

// With returns the scope limited to a selection. It replaces no other node.
func (s Scope) With(only Selection) Scope {
	s.Only = &only
	s.Replace = slices.DeleteFunc(slices.Clone(s.Replace), func(address string) bool {
		node := tfhosts.NodeOf(address)
		return node != address && !slices.Contains(only.Nodes, node)
	})
	return s
}

// Without returns the scope without some addresses, and without what depends on them. It replaces no node.
func (s Scope) Without(addresses []string) Scope {
	s = s.With(Selection{})
	s.Only = nil
	s.Except = addresses
	return s
}

// NoInstance returns a target that keeps a resource as it is. OpenTofu adds all instances of a resource that a target depends on, unless that
// resource is a target itself. So it gets a key that no instance can have.
func NoInstance(resource string) string { return resource + `[""]` }

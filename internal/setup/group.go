package setup

import (
	"errors"
	"fmt"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Groups returns the groups of the nodes, sorted. Every node must have one; otherwise it would be
// in no graph.
func Groups(s *tfhosts.Setup) ([]string, error) {
	if s.MachinesFile != "" {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, `run the command without "all", or give each group a setup file of its own`,
			errors.New(`the setting "machines" does not work with groups, because each group would create all machines`))
	}
	groups := map[string]bool{}
	var without []string
	for _, name := range tfhosts.SortedNames(s.Nodes) {
		if group := s.Nodes[name].Group; group != "" {
			groups[group] = true
		} else if s.Nodes[name].Unread == nil { // otherwise it is not selected, and may not even have an address
			without = append(without, name)
		}
	}
	switch {
	case len(without) > 0:
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, `set their "group" in the setup file, or run the command without "all"`,
			fmt.Errorf("nodes without a group: %s", strings.Join(without, ", ")))
	case len(groups) == 0:
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "", errors.New("the setup has no nodes"))
	}
	return tfhosts.SortedNames(groups), nil
}

// ForGroup returns the setup for the graph of one group. The address of its state ends in
// "-GROUP" (FR-007), and so does the path that the self_backend node serves.
//
// The setup keeps all nodes, because the backend may only be reachable through a node of another
// group.
func ForGroup(s *tfhosts.Setup, group string) (*tfhosts.Setup, error) {
	own := *s
	own.Group, own.BaseAddress = group, s.Backend.Address
	if s.LocalAddress != "" {
		own.LocalAddress += "-" + group
	}
	if s.IsLocal() {
		own.Backend.Address = own.LocalAddress
		return &own, nil
	}
	if strings.HasPrefix(s.Backend.Address, "postgres") {
		own.Backend.Address = addToWorkspace(s.Backend.Address, group)
		return &own, nil
	}
	var errs []error
	add := func(key string, address *string, stem string) {
		if *address == "" {
			return
		}
		with, err := addGroup(*address, stem, group)
		if err != nil {
			errs = append(errs, fmt.Errorf("adding the group %q to %s: %w", group, key, err))
			return
		}
		*address = with
	}
	stem := pathStem(s.Backend.Address)
	add("http_backend.address", &own.Backend.Address, stem)
	if tfhosts.IsStore(s.Backend.Address) {
		return &own, errors.Join(errs...)
	}
	add("http_backend.lock_address", &own.Backend.LockAddress, stem)
	add("http_backend.unlock_address", &own.Backend.UnlockAddress, stem)
	if s.Self != nil {
		self := *s.Self
		add("self_backend.path", &self.Path, pathStem(self.Path))
		own.Self = &self
	}
	if len(errs) > 0 {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "correct the addresses in the setup file", errors.Join(errs...))
	}
	return &own, nil
}

// addGroup inserts "-GROUP" after stem, with which an address begins: at the end of the path, and
// for a lock address such as GitLab's ADDRESS/lock at the same place. Without such a place, two
// groups would share a lock.
func addGroup(address, stem, group string) (string, error) {
	path := stem
	if _, rest, ok := strings.Cut(stem, "://"); ok {
		_, path, _ = strings.Cut(rest, "/")
	}
	if strings.Trim(path, "/") == "" {
		return "", errors.New("the address has no path")
	}
	rest, ok := strings.CutPrefix(address, stem)
	if !ok || rest != "" && !strings.ContainsRune("/?#", rune(rest[0])) {
		return "", errors.New("the address does not begin with http_backend.address")
	}
	return stem + "-" + group + rest, nil
}

// pathStem returns an address up to the end of its path, without final slashes.
func pathStem(address string) string {
	if end := strings.IndexAny(address, "?#"); end >= 0 {
		address = address[:end]
	}
	return strings.TrimRight(address, "/")
}

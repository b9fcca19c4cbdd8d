package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"time"

	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// groups is groups.json in the working directory of an address that "tf-hosts all" uses. It also
// has groups that are no longer in the setup.
type groups struct {
	Version int `json:"version"`
	// Groups are the addresses of the groups.
	Groups map[string]string `json:"groups"`
}

func groupsPath(workDir string) string { return filepath.Join(workDir, "groups.json") }

// groupAddresses returns the addresses of the groups of "tf-hosts all" in the working directory of
// the address without a group.
func groupAddresses(workDir string) (map[string]string, error) {
	g := groups{Groups: map[string]string{}}
	if _, err := workdir.ReadJSON(groupsPath(workDir), &g); err != nil {
		return nil, fmt.Errorf("reading the addresses of the groups: %w", err)
	}
	return g.Groups, nil
}

// CheckNoGroups refuses to use an address without "all" while "tf-hosts all" uses it: the same node
// would be in two states.
func CheckNoGroups(stateDir, address string, verb tfhosts.Verb) error {
	addresses, err := groupAddresses(workdir.Path(stateDir, address))
	if err != nil {
		return err
	}
	used, err := groupsInUse(stateDir, addresses)
	if err != nil || len(used) == 0 {
		return err
	}
	hint := tfhosts.Advise("begin your command with", tfhosts.Cmd("all")).Advise("for only one group, add", tfhosts.Flag("--group", used[0]))
	return tfhosts.WithExit(tfhosts.ExitUsage, hint,
		fmt.Errorf(`the fleet at %s is deployed with "tf-hosts all" (group %q); without "all", its nodes would be in two states`, address, used[0]))
}

// groupsInUse returns the names, sorted, of the groups whose states have resources.
func groupsInUse(stateDir string, addresses map[string]string) (names []string, err error) {
	for _, name := range tfhosts.SortedNames(addresses) {
		used, err := inUse(workdir.Path(stateDir, addresses[name]))
		if err != nil {
			return nil, err
		}
		if used {
			names = append(names, name)
		}
	}
	return names, nil
}

// ClaimGroups records that "tf-hosts all" uses the address of the setup, with one state for each
// group, whose addresses are given. Verbs without "all" are refused there from then on, and
// ClaimGroups fails if such verbs use the address: the same node would be in two states. Both only
// apply while a state has resources.
func ClaimGroups(ctx context.Context, cfg Config, addresses map[string]string, wait time.Duration) (err error) {
	address := cfg.Setup.Backend.Address
	dir := workdir.Path(cfg.StateDir, address)
	if cfg.Verb.Writes {
		unlock, err := workdir.Lock(ctx, dir, workdir.Options{Verb: "all " + cfg.Verb.Name, Wait: wait, Notice: cfg.Events.Notice})
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, unlock()) }()
	}
	used, err := inUse(dir)
	if err != nil {
		return err
	}
	if used {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise(`run the command without "all"; or first remove these nodes from that state`, tfhosts.Cmd("destroy")).Say("or use another address"),
			fmt.Errorf(`the state %s contains nodes that were deployed without "all"`, atAddress(address)))
	}
	have, err := groupAddresses(dir)
	if err != nil {
		return err
	}
	now := maps.Clone(have)
	maps.Copy(now, addresses)
	old := maps.Clone(now)
	for _, n := range cfg.Setup.Nodes {
		delete(old, n.Group)
	}
	left, err := groupsInUse(cfg.StateDir, old)
	if err != nil {
		return err
	}
	for _, name := range left {
		cfg.Events.Warn("groups", fmt.Sprintf("the group %q is no longer in the setup, but its state %s still contains nodes", name, atAddress(old[name])),
			tfhosts.Advise("to remove them, put the group back and run", tfhosts.Cmd("destroy")).In(tfhosts.HintFlags{Group: name})...)
	}
	if !cfg.Verb.Writes || maps.Equal(now, have) {
		return nil
	}
	b, err := json.MarshalIndent(groups{Version: workdir.Format, Groups: now}, "", "  ")
	if err != nil {
		return fmt.Errorf("encoding the groups: %w", err)
	}
	return durable.Replace(groupsPath(dir), append(b, '\n'), 0o600, "groups", cfg.Fault)
}

// AddressesInUse reports which addresses have a state with resources, as far as this machine knows:
// the one of the setup, or those of its groups.
func AddressesInUse(s *tfhosts.Setup, stateDir string) (plain, groups bool, err error) {
	dir := workdir.Path(stateDir, s.Backend.Address)
	if plain, err = inUse(dir); err != nil {
		return false, false, err
	}
	addresses, err := groupAddresses(dir)
	if err != nil {
		return false, false, err
	}
	used, err := groupsInUse(stateDir, addresses)
	return plain, len(used) > 0, err
}

// inUse reports whether the state of a working directory has resources, as far as this machine knows.
func inUse(workDir string) (bool, error) {
	l, err := ReadLedger(workDir)
	switch {
	case err != nil || l == nil || l.MovedTo != "":
		return false, err
	case l.Mode == ModeBootstrapping:
		return true, nil
	case l.known():
		return l.State.Resources > 0 || l.State.Encrypted, nil
	}
	// The first apply may have been killed: the journal is written before the ledger.
	entries, err := relay.ReadJournal(workdir.Journal(workDir))
	return len(entries) > 0, err
}

package state

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// checkAddress returns d, or a refusal if the address is probably mistyped: the state here has no node of
// this setup, and a state that this machine used at another address has some. An apply would deploy these
// nodes again and leave a second state behind.
//
// If the state here has some nodes of the setup, the address is correct, and a node was moved from one
// setup to another. Then there is only a warning.
func (c Config) checkAddress(sit situation, d decision) (decision, error) {
	// If this machine uses the address for the first time and finds only other nodes there, decide has
	// refused already. The refusal should name the right address, too.
	refused := d.lost != "" && (sit.ledger.known() || !sit.unrelated)
	unreadable := sit.backend != nil && sit.nodes == nil
	if refused || unreadable || d.elsewhere || d.unreachable || sit.local != nil || sit.ledger.Mode == ModeDetached || c.Verb.Name == push {
		return d, nil
	}
	missing := machinesOf(c.Nodes)
	maps.DeleteFunc(missing, func(name, machine string) bool { return Machine(sit.nodes[name].Triggers) == machine })
	if len(missing) == 0 { // the usual case, which reads no other working directory
		return d, nil
	}
	other, names, err := c.stateElsewhere(sit, c.exceptOtherCheckouts(hasNodes(missing)))
	if err != nil || other == nil {
		return d, err
	}
	place := atAddress(c.Setup.Backend.Address)
	holds := holds(other, names)
	switch {
	case len(missing) < len(c.Nodes):
		c.Events.Warn("state", holds+" too; if you moved these nodes to this setup, remove them from the other setup and apply that")
		return d, nil
	case len(sit.nodes) == 0 && sit.ledger.known() && other.lastRun() < sit.ledger.lastRun():
		return d, nil // the fleet was moved here later, and destroyed
	case c.AllowLost:
		c.Events.Notice(fmt.Sprintf("starting a new state %s, although %s", place, holds))
		return d, nil
	case len(sit.nodes) == 0:
		d.lost = fmt.Sprintf("found none of your nodes %s, but %s", place, holds)
	default:
		d.lost = fmt.Sprintf("the state %s contains other nodes, but %s", place, holds)
	}
	return c.wrongAddress(other, d.lost), nil
}

// wrongAddress returns the refusal of an address whose resources are in another state.
func (c Config) wrongAddress(other *Ledger, why string) decision {
	d := decision{lost: why}
	d.hint = tfhosts.Say("if the address is wrong, correct http_backend.address or TF_HTTP_ADDRESS")
	if tfhosts.IsStore(c.Setup.Backend.Address) || tfhosts.IsStore(other.Address) {
		d.hint = tfhosts.Say(`if the address is wrong, correct "state" in the setup file`)
	} else if c.Setup.Group == "" {
		d.hint = d.hint.Advise("to try the other one", tfhosts.Cmd("plan").With("TF_HTTP_ADDRESS", other.Address))
	}
	if d.elsewhere = filepath.IsAbs(other.Address); d.elsewhere { // kept on this machine for another setup file
		d.hint = tfhosts.Advise("if the setup file was moved or copied, move the state", tfhosts.Cmd("state migrate"))
	} else if c.Setup.Group == "" {
		d.hint = d.hint.Advise("to move the other state here", tfhosts.Cmd("state migrate", "--from", other.Address))
	}
	d.hint = d.hint.Advise("to start a new state here", tfhosts.Cmd("apply").With("BOOTSTRAP_ALLOW_LOST_STATE", "1"))
	return d
}

// matcher returns the names of the wanted resources that the state of a working directory has.
type matcher func(workDir string, l *Ledger) ([]string, error)

// exceptOtherCheckouts returns a matcher that ignores the local state of another checkout, such as a second worktree, if it has only
// nodes. Nothing is lost by a state for each checkout: the hosts know what they run, and which commit has deployed it.
func (c Config) exceptOtherCheckouts(match matcher) matcher {
	return func(workDir string, l *Ledger) ([]string, error) {
		names, err := match(workDir, l)
		if len(names) == 0 || !c.Setup.IsLocal() || !filepath.IsAbs(l.Address) || l.Project.isSetup(c.Setup.LocalAddress) {
			return names, err
		}
		theirs, known, err := lastResources(workDir, l)
		isOther := func(r resource) bool { return tfhosts.NodeOf(r.Name) == r.Name }
		if !known || slices.ContainsFunc(theirs, isOther) {
			return names, err
		}
		return nil, err
	}
}

// stateElsewhere returns the state that this machine used last among those at other addresses that match. Copies of the
// state here, and the states of the other groups of "tf-hosts all", do not count.
func (c Config) stateElsewhere(sit situation, match matcher) (found *Ledger, names []string, err error) {
	entries, err := os.ReadDir(c.StateDir)
	if err != nil {
		return nil, nil, fmt.Errorf("looking for states at other addresses: %w", err)
	}
	skip := map[string]bool{workdir.Path(c.StateDir, c.Setup.Backend.Address): true}
	if c.Setup.Group != "" {
		groups, err := groupAddresses(workdir.Path(c.StateDir, c.Setup.BaseAddress))
		if err != nil {
			return nil, nil, err
		}
		for _, address := range groups {
			skip[workdir.Path(c.StateDir, address)] = true
		}
	}
	for _, e := range entries {
		dir := filepath.Join(c.StateDir, e.Name())
		if skip[dir] || !e.IsDir() {
			continue
		}
		l, err := ReadLedger(dir)
		if err != nil { // of another fleet: no reason to stop this one
			c.Events.Warn("state", err.Error())
			continue
		}
		if l == nil || l.MovedTo != "" || sit.hasLineage(l.State.Lineage) || found != nil && l.lastRun() < found.lastRun() {
			continue
		}
		same, err := match(dir, l)
		if err != nil {
			c.Events.Warn("state", err.Error())
			continue
		}
		if len(same) > 0 {
			found, names = l, same
		}
	}
	return found, names, nil
}

// holds describes another state. It names the first resources and counts the others.
func holds(other *Ledger, names []string) string {
	const shown = 3
	list := strings.Join(names[:min(shown, len(names))], ", ")
	if len(names) > shown {
		list += fmt.Sprintf(" and %d more", len(names)-shown)
	}
	return fmt.Sprintf("the state %s, which this machine used before, contains %s", atAddress(other.Address), list)
}

// machinesOf returns the machine of each node.
func machinesOf(nodes map[string]tfhosts.Node) map[string]string {
	all := make(map[string]string, len(nodes))
	for name, n := range nodes {
		all[name] = Machine(n)
	}
	return all
}

// hasNodes matches nodes, which are given with their machines.
func hasNodes(nodes map[string]string) matcher {
	return func(workDir string, l *Ledger) ([]string, error) {
		theirs, _, err := lastResources(workDir, l)
		return slices.DeleteFunc(tfhosts.SortedNames(nodes), func(name string) bool {
			return !slices.Contains(theirs, resource{Name: tfhosts.NodeAddress(name), Machine: nodes[name]})
		}), err
	}
}

// kept returns the ledger of a state that this machine keeps for the setup at another address, or nil.
func (c Config) kept(sit situation) (*Ledger, error) {
	addresses := []string{sit.ledger.MovingFrom} // of an interrupted move
	if !c.Setup.IsLocal() {
		addresses = append(addresses, c.Setup.LocalAddress)
	}
	if c.Verb.Name == migrate {
		addresses = append(addresses, sit.ledger.MovedTo)
	}
	for _, address := range addresses {
		if !filepath.IsAbs(address) { // none, or on a state server
			continue
		}
		path := workdir.Path(c.StateDir, address)
		if used, err := inUse(path); err != nil {
			return nil, err
		} else if used {
			return ReadLedger(path)
		}
	}
	if c.Verb.Name != migrate || sit.backend != nil || sit.local != nil {
		return nil, nil
	}
	// The folder of the setup may have another name now.
	planned, err := os.ReadFile(foundPath(workdir.Path(c.StateDir, c.Setup.Backend.Address)))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("looking for the state to move: %w", err)
	}
	found, _, err := c.stateElsewhere(sit, func(dir string, l *Ledger) ([]string, error) {
		if l.Address == string(planned) {
			return []string{l.Address}, nil
		}
		return hasNodes(machinesOf(c.Nodes))(dir, l)
	})
	if err != nil || found == nil || !filepath.IsAbs(found.Address) {
		return nil, err
	}
	return found, nil
}

// giveUp records that a kept state is no longer used, because the setup now uses another one.
func (c Config) giveUp(ctx context.Context, kept *Ledger) error {
	c.Events.Notice("the state " + atAddress(kept.Address) + " is no longer used")
	path := workdir.Path(c.StateDir, kept.Address)
	unlock, err := workdir.Lock(ctx, path, workdir.Options{Verb: c.Verb.Name, Notice: c.Events.Notice})
	if err != nil {
		return err
	}
	l, err := openLedger(path, kept.Address, c.Fault)
	if err == nil {
		err = l.moveTo(c.Setup.Backend.Address)
	}
	return errors.Join(err, unlock())
}

// keptElsewhere refuses a verb because the state was not moved to the state server of the setup. other is
// set if that server has another state.
func (c Config) keptElsewhere(sit situation, other bool) decision {
	refused := decision{
		elsewhere: true,
		lost:      "the setup names a server, but the state is still on this machine",
		hint:      tfhosts.Advise("move it there", tfhosts.Cmd("state migrate")),
	}
	switch {
	case c.Setup.IsLocal():
		refused.lost = "the state was not moved completely"
		refused.hint = tfhosts.Advise("continue", tfhosts.Cmd("state migrate"))
	case other:
		refused.lost += ", and the server has another one"
		refused.hint = tfhosts.Advise("to use the one on the server instead of the one on this machine", tfhosts.Cmd("apply").With("BOOTSTRAP_ALLOW_LOST_STATE", "1"))
	case c.SelfServed && !sit.reachable:
		refused.hint = tfhosts.Advise("deploy the state server and move the state there", tfhosts.Cmd("apply").With("BOOTSTRAP", "1"))
	}
	return refused
}

package bootstrap

import (
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// checkInstall refuses --install unless the plan is going to deploy all its nodes, and they have the setting "install".
func (c *Config) checkInstall(args *arguments) error {
	refuse := func(hint string, err error) error {
		return tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("--install: %w", err))
	}
	switch {
	case len(c.Install) == 0:
		return nil
	case args.savedPlan != "":
		return refuse("use it when you make the plan", errors.New("cannot change a saved plan"))
	case args.scope.IsLimited() || c.OnFailed || !args.scope.Updates():
		return refuse("select nodes with --on", errors.New("cannot be combined with flags that limit the plan"))
	}
	selected := tfhosts.SortedNames(c.Setup.Nodes)
	if len(c.On) > 0 {
		selected, _ = SelectNodes(c.Setup, c.On) // checkSelection has reported the error
	}
	for _, name := range c.Install {
		switch _, err := NodeNamed(c.Setup, name); {
		case err != nil:
			return fmt.Errorf("--install: %w", err)
		case !c.Setup.Nodes[name].Installs:
			return refuse(`add "install": {"with": "nixos-anywhere"} to the node`, fmt.Errorf("%q does not have the setting \"install\"", name))
		case !slices.Contains(selected, name):
			return refuse("select it with --on too, or remove --on", fmt.Errorf("--on does not select %q", name))
		}
	}
	return nil
}

// installConsent returns why the disks of a node may be erased.
func (m *machineFile) installConsent(name string) tfhosts.InstallConsent {
	m.mu.Lock()
	defer m.mu.Unlock()
	return tfhosts.InstallConsent{Requested: slices.Contains(m.Install, name), OwnMachine: m.notes.New[name].OwnMachine}
}

// addConsent lets a request use and update the note about its machine.
func (m *machineFile) addConsent(req *runner.Request) {
	req.Install = m.installConsent(req.Name)
	req.Remember = func(own tfhosts.OwnMachine) error { return m.remember(req.Name, own) }
}

// remember is runner.Request.Remember. The machine stays new, so the next run waits for it, in case it is rebooting.
func (m *machineFile) remember(name string, own tfhosts.OwnMachine) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	note := m.notes.New[name]
	if note.Created.IsZero() || !m.Verb.Writes {
		return nil
	}
	note.OwnMachine, note.Met = own, false
	m.notes.New[name] = note
	return m.writeNotes()
}

package bootstrap

import (
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/bootstrap/workspace"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// installsNote is the note of a saved plan with the nodes of --install.
const installsNote = "tf-hosts-installs"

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
	case slices.ContainsFunc(args.flags, narrows) || c.OnFailed || IsFlagOn(args.flags, "refresh-only", false) || IsFlagOn(args.flags, "destroy", false):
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

// addInstalls adds a -replace flag for each node of --install, unless this run has deployed it.
func (s *session) addInstalls() error {
	for _, name := range s.Install {
		_, inGraph := s.fleet.nodes[name]
		if _, deployed := s.fleet.allVerdicts()[name]; inGraph && !deployed {
			s.args.flags = append(s.args.flags, "-replace="+tfhosts.NodeAddress(name))
		} else if !inGraph && s.Setup.InGraph(name) {
			return tfhosts.WithExit(tfhosts.ExitUsage, "", fmt.Errorf("--install: DEPLOYMENT turns off %q", name))
		}
	}
	return nil
}

// installConsent returns why the disks of a node may be erased.
func (f *fleet) installConsent(name string) tfhosts.InstallConsent {
	f.mu.Lock()
	defer f.mu.Unlock()
	return tfhosts.InstallConsent{Requested: slices.Contains(f.installs, name), OwnMachine: f.newMachines[name].OwnMachine}
}

// addConsent lets a request use and update the note about its machine.
func (f *fleet) addConsent(req *runner.Request) {
	req.Install = f.installConsent(req.Name)
	req.Remember = func(own tfhosts.OwnMachine) error { return f.remember(req.Name, own) }
}

// remember is runner.Request.Remember. The machine stays new, so the next run waits for it, in case it is rebooting.
func (f *fleet) remember(name string, own tfhosts.OwnMachine) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.newMachines[name]
	if m.Created.IsZero() {
		return nil
	}
	m.OwnMachine, m.Met = own, false
	f.newMachines[name] = m
	notes, err := workdir.ReadMachines(f.dir.Path)
	if err != nil {
		return err
	}
	notes.New[name] = m
	return notes.Write(f.dir.Path, f.fault)
}

// saveInstalls notes the nodes of --install in a saved plan.
func (s *session) saveInstalls(plan string) error {
	if len(s.Install) == 0 {
		return nil
	}
	if len(s.fleet.machines) > 0 {
		return tfhosts.WithExit(tfhosts.ExitUsage, "apply the changes of machines first", errors.New("--install: a saved plan that changes machines cannot include it"))
	}
	return s.tofu.AddNote(plan, installsNote, s.Install)
}

// followSavedInstalls allows the installations that a saved plan has shown.
func (s *session) followSavedInstalls() error {
	if err := workspace.ReadNote(s.args.savedPlan, installsNote, &s.fleet.installs); err != nil {
		return err
	}
	for _, name := range s.fleet.installs {
		if !s.Setup.Nodes[name].Installs {
			return tfhosts.WithExit(tfhosts.ExitFailed, "make a new plan", fmt.Errorf("the saved plan installs %q, which no longer has the setting \"install\"", name))
		}
	}
	return nil
}

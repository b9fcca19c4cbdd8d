package bootstrap

import (
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/internal/tfhosts"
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

package bootstrap

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// ReadDeployment reads the submission in DEPLOYMENT and removes the nodes that it does not keep
// from the graph. A second call does nothing, because a pipe can be read only once. Every error has
// exit code 64, unless Nix is missing.
func (c *Config) ReadDeployment(ctx context.Context) error {
	if c.Deployment == "" {
		return nil
	}
	if c.Setup.PublishedNamesExpr == "" {
		return tfhosts.WithExit(tfhosts.ExitUsage, "set published_names_expr in the setup file, or unset DEPLOYMENT",
			errors.New("DEPLOYMENT is set, but the setup file has no published_names_expr"))
	}
	names, err := c.publishedNames(ctx)
	if err != nil {
		return err
	}
	if c.kept, err = c.checkNames(names); err != nil {
		return err
	}
	off := slices.DeleteFunc(tfhosts.SortedNames(c.Setup.Nodes), func(name string) bool { return c.kept[name] })
	if len(off) > 0 {
		c.Events.Notice("DEPLOYMENT turns off " + strings.Join(off, ", ") + ": an apply removes these nodes from the state, and their hosts keep running as they are")
	}
	c.Deployment = ""
	return nil
}

// publishedNames evaluates published_names_expr for the submission.
func (c *Config) publishedNames(ctx context.Context) ([]string, error) {
	text, err := c.submission(ctx)
	if err := tfhosts.Interrupted(ctx, "before the plan"); err != nil {
		return nil, err
	}
	if err != nil {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "set DEPLOYMENT to a JSON object, or to the path of a file with one", err)
	}
	// Evaluate a copy of the checked text: a pipe can be read only once, and a file may change.
	dir, err := os.MkdirTemp("", "tf-hosts-")
	if err != nil {
		return nil, fmt.Errorf("copying DEPLOYMENT: %w", err)
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "submission.json")
	if err := os.WriteFile(path, text, 0o600); err != nil {
		return nil, fmt.Errorf("copying DEPLOYMENT: %w", err)
	}
	c.Events.Step("deployment", "reading which nodes DEPLOYMENT keeps")
	names, err := c.Driver.Names(ctx, c.Setup.PublishedNamesExpr, path)
	if err == nil {
		return names, nil
	}
	if err := tfhosts.Interrupted(ctx, "before the plan"); err != nil {
		return nil, err
	}
	if errors.As(err, new(*tfhosts.ExitError)) {
		return nil, err
	}
	return nil, tfhosts.WithExit(tfhosts.ExitUsage, "correct published_names_expr in the setup file, or DEPLOYMENT", err)
}

// submission returns the JSON text of DEPLOYMENT. Errors do not quote it, since it may contain secrets.
func (c *Config) submission(ctx context.Context) ([]byte, error) {
	text := []byte(c.Deployment)
	where := "DEPLOYMENT"
	if !setup.IsSubmission(c.Deployment) {
		where = fmt.Sprintf("DEPLOYMENT, the file %q", c.Deployment)
		var err error
		if text, err = setup.ReadInput(ctx, absolute(c.CallerDir, c.Deployment)); err != nil {
			return nil, fmt.Errorf("reading DEPLOYMENT: %w", err)
		}
	}
	var object map[string]json.RawMessage
	if err := json.Unmarshal(text, &object); err != nil {
		return nil, fmt.Errorf("reading %s: not a JSON object: %w", where, err)
	}
	if object == nil {
		return nil, fmt.Errorf("reading %s: not a JSON object: null", where)
	}
	return text, nil
}

// checkNames refuses lists that are probably a mistake: a wrong submission would remove all nodes
// from the state.
func (c *Config) checkNames(names []string) (map[string]bool, error) {
	kept := map[string]bool{}
	var unknown []string
	for _, name := range names {
		if _, ok := c.Setup.Nodes[name]; !ok {
			unknown = append(unknown, fmt.Sprintf("%q", name))
		}
		kept[name] = true
	}
	self := c.Setup.Self
	switch {
	case len(unknown) > 0:
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "correct published_names_expr, or add these nodes to the setup",
			fmt.Errorf("published_names_expr returned nodes that are not in the setup: %s", strings.Join(unknown, ", ")))
	case len(names) == 0 && !c.Allow.Has(consent.Empty, ""):
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "to turn off all nodes: --allow empty",
			errors.New("DEPLOYMENT turns off every node"))
	case self != nil && !kept[self.Node] && (len(names) > 0 || c.Bootstrap):
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "change DEPLOYMENT so that it keeps this node",
			fmt.Errorf("DEPLOYMENT turns off %q, which runs the state server", self.Node))
	}
	return kept, nil
}

// graphNodes returns the nodes that are in the graph, with the settings of this run.
func (req *Request) graphNodes(s *tfhosts.Setup) nodes.Set {
	set := nodes.Of(s)
	maps.DeleteFunc(set, func(name string, _ nodes.Node) bool { return !s.InGraph(name) || req.kept != nil && !req.kept[name] })
	for name, n := range set {
		// As in colmena, the goal of a reboot is boot, unless --goal changes it.
		if req.Reboot || req.reboots[name] == decide.RebootAlways && !n.Settings.Reboot {
			n.Settings.Reboot = true
			n.Settings.Goal = "boot"
		}
		if req.reboots[name] == decide.RebootIfNeeded || req.Verb.Name == "reboot" {
			n.Settings.RebootIfNeeded = new(true)
		}
		n.Settings.Goal = cmp.Or(req.Goal, n.Settings.Goal)
		set[name] = n
	}
	return set
}

package preview

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// ShowCircuits prints what a proposal changes in the circuits. It first reads the new steps on their hosts.
// That is not part of OpenTofu's plan, so the planned values do not depend on whether a host has answered.
func (v View) ShowCircuits(ctx context.Context, proposed *proposal.Proposal, show func(*tofu.Planned) error) error {
	startsAfresh := func(node string) bool { // the run replaces what is on the node before its steps run
		install := v.Machines.InstallConsent(node)
		return proposed.Machines[node].IsNew() || install.Requested || !install.Created.IsZero()
	}
	planned := proposed.Plan
	var changes []*tofu.Change
	var created []provider.NewStep
	for i, c := range planned.Others {
		if isNewOnHost(c) && v.Steps != nil {
			changes = append(changes, &planned.Others[i])
			created = append(created, fleet.NewStep(c))
		}
	}
	var previews []tfhosts.Preview
	if proposed.Scope.SkipRefresh {
		previews = slices.Repeat([]tfhosts.Preview{{Finding: tfhosts.HostNotRead, Detail: "-refresh=false"}}, len(created))
	} else if len(created) > 0 {
		previews = v.Steps.Of(ctx, created, startsAfresh)
	}
	if err := tfhosts.Interrupted(ctx, "while reading the hosts"); err != nil {
		return err
	}
	secret := secretPaths(planned)
	removed := removedPaths(planned)
	var refusals []error
	for i, c := range changes {
		p := previews[i]
		if p.Err != nil && !removed[p.Foreign] && c.Unknown["skipped"] != true { // otherwise the apply decides
			refusals = append(refusals, fmt.Errorf("%s: %w", c.Address, p.Err))
		}
		path, _ := c.After["path"].(string)
		c.OnHost = withoutSecrets(p, *c, secret[path])
	}
	if err := show(withReplaced(planned, proposed.RepeatedSteps(v.Setup))); err != nil {
		return err
	}
	return errors.Join(refusals...)
}

// withReplaced returns a copy of a plan in which some steps are replaced. OpenTofu sees only their new login, or no change at all.
func withReplaced(planned *tofu.Planned, steps []proposal.Change) *tofu.Planned {
	shown := *planned
	shown.Others = slices.Clone(planned.Others)
	for i, c := range shown.Others {
		if slices.ContainsFunc(steps, func(step proposal.Change) bool { return step.Address == c.Address }) {
			shown.Others[i].Action = "replace"
		}
	}
	return &shown
}

// isNewOnHost reports whether a plan applies a step to a target that the state knows nothing about.
func isNewOnHost(c tofu.Change) bool {
	switch {
	case !fleet.IsStep(c) || c.After == nil || c.After["skipped"] == true:
		return false
	case c.Before["skipped"] == true && c.Before["revision"] == nil: // it never ran
		return c.Action != ""
	}
	return c.Action == "create" || c.Action == "replace" && c.Before["id"] != c.After["id"]
}

// secretPaths returns the files in which a step has or had a secret, on any host.
func secretPaths(planned *tofu.Planned) map[string]bool {
	paths := map[string]bool{}
	for _, c := range planned.Others {
		for _, values := range []map[string]any{c.Before, c.After} {
			mayGetSecret := c.Unknown["content_hmac"] == true && c.Unknown["skipped"] != true
			hasSecret := values["content_hmac"] != nil || mayGetSecret || isSensitive(c)
			if path, ok := values["path"].(string); ok && fleet.IsStep(c) && hasSecret {
				paths[path] = true
			}
		}
	}
	return paths
}

// removedPaths returns the files that a plan removes, on any host.
func removedPaths(planned *tofu.Planned) map[string]bool {
	paths := map[string]bool{}
	for _, c := range planned.Others {
		if path, ok := c.After["path"].(string); ok && c.Action != "" && c.After["state"] == "absent" {
			paths[path] = true
		}
		if path, ok := c.Before["path"].(string); ok && (c.Action == "delete" || c.Action == "replace") && c.Before["on_remove"] != "forget" {
			paths[path] = true
		}
	}
	return paths
}

// isSensitive reports whether an argument of a step is sensitive. Other values can repeat it, such as the current line.
func isSensitive(c tofu.Change) bool {
	return slices.ContainsFunc(tfhosts.SortedNames(c.Secret), func(name string) bool {
		return name != "ssh" && (c.After[name] != nil || c.Before[name] != nil || c.Unknown[name] == true)
	})
}

// withoutSecrets returns the preview of a step without the values that may be sensitive, on the host or in the configuration.
func withoutSecrets(p tfhosts.Preview, c tofu.Change, inSecretFile bool) tfhosts.Preview {
	hides := inSecretFile || isSensitive(c)
	for i, one := range p.Changes {
		if one.Instead == "" && (hides && one.HasText() || c.Secret[one.Name] == true) {
			p.Changes[i] = tfhosts.PreviewChange{Name: one.Name, Instead: "differs; not shown, because it is sensitive"}
		}
	}
	if p.Finding == tfhosts.NotRead && isSensitive(c) { // the reason can quote an argument
		p.Detail = ""
	}
	return p
}

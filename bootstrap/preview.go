package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// showCircuits prints what a plan with these flags changes in the circuits. It first reads the new steps on their hosts.
// That is not part of OpenTofu's plan, so the planned values do not depend on whether a host has answered.
func (s *session) showCircuits(ctx context.Context, planned *tofu.Planned, flags []string) error {
	var changes []*tofu.Change
	var created []provider.NewStep
	for i, c := range planned.Others {
		if isNewOnHost(c) && s.tofu.ServesSteps() {
			changes, created = append(changes, &planned.Others[i]), append(created, newStep(c))
		}
	}
	var previews []tfhosts.Preview
	if !IsFlagOn(flags, "refresh", true) {
		previews = slices.Repeat([]tfhosts.Preview{{Finding: tfhosts.HostNotRead, Detail: "-refresh=false"}}, len(created))
	} else if len(created) > 0 {
		previews = s.Steps.Preview(ctx, created, s.fleet.startsAfresh)
	}
	if err := tfhosts.Interrupted(ctx, "while reading the hosts"); err != nil {
		return err
	}
	secret, removed := secretPaths(planned), removedPaths(planned)
	var refusals []error
	for i, c := range changes {
		p := previews[i]
		if p.Err != nil && !removed[p.Foreign] && c.Unknown["skipped"] != true { // otherwise the apply decides
			refusals = append(refusals, fmt.Errorf("%s: %w", c.Address, p.Err))
		}
		path, _ := c.After["path"].(string)
		c.OnHost = withoutSecrets(p, *c, secret[path])
	}
	if err := s.tofu.ShowCircuits(s.planOutput(), planned); err != nil {
		return err
	}
	return errors.Join(refusals...)
}

// newStep returns a step that a plan creates or replaces.
func newStep(c tofu.Change) provider.NewStep {
	kind, _, _ := strings.Cut(c.Resource, ".")
	id, _ := c.Before["id"].(string)
	return provider.NewStep{Type: kind, Attributes: c.After, Unknown: c.Unknown, Replaces: id}
}

// isNewOnHost reports whether a plan applies a step to a target that the state knows nothing about.
func isNewOnHost(c tofu.Change) bool {
	switch {
	case !isStep(c) || c.After == nil || c.After["skipped"] == true:
		return false
	case c.Before["skipped"] == true && c.Before["revision"] == nil: // it never ran
		return c.Action != ""
	}
	return c.Action == "create" || c.Action == "replace" && c.Before["id"] != c.After["id"]
}

// startsAfresh reports whether the run replaces what is on a node before its steps run.
func (f *fleet) startsAfresh(node string) bool {
	action, consent := f.machines[node].action, f.installConsent(node)
	return action == machineCreated || action == machineReplaced || consent.Requested || !consent.Created.IsZero()
}

// secretPaths returns the files in which a step has or had a secret, on any host.
func secretPaths(planned *tofu.Planned) map[string]bool {
	paths := map[string]bool{}
	for _, c := range planned.Others {
		for _, values := range []map[string]any{c.Before, c.After} {
			if path, ok := values["path"].(string); ok && isStep(c) && (values["content_hmac"] != nil || c.Unknown["content_hmac"] == true && c.Unknown["skipped"] != true || isSensitive(c)) {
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

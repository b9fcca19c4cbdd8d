package fleet

import (
	"encoding/json"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// NewStep returns a step that a plan creates or replaces.
func NewStep(c tofu.Change) provider.NewStep {
	kind, _, _ := strings.Cut(c.Resource, ".")
	id, _ := c.Before["id"].(string)
	return provider.NewStep{Type: kind, Attributes: c.After, Unknown: c.Unknown, Replaces: id}
}

// LoginOf returns the ssh block of a host step, and a key for its connection. The key is "" for other
// resources, if the login is only known after the apply, and if OpenTofu does not connect, as for a
// step that is only forgotten.
func LoginOf(c tofu.Change) (key string, block any) {
	if !IsStep(c) {
		return "", nil
	}
	values := c.After
	if values == nil {
		values = c.Before
		if onRemove, _ := values["on_remove"].(string); onRemove == "" || onRemove == "forget" {
			return "", nil
		}
	}
	ssh, _ := values["ssh"].(map[string]any)
	if host, _ := ssh["host"].(string); host == "" {
		return "", nil
	}
	text, err := json.Marshal(ssh)
	if err != nil {
		return "", nil
	}
	return string(text), ssh
}

// IsOfType reports whether an instance is a step of a type, such as "file".
func IsOfType(c tofu.Change, name string) bool {
	return strings.HasPrefix(c.Resource, steps.ResourcePrefix+name+".")
}

// IsWait reports whether an instance is a wait_for step that stays.
func IsWait(c tofu.Change) bool { return IsOfType(c, "wait_for") && c.After != nil }

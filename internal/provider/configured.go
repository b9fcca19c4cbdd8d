package provider

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"fediversity.eu/tf-hosts/internal/steps"
)

// configured is what the configuration of this run names. OpenTofu checks a configuration before it refreshes or imports.
// What the configuration does not name, the state cannot use: see allow.
type configured struct {
	// node returns the node of the setup that has this host. It is nil without a setup.
	node func(host string, port int64, jumps []string) (Node, bool)

	seen     atomic.Bool // OpenTofu has checked the configuration of a step
	complete atomic.Bool // OpenTofu has checked the whole configuration
	late     atomic.Bool // a data source names logins, which OpenTofu reads only in a plan
	problems sync.Map    // by login: what login.check found

	mu sync.Mutex
	// logins are the ssh blocks whose host is known, by host without the port. The lists are never changed.
	logins map[string][]login
	// checks are the commands that a refresh may run, and the scopes of the steps that it may read without a receipt: see permit.
	checks      map[string]bool
	scopes      map[string][]string     // by targetOf
	declared    map[string]steps.Values // by type and subject: the arguments
	secrets     map[string]bool         // paths of files with content_wo
	secretPaths bool                    // not all of these paths are known
}

func (c *configured) addLogin(l login) {
	c.mu.Lock()
	defer c.mu.Unlock()
	host, key := l.values.Text("host"), l.key()
	named := c.logins[host]
	i, known := slices.BinarySearchFunc(named, key, func(l login, key string) int { return strings.Compare(l.key(), key) })
	if !known {
		c.logins[host] = slices.Insert(slices.Clone(named), i, l)
	}
}

// loginsOf returns the logins of a host, whatever its port.
func (c *configured) loginsOf(l login) []login {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.logins[l.values.Text("host")]
}

// addCheck records a check, or the scope of a step.
func (c *configured) addCheck(check string) {
	if check != "" {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.checks[check] = true
	}
}

func (c *configured) hasCheck(check string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.checks[check]
}

// addStep records a step: the check that a refresh runs, and the arguments, for an import.
func (c *configured) addStep(l login, t *steps.Type, args steps.Values) {
	c.seen.Store(true)
	if !l.unknown {
		c.addCheck(checkOf(l, t, args))
		c.addScope(l, t.New(args))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, secret := args[attrSecret]; secret && args.IsUnknown(attrPath) {
		c.secretPaths = true
	} else if secret {
		c.secrets[args.Text(attrPath)] = true
	}
	if t.Acts || hasUnknown(t, args) {
		return
	}
	kept := make(steps.Values, len(args))
	for _, a := range t.Attributes {
		if v, ok := args[a.Name]; ok {
			kept[a.Name] = v
			if text, ok := v.(string); ok && (a.WriteOnly || len(text) > keptText) {
				kept[a.Name] = steps.Unknown{}
			}
		}
	}
	c.declared[t.Name+" "+t.Subject(args)] = kept
}

// addScope records that the configuration has a step, if its arguments are known.
func (c *configured) addScope(l login, s *steps.Step) {
	if slices.ContainsFunc(s.Type.Attributes, func(a steps.Attribute) bool { return s.Args.IsUnknown(a.Name) }) {
		return
	}
	scope, target := s.Scope(), targetOf(l, s)
	c.addCheck(l.account() + " " + scope)
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.Target() != "" && !slices.Contains(c.scopes[target], scope) {
		c.scopes[target] = append(c.scopes[target], scope)
	}
}

func targetOf(l login, s *steps.Step) string {
	return l.account() + " " + s.Type.Name + " " + s.Target()
}

// sharing returns the scopes of the configured steps that have the target of a step.
func (c *configured) sharing(l login, s *steps.Step) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.scopes[targetOf(l, s)])
}

// keptText is the longest argument that is kept. Longer ones, like contents, are read on the host.
const keptText = 1000

// declaredArgs returns the arguments of the step with this subject, or nil. Those that are not kept are unknown.
func (c *configured) declaredArgs(t *steps.Type, subject string) steps.Values {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.declared[t.Name+" "+subject]
}

// isSecret reports whether the content of a file may be one that the configuration keeps out
// of the state.
func (c *configured) isSecret(path string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.secrets[path] || c.secretPaths && c.declared["file "+path] == nil
}

// isNode reports whether a login is for a node of the setup.
func (c *configured) isNode(l login) bool {
	if c.node == nil {
		return false
	}
	_, is := c.node(l.values.Text("host"), l.port(), l.values.List("jump_hosts"))
	return is
}

// checkLogin returns the problems of a login. Many steps have the same one.
func (c *configured) checkLogin(l login) []problem {
	found, ok := c.problems.Load(l.key())
	if !ok {
		problems := l.check()
		if l.values["user"] == nil && l.values["ssh_config_file"] == nil && !l.values.IsUnknown("host") && !c.isNode(l) { // a node has one
			problems = append(problems, problem{"user", "required, unless ssh_config_file sets it"})
		}
		found, _ = c.problems.LoadOrStore(l.key(), problems)
	}
	return found.([]problem)
}

// nameLogins records the logins and checks in the configuration of the provider.
func (h *Hosts) nameLogins(configured *tfprotov6.DynamicValue) (diags diagnostics) {
	raw, err := configured.Unmarshal(providerSchema().ValueType())
	var config object
	if err == nil {
		config, err = fields(raw)
	}
	if err != nil {
		diags.fail("reading the provider's configuration", err.Error())
		return diags
	}
	return append(h.nameList(config, attrLogins), h.nameList(config, attrCircuits)...)
}

// nameLate records logins and checks that depend on data sources. Steps that were refused without
// them are then read in another round trip.
func (h *Hosts) nameLate(config object) diagnostics {
	diags := h.nameList(config, attrLogins)
	h.configured.late.Store(true)
	h.stored.fetchRefused()
	return diags
}

// nameList records the logins and checks in one attribute.
func (h *Hosts) nameList(config object, attribute string) (diags diagnostics) {
	if config.isNull(attribute) || config.isUnknown(attribute) {
		return nil
	}
	var logins []tftypes.Value
	if err := config[attribute].As(&logins); err != nil {
		diags.fail(attribute, "must be a list of objects", attribute)
		return diags
	}
	for _, one := range logins {
		if err := h.nameEntry(one); err != nil {
			diags.fail(attribute, err.Error(), attribute)
		}
	}
	return diags
}

// nameEntry records one login, with its checks.
func (h *Hosts) nameEntry(entry tftypes.Value) error {
	l, err := readLogin(object{attrSSH: entry})
	if err != nil {
		return err
	}
	h.nameLogin(l)
	block, err := fields(entry)
	if err != nil || l.unknown || block.isNull(attrChecks) || block.isUnknown(attrChecks) {
		return err
	}
	var checks []tftypes.Value
	if err := block[attrChecks].As(&checks); err != nil {
		return fmt.Errorf("reading %s: must be a list of objects", attrChecks)
	}
	for _, check := range checks {
		o, err := fields(check)
		if err != nil {
			return fmt.Errorf("reading %s: %w", attrChecks, err)
		}
		for _, t := range steps.Types() {
			args, err := o.values(t)
			if err != nil {
				return fmt.Errorf("reading %s: %w", attrChecks, err)
			}
			h.configured.addCheck(checkOf(l, t, args))
		}
	}
	return nil
}

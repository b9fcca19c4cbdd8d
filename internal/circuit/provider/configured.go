package provider

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/zclconf/go-cty/cty"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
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
	scope, target := s.Fingerprint(), targetOf(l, s)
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

// nodeAt returns the node of the setup that has the address of a login.
func (c *configured) nodeAt(l login) (Node, bool) {
	if c.node == nil {
		return Node{}, false
	}
	return c.node(l.values.Text("host"), l.port(), l.values.List("jump_hosts"))
}

// isNode reports whether a login is for a node of the setup.
func (c *configured) isNode(l login) bool {
	_, is := c.nodeAt(l)
	return is
}

// nodeOf returns the name of the node whose settings a login gets, or "".
func (c *configured) nodeOf(l login) string {
	if l.values.Has("ssh_config_file") {
		return ""
	}
	node, _ := c.nodeAt(l)
	return node.Target.Name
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

// Logins learns the logins of the configuration: from OpenTofu, or from the file of an earlier process.
type Logins struct {
	conns      *Connections
	configured *configured
	stored     *stored
}

// nameLogins records the logins and checks in the configuration of the provider.
func (ls *Logins) nameLogins(configured *tfprotov6.DynamicValue) (diags diagnostics) {
	config, err := decode(configured, valueType(providerSchema().Block))
	if err != nil {
		diags.fail("reading the provider's configuration", err.Error())
		return diags
	}
	return append(ls.nameList(config, attrLogins), ls.nameList(config, attrCircuits)...)
}

// nameLate records logins and checks that depend on data sources. Steps that were refused without
// them are then read in another round trip.
func (ls *Logins) nameLate(config object) diagnostics {
	diags := ls.nameList(config, attrLogins)
	ls.configured.late.Store(true)
	ls.stored.fetchRefused()
	return diags
}

// nameList records the logins and checks in one attribute.
func (ls *Logins) nameList(config object, attribute string) (diags diagnostics) {
	if config.isNull(attribute) || config.isUnknown(attribute) {
		return nil
	}
	if !isSequence(config[attribute]) {
		diags.fail(attribute, "must be a list of objects", attribute)
		return diags
	}
	for _, one := range config[attribute].AsValueSlice() {
		if err := ls.nameEntry(one); err != nil {
			diags.fail(attribute, err.Error(), attribute)
		}
	}
	return diags
}

// nameEntry records one login, with its checks.
func (ls *Logins) nameEntry(entry cty.Value) error {
	l, err := readLogin(object{attrSSH: entry})
	if err != nil {
		return err
	}
	ls.nameLogin(l)
	block, err := fields(entry)
	if err != nil || l.unknown || block.isNull(attrChecks) || block.isUnknown(attrChecks) {
		return err
	}
	if !isSequence(block[attrChecks]) {
		return fmt.Errorf("reading %s: must be a list of objects", attrChecks)
	}
	for _, check := range block[attrChecks].AsValueSlice() {
		o, err := fields(check)
		if err != nil {
			return fmt.Errorf("reading %s: %w", attrChecks, err)
		}
		for _, t := range steps.Types() {
			args, err := o.values(t)
			if err != nil {
				return fmt.Errorf("reading %s: %w", attrChecks, err)
			}
			ls.configured.addCheck(checkOf(l, t, args))
		}
	}
	return nil
}

// nameLogin records a login that the configuration has. If the state has steps with exactly
// this login, it connects to their host at once, while tofu still checks the configuration.
func (ls *Logins) nameLogin(l login) {
	if l.unknown || l.values.Text("host") == "" {
		return
	}
	ls.configured.addLogin(l)
	if expected, ahead := ls.stored.takeAhead(l.key()); ahead {
		ls.conns.connectAhead(expected)
	}
}

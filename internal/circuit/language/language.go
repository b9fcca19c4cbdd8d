// Package language parses and checks circuits, in which users describe their hosts in HCL. Package tfgen compiles
// circuits to OpenTofu resources, and package steps can run them without OpenTofu. This package contains only the
// language: the caller defines the modules that steps can use, such as "file".
//
// It connects to no host. It reads no file except those that Evaluate finds in an expression.
package language

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/hcl/v2/hclsyntax"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Module is a module that steps or handlers can use, such as "file". Callers define the modules; this
// package knows only the language.
type Module struct {
	// Name is the name in a circuit, such as "ufw". Resource is the type of its OpenTofu resource, such as
	// "conn3x_ufw_rule".
	Name, Resource string
	Arguments      []ModuleArgument
	// Check returns the problems of the arguments. The value of an argument that is not a constant is Unknown{}.
	// If Check is nil, the arguments are not checked.
	Check func(args map[string]any) []ArgumentProblem
	// Claims returns what a step manages on its host. It is called if all identifying arguments are constants.
	Claims func(args map[string]any) []Claim
}

// Claim is something that a step manages, such as "path /etc/motd". Two steps of a circuit cannot have the same
// claim, unless it is Shared for both.
type Claim struct {
	Key    string
	Shared bool
}

// ModuleArgument is an argument of a Module.
//
// Identity means that the argument identifies what the step manages. LocalPath means that it is the path of a
// file on this machine; a relative path starts at the directory of the circuit.
//
// A refresh of some steps runs a command on the host. InCheck is the name of the argument with that command. It
// is set for each argument that affects the command.
type ModuleArgument struct {
	Name                          string
	Required, Identity, LocalPath bool
	InCheck                       string
}

// ArgumentProblem is a problem of an argument.
type ArgumentProblem struct{ Argument, Reason string }

// Argument returns the argument with this name.
func (m *Module) Argument(name string) (ModuleArgument, bool) {
	i := slices.IndexFunc(m.Arguments, func(a ModuleArgument) bool { return a.Name == name })
	if i < 0 {
		return ModuleArgument{}, false
	}
	return m.Arguments[i], true
}

// Modules has the modules for steps and for handlers.
type Modules struct{ Steps, Handlers []Module }

// Source is the text of a file, and its name for messages.
type Source struct {
	Name string
	Text []byte
}

// Program is the content of a set of files.
type Program struct {
	Files    []*File
	Circuits []*Circuit
	// Warnings are mistakes that do not keep the circuits from running.
	Warnings Diagnostics
}

// Circuit returns the circuit with this name, or nil.
func (p *Program) Circuit(name string) *Circuit {
	return find(p.Circuits, func(c *Circuit) bool { return c.Name == name })
}

// find returns the first element that matches, or nil.
func find[T any](all []*T, matches func(*T) bool) *T {
	if i := slices.IndexFunc(all, matches); i >= 0 {
		return all[i]
	}
	return nil
}

// File is a file with circuits, moved blocks and other OpenTofu blocks.
type File struct {
	Name  string
	Text  []byte
	Items []Item
	// Reads has patterns (path.Match) for the local files that OpenTofu may read because of this file. They are
	// relative to its directory, absolute, or begin with "~/".
	Reads []string
}

// HasCircuits reports whether the file has blocks that OpenTofu cannot read.
func (f *File) HasCircuits() bool {
	return slices.ContainsFunc(f.Items, func(i Item) bool { return i.Circuit != nil || i.Move != nil })
}

var overrideName = regexp.MustCompile(`(^|[/_])override\.(circuit\.hcl|(tf|tofu)(\.json)?)$`)

// IsOverride reports whether the file changes blocks of other files.
func (f *File) IsOverride() bool { return overrideName.MatchString(f.Name) }

// Item is a block of a file. Exactly one of the pointers is set, or none in a JSON file.
type Item struct {
	Range   Range
	Circuit *Circuit
	Move    *Move
	// Passed is any other OpenTofu block.
	Passed *Expr
	// Type and Labels are those of the block. Locals has the values of a locals block, and Arguments those of a
	// module or variable block.
	Type      string
	Labels    []string
	Locals    []Argument
	Arguments []Argument
	// Backends are the backend and cloud blocks in a terraform block.
	Backends []Range
}

// Argument returns the value of one of the Arguments, or nil.
func (i *Item) Argument(name string) *Expr { return valueOf(i.Arguments, name) }

// Circuit is an ordered list of steps for a set of hosts.
type Circuit struct {
	Name string
	// Range is the header of the block.
	Range Range
	Hosts Expr
	// HostKeys has the entries of Hosts whose names are constants. Known means that all of them are.
	HostKeys []HostKey
	Known    bool
	SSH      []Argument
	Steps    []*Step
	Probes   []*Probe
	Handlers []*Handler
	// Rollout has strategy, batch_size and max_failures.
	Rollout tfhosts.Rollout
}

// HostKey is an entry of hosts.
type HostKey struct {
	Key   string
	Range Range
	// Settings has the names in its object. It is nil if the value is a string. Opaque means that the value is an
	// expression that could be both.
	Settings []string
	Opaque   bool
	// Address is empty if it is not a constant.
	Address string
	// Node is the node that the host refers to, if it is a constant.
	Node      string
	NodeRange Range
}

// OnNode reports whether the host may refer to a node of the setup.
func (h HostKey) OnNode() bool { return h.Opaque || slices.Contains(h.Settings, NodeSetting) }

// NodeSetting is the setting of a host that refers to a node of the setup. It replaces the address.
const NodeSetting = "node"

// OnNodes reports whether a host of the circuit may refer to a node of the setup.
func (c *Circuit) OnNodes() bool { return !c.Known || slices.ContainsFunc(c.HostKeys, HostKey.OnNode) }

// HostsWithoutUser returns the hosts whose login certainly has no user, unless they are nodes of a setup.
func (c *Circuit) HostsWithoutUser() []HostKey {
	sets := func(name string) bool { return name == "user" || name == "ssh_config_file" }
	if slices.ContainsFunc(c.SSH, func(a Argument) bool { return sets(a.Name) }) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(c.HostKeys), func(h HostKey) bool {
		return h.Address == "" || h.OnNode() || slices.ContainsFunc(h.Settings, sets)
	})
}

// HostSettings returns the settings of a host. Except for the address, they are also settings of the ssh block,
// and override those (spec 001).
func HostSettings() []string {
	return []string{"address", "user", "port", "private_key_file", "host_key", "jump_hosts", "legacy_algorithms"}
}

// SSHSettings returns the settings of the ssh block.
func SSHSettings() []string {
	return append(HostSettings()[1:],
		"ssh_config_file", "become", "become_method", "become_password_file", "known_hosts_file", "proxy_command", "timeout", "agent", "guard", "confirm_after")
}

// Step returns the step with this name, or nil.
func (c *Circuit) Step(name string) *Step {
	return find(c.Steps, func(s *Step) bool { return s.Name == name })
}

// Handler returns the handler with this name, or nil.
func (c *Circuit) Handler(name string) *Handler {
	return find(c.Handlers, func(h *Handler) bool { return h.Name == name })
}

// Argument is an argument of a block.
type Argument struct {
	Name  string
	Range Range // of the name
	Value Expr
}

// Step is a step of a circuit.
type Step struct {
	Name string
	// Range is the header of the block.
	Range       Range
	Module      Module
	ModuleRange Range
	Args        []Argument
	// ForEach is nil for a step without items. ItemKeys has the names of the items if they are constants.
	ForEach   *Expr
	ItemKeys  []string
	DependsOn []Dependency
	Notify    []Name
	// OnlyIf is nil if the step always runs.
	OnlyIf *Expr
	// When decides for each host and item whether the step has an instance. It is nil if all have one.
	When *Expr
	// RunOnce means that the step has instances on one host: On, or the first one if On is nil.
	RunOnce bool
	On      *Expr
}

// Filtered reports whether when or run_once can leave a host without an instance of the step.
func (s *Step) Filtered() bool { return s.When != nil || s.RunOnce }

// expressions returns the expressions of a step, except for those in depends_on and notify.
func (s *Step) expressions() []Expr {
	all := valuesOf(s.Args)
	for _, e := range []*Expr{s.ForEach, s.OnlyIf, s.When, s.On} {
		if e != nil {
			all = append(all, *e)
		}
	}
	return all
}

func valuesOf(args []Argument) []Expr {
	all := make([]Expr, len(args))
	for i, a := range args {
		all[i] = a.Value
	}
	return all
}

// Probe is a command that changes nothing. It runs after the steps that are written before it.
type Probe struct {
	Name string
	// Range is the header of the block.
	Range   Range
	Command Argument
	// After is the number of steps before it.
	After int
}

// probeAddress returns the OpenTofu address of a probe.
func (c *Circuit) probeAddress(p *Probe) string {
	return "data.conn3x_command." + ResourceName(c.Name, p.Name)
}

// Arg returns the value of an argument, or nil.
func (s *Step) Arg(name string) *Expr { return valueOf(s.Args, name) }

func valueOf(args []Argument, name string) *Expr {
	for i := range args {
		if args[i].Name == name {
			return &args[i].Value
		}
	}
	return nil
}

// Address returns the OpenTofu address of a step: conn3x_MODULE.CIRCUIT__STEP.
func (c *Circuit) Address(s *Step) string {
	return s.Module.Resource + "." + ResourceName(c.Name, s.Name)
}

// HandlerAddress returns the OpenTofu address of a handler.
func (c *Circuit) HandlerAddress(h *Handler) string {
	return h.Module.Resource + "." + ResourceName(c.Name, h.Name)
}

// ResourceName returns the name of the OpenTofu resource for a step or handler (spec 001).
func ResourceName(circuit, name string) string { return circuit + "__" + name }

// Dependency is an entry of depends_on: a step, a circuit or another address.
type Dependency struct {
	// Circuit and Step are the names if it is a step. Circuit is empty if the step is in the same circuit. Step is empty for a
	// whole circuit, with its handlers.
	Circuit, Step string
	Value         Expr
}

// IsAwaited reports whether a step depends on a whole circuit.
func (p *Program) IsAwaited(circuit string) bool {
	return slices.ContainsFunc(p.Circuits, func(c *Circuit) bool { return slices.Contains(c.Awaited(), circuit) })
}

// Awaited returns what the steps name in other circuits: the name of a whole circuit, or the ResourceName of a step.
func (c *Circuit) Awaited() (names []string) {
	for _, s := range c.Steps {
		for _, d := range s.DependsOn {
			switch {
			case d.Circuit == "", d.Circuit == c.Name:
			case d.Step == "":
				names = append(names, d.Circuit)
			default:
				names = append(names, ResourceName(d.Circuit, d.Step))
			}
		}
	}
	return names
}

// Addresses returns the resources of all steps and handlers.
func (c *Circuit) Addresses() (all []string) {
	for _, s := range c.Steps {
		all = append(all, c.Address(s))
	}
	for _, h := range c.Handlers {
		all = append(all, c.HandlerAddress(h))
	}
	return all
}

// Name is a name with its position.
type Name struct {
	Name  string
	Range Range
}

// Handler runs on hosts where a step that notifies it has changed something.
type Handler struct {
	Name string
	// Range is the header of the block.
	Range  Range
	Module Module
	Args   []Argument
	// When decides which hosts have the handler. It is nil if all have it.
	When *Expr
}

func (h *Handler) expressions() []Expr {
	if h.When == nil {
		return valuesOf(h.Args)
	}
	return append(valuesOf(h.Args), *h.When)
}

// Notifiers returns the steps that notify a handler. They are sorted by name, so that a handler does not run
// because steps have changed places.
func (c *Circuit) Notifiers(handler string) []*Step {
	var found []*Step
	for _, s := range c.Steps {
		if slices.ContainsFunc(s.Notify, func(n Name) bool { return n.Name == handler }) {
			found = append(found, s)
		}
	}
	slices.SortFunc(found, func(a, b *Step) int { return strings.Compare(a.Name, b.Name) })
	return found
}

// Move is a moved block for circuits.
type Move struct {
	Range    Range
	From, To Address
}

// The kinds of Address.
const (
	WholeCircuit = ""
	AStep        = "step"
	AHandler     = "handler"
	AHost        = "host"
)

// Address is an address in a moved block:
//
//	circuit.web
//	circuit.web.step.motd
//	circuit.web.step.motd["web1"]
//	circuit.web.handler.reload
//	circuit.web.host["web1"]
type Address struct {
	Circuit, Kind, Name string
	// Instance is the key in brackets, if HasInstance is true.
	Instance    string
	HasInstance bool
	Range       Range
}

// Unknown is the value of an expression that is not a constant.
type Unknown struct{}

// inOrder returns the attributes in the order of the file.
func inOrder(attributes hclsyntax.Attributes) []*hclsyntax.Attribute {
	return slices.SortedFunc(maps.Values(attributes), func(a, b *hclsyntax.Attribute) int { return a.SrcRange.Start.Byte - b.SrcRange.Start.Byte })
}

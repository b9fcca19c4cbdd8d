package language

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// checker finds problems between the blocks of a program.
type checker struct {
	program  *Program
	problems Diagnostics
}

func (p *checker) at(r Range, hint, format string, args ...any) {
	p.problems = append(p.problems, p.program.Diagnose(r, hint, format, args...))
}

func (p *checker) warn(r Range, hint, format string, args ...any) {
	p.program.Warnings = append(p.program.Warnings, p.program.Diagnose(r, hint, format, args...))
}

// check finds the problems between the blocks of a program. It adds its warnings to the program, and removes handlers
// that never run.
func (p *checker) check() {
	p.checkNames()
	for _, c := range p.program.Circuits {
		p.checkWords(c)
		p.checkNotify(c)
		p.checkRunOnce(c)
		p.checkTargets(c)
		p.checkOrder(c)
		p.dropUnusedHandlers(c)
	}
}

// checkNames reports two steps or handlers with the same resource address.
func (p *checker) checkNames() {
	taken := map[string]Range{}
	claim := func(address string, r Range) {
		if other, ok := taken[address]; ok {
			p.at(r, fmt.Sprintf("the other one is at %s", other), "duplicate resource %s", address)
			return
		}
		taken[address] = r
	}
	for _, c := range p.program.Circuits {
		seen := map[string]bool{}
		for _, s := range c.Steps {
			if s.Module.Resource != "" && !seen[s.Name] {
				seen[s.Name] = true
				claim(c.Address(s), s.Range)
			}
		}
		for _, probe := range c.Probes {
			claim(c.probeAddress(probe), probe.Range)
		}
		clear(seen)
		for _, h := range c.Handlers {
			if h.Module.Resource != "" && !seen[h.Name] {
				seen[h.Name] = true
				claim(c.HandlerAddress(h), h.Range)
			}
		}
	}
}

// jinja matches the most frequent variables of Ansible. Other texts with {{ can be templates for another program.
var jinja = regexp.MustCompile(`\{\{-? *(item|inventory_hostname|ansible_\w+)\b`)

// checkWords reports names without a second part that do not exist, such as present in state = present.
// OpenTofu would take them for types of resources. It also reports host == "web1", which is never true.
func (p *checker) checkWords(c *Circuit) {
	expressions := append([]Expr{c.Hosts}, valuesOf(c.SSH)...)
	for _, s := range c.Steps {
		expressions = append(expressions, s.expressions()...)
	}
	for _, probe := range c.Probes {
		expressions = append(expressions, probe.Command.Value)
	}
	for _, h := range c.Handlers {
		expressions = append(expressions, h.expressions()...)
	}
	for _, e := range expressions {
		if jinja.MatchString(e.Src) {
			p.warn(e.Range, "write ${item.key} or ${host.key}", "{{ … }} is copied as it is")
		}
		for _, ref := range e.Refs {
			switch name := ref.Root(); {
			case name == "probe" && len(ref.Names) > 1:
				if i := slices.IndexFunc(c.Probes, func(probe *Probe) bool { return probe.Name == ref.Names[1] }); i >= 0 {
					p.at(e.at(ref), "use "+c.probeAddress(c.Probes[i])+"[each.key]", "unknown name %q", name)
				}
			case name == "host" && len(ref.Names) > 1 && !slices.Contains(hostNames(), ref.Names[1]):
				p.at(e.at(ref), hostHint(ref.Names[1]), "host has no setting %q", ref.Names[1])
			case len(ref.Names) > 1:
			case !slices.Contains(roots(), name):
				p.at(e.at(ref), p.wordHint(e, name), "unknown name %q", name)
			case ref.AsText && objectHint(name) != "":
				p.at(e.at(ref), objectHint(name), "%s is an object, not a string", name)
			}
		}
	}
}

// roots returns the first names of references, in circuits and in OpenTofu.
func roots() []string {
	return []string{
		"host", "item", "each", "var", "local", "step", "circuit", "handler", "data", "module", "path",
		"count", "self", "terraform", "tofu", "resource", "ephemeral",
	}
}

// hostNames returns the names that can follow "host.".
func hostNames() []string { return append([]string{"key", "value", NodeSetting}, HostSettings()...) }

// hostHint returns what to write instead of an unknown setting of a host.
func hostHint(name string) string {
	if name == "name" || name == "hostname" {
		return "for the name of the host, use host.key"
	}
	if near := tfhosts.Near(name, HostSettings()); near != "" {
		return "did you mean host." + near + "?"
	}
	return "for your own values in hosts, use each.value." + name
}

// objectHint returns what to write instead of an object if a text is needed.
func objectHint(name string) string {
	switch name {
	case "host":
		return "use host.key or host.address"
	case "item", "each":
		return fmt.Sprintf("use %[1]s.key or %[1]s.value", name)
	}
	return ""
}

// wordHint returns what to write instead of an unknown name.
func (p *checker) wordHint(e Expr, name string) string {
	for _, f := range p.program.Files {
		for _, item := range f.Items {
			if item.Type == "variable" && slices.Contains(item.Labels, name) {
				return "use var." + name
			}
			if valueOf(item.Locals, name) != nil {
				return "use local." + name
			}
		}
	}
	switch {
	case name == "inventory_hostname": // in Ansible
		return "for the name of the host, use host.key"
	case name == "ansible_host":
		return "for the address of the host, use host.address"
	case e.Src == "yes", e.Src == "on":
		return "use true"
	case e.Src == "no", e.Src == "off":
		return "use false"
	case e.Src == name:
		return fmt.Sprintf("if you mean a string, put it in quotes: %q", name)
	case name == strings.ToUpper(name):
		return fmt.Sprintf("if you mean a variable of the shell, write $${%s}", name)
	}
	return "use host.key, item.key, var.NAME or local.NAME"
}

func (p *checker) checkNotify(c *Circuit) {
	var names []string
	for _, h := range c.Handlers {
		names = append(names, h.Name)
	}
	for _, s := range c.Steps {
		for _, n := range s.Notify {
			if c.Handler(n.Name) != nil {
				continue
			}
			hint := cmp.Or(near(n.Name, names), fmt.Sprintf("add a block to the circuit: handler %q, with a service block", n.Name))
			p.at(n.Range, hint, "there is no handler %q in circuit %q", n.Name, c.Name)
		}
	}
}

// checkRunOnce reports steps whose when, run_once and on do not fit together, or do not fit the hosts.
func (p *checker) checkRunOnce(c *Circuit) {
	var hosts []string
	for _, h := range c.HostKeys {
		hosts = append(hosts, h.Key)
	}
	for _, s := range c.Steps {
		if s.RunOnce && s.When != nil {
			p.at(s.When.Range, "use on to choose the host, or only_if to skip the step", "step %q has both run_once and when", s.Name)
		}
		if s.On == nil {
			continue
		}
		switch host, isText := s.On.Value.(string); {
		case !s.RunOnce:
			p.at(s.On.Range, "add run_once = true", "on works only with run_once")
		case s.On.Known() && !isText:
			p.at(s.On.Range, `on = "web1"`, "on must be the name of a host")
		case isText && c.Known && !slices.Contains(hosts, host):
			p.at(s.On.Range, near(host, hosts), "there is no host %q in circuit %q", host, c.Name)
		}
	}
}

// dropUnusedHandlers removes handlers that no step notifies. As in Conn3x, they get no resource.
func (p *checker) dropUnusedHandlers(c *Circuit) {
	c.Handlers = slices.DeleteFunc(c.Handlers, func(h *Handler) bool {
		unused := len(c.Notifiers(h.Name)) == 0
		if unused {
			p.warn(h.Range, fmt.Sprintf("add notify = [handler.%s] to a step", h.Name), "no step notifies handler %q of circuit %q, so it never runs", h.Name, c.Name)
		}
		return unused
	})
}

// checkTargets reports steps of a circuit that always manage the same thing, such as the same file. It also
// reports this for the items of a step. Two steps can exclude each other: they have the same expression as
// their path, an empty for_each, a condition, or different hosts in on.
func (p *checker) checkTargets(c *Circuit) {
	taken := map[Claim]*Step{}
	for _, s := range c.Steps {
		keys, known := s.claims()
		if len(s.ItemKeys) > 1 && len(keys) > 0 && !keys[0].Shared && s.When == nil {
			p.at(s.ModuleRange, "use item.key or item.value to make them different", "all items of step %q manage the same thing: %s", s.Name, keys[0].Key)
		}
		if !known || s.OnlyIf != nil || s.When != nil || s.On != nil || s.ForEach != nil && len(s.ItemKeys) == 0 {
			continue
		}
		for _, claim := range keys {
			whole, part := taken[claim], taken[Claim{claim.Key, !claim.Shared}]
			switch {
			case whole != nil && !claim.Shared:
				p.at(s.ModuleRange, fmt.Sprintf("combine both steps; the other one is at %s", whole.Range),
					"steps %q and %q manage the same thing: %s", whole.Name, s.Name, claim.Key)
			case part != nil:
				p.warn(s.ModuleRange, fmt.Sprintf("combine both steps; the other one is at %s", part.Range),
					"steps %q and %q can undo each other's changes: %s", part.Name, s.Name, claim.Key)
			}
			taken[claim] = s
		}
	}
}

// claims returns what a step manages on each of its hosts, or nothing if that depends on the item. known reports whether
// it is constant.
func (s *Step) claims() (keys []Claim, known bool) {
	literal := map[string]any{}
	known = true
	var written []string
	for _, a := range s.Args {
		literal[a.Name] = a.Value.Value
		argument, _ := s.Module.Argument(a.Name)
		if !argument.Identity {
			continue
		}
		known = known && a.Value.Known()
		written = append(written, a.Name+" = "+strings.TrimSpace(a.Value.tokens()))
		if slices.ContainsFunc(a.Value.Refs, func(ref Ref) bool { return ref.Root() == "item" }) {
			return nil, false
		}
	}
	if len(written) == 0 {
		return nil, false
	}
	if known && s.Module.Claims != nil {
		maps.DeleteFunc(literal, func(_ string, v any) bool { return v == nil })
		return s.Module.Claims(literal), true
	}
	if s.Module.Claims != nil && slices.ContainsFunc(s.Module.Claims(map[string]any{}), func(c Claim) bool { return c.Shared }) {
		return nil, false // several steps can share a target, such as lines of a file
	}
	slices.Sort(written)
	return []Claim{{Key: s.Module.Resource + " " + strings.Join(written, ", ")}}, known
}

// checkOrder reports steps that depend on themselves or on a later step. OpenTofu would only
// report a cycle, and users would have to find it. Cycles between the steps of several circuits are left to OpenTofu.
func (p *checker) checkOrder(c *Circuit) {
	positions, titles := map[string]int{}, map[string]string{} // by address
	for i, s := range c.Steps {
		positions[c.Address(s)], titles[c.Address(s)] = i, fmt.Sprintf("step %q", s.Name)
	}
	for _, h := range c.Handlers {
		positions[c.HandlerAddress(h)], titles[c.HandlerAddress(h)] = len(c.Steps), fmt.Sprintf("handler %q", h.Name)
	}
	probes := map[string]*Probe{}
	for _, probe := range c.Probes {
		probes[c.probeAddress(probe)] = probe
	}
	for i, s := range c.Steps {
		depends := func(address string, at Range) {
			switch position, ok := positions[address]; {
			case ok && position == i:
				p.at(at, "", "step %q depends on itself", s.Name)
			case ok && position > i:
				p.at(at, "steps run in the order in which they are written, and handlers after them",
					"step %q depends on %s, which runs later", s.Name, titles[address])
			}
		}
		expressions := s.expressions()
		for _, d := range s.DependsOn {
			expressions = append(expressions, d.Value)
			if on, in := p.resolve(c, d); on != nil {
				depends(in.Address(on), d.Value.Range)
			}
		}
		for _, e := range expressions {
			for _, ref := range e.Refs {
				if probe := probes[strings.Join(ref.Names[:min(3, len(ref.Names))], ".")]; probe != nil && probe.After > i {
					p.at(e.at(ref), "write the probe before the step", "step %q needs probe %q, which runs later", s.Name, probe.Name)
				}
				if len(ref.Names) > 1 {
					depends(ref.Names[0]+"."+ref.Names[1], e.at(ref))
				}
			}
		}
	}
}

// resolve returns the step that a dependency names, and its circuit.
func (p *checker) resolve(c *Circuit, d Dependency) (*Step, *Circuit) {
	if d.Step == "" && p.leadsTo(d.Circuit, c.Name, map[string]bool{}) {
		p.at(d.Value.Range, "move the step to a circuit of its own", "circuit %q would wait for itself", c.Name)
	}
	if d.Circuit != "" {
		if c = p.program.Circuit(d.Circuit); c == nil {
			var names []string
			for _, other := range p.program.Circuits {
				names = append(names, other.Name)
			}
			p.at(d.Value.Range, near(d.Circuit, names), "there is no circuit %q", d.Circuit)
			return nil, nil
		}
	}
	if d.Step == "" {
		return nil, nil
	}
	s := c.Step(d.Step)
	if s == nil {
		var names []string
		for _, other := range c.Steps {
			names = append(names, other.Name)
		}
		p.at(d.Value.Range, near(d.Step, names), "there is no step %q in circuit %q", d.Step, c.Name)
	}
	return s, c
}

// leadsTo reports whether a circuit is another one, or waits for all of that, also through others.
func (p *checker) leadsTo(from, to string, seen map[string]bool) bool {
	c := p.program.Circuit(from)
	if c == nil || seen[from] {
		return false
	}
	seen[from] = true
	return from == to || slices.ContainsFunc(c.Awaited(), func(next string) bool { return p.leadsTo(next, to, seen) })
}

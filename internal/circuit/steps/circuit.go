package steps

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// ResourcePrefix starts the names of the provider's resource types.
const ResourcePrefix = "conn3x_"

// CircuitModules returns what a step of a circuit can do: the types of this package. Three of
// them have another name in a circuit: "template" is a file, "ufw" is a ufw_rule, and "service"
// in a handler is a service_action.
func CircuitModules() language.Modules {
	var all language.Modules
	for _, t := range Types() {
		m := t.module()
		switch t.Name {
		case "service_action":
			handler := m
			handler.Name, handler.Arguments = "service", without(m.Arguments, "triggers")
			all.Handlers = append(all.Handlers, handler)
		case "ufw_rule":
			m.Name = "ufw"
		case "file":
			all.Steps = append(all.Steps, templateModule(m))
		}
		all.Steps = append(all.Steps, m)
	}
	return all
}

func without(all []language.ModuleArgument, names ...string) []language.ModuleArgument {
	return slices.DeleteFunc(slices.Clone(all), func(a language.ModuleArgument) bool { return slices.Contains(names, a.Name) })
}

func (t *Type) module() language.Module {
	m := language.Module{Name: t.Name, Resource: ResourcePrefix + t.Name}
	for _, a := range t.Attributes {
		if !a.Computed {
			m.Arguments = append(m.Arguments, language.ModuleArgument{
				Name: a.Name, Required: a.Required, Identity: a.Identity, LocalPath: a.Local, InCheck: a.InCheck,
			})
		}
	}
	m.Check = func(args map[string]any) []language.ArgumentProblem {
		var found []language.ArgumentProblem
		for _, e := range t.Check(t.valuesOf(args)) {
			found = append(found, language.ArgumentProblem{Argument: e.Attribute, Reason: e.Reason})
		}
		return found
	}
	m.Claims = func(args map[string]any) []language.Claim { return t.Claims(t.valuesOf(args)) }
	return m
}

// templateModule turns the module "file" into "template", whose content is rendered from source
// and vars. Its path is destination.
func templateModule(file language.Module) language.Module {
	m := file
	m.Name = "template"
	m.Arguments = append(without(file.Arguments, "path", "state", "content", "content_wo", "content_base64", "source", "source_path"),
		language.ModuleArgument{Name: "source", Required: true, LocalPath: true}, language.ModuleArgument{Name: "destination", Required: true, Identity: true},
		language.ModuleArgument{Name: "vars"}, language.ModuleArgument{Name: "write_only"})
	m.Check = func(args map[string]any) []language.ArgumentProblem {
		var found []language.ArgumentProblem
		if _, ok := args["write_only"].(bool); !ok && args["write_only"] != nil {
			found = append(found, language.ArgumentProblem{Argument: "write_only", Reason: "must be true or false, not an expression"})
		}
		for _, problem := range file.Check(fileArguments(args, language.Unknown{})) {
			if problem.Argument == "path" {
				problem.Argument = "destination"
			}
			found = append(found, problem)
		}
		return found
	}
	m.Claims = func(args map[string]any) []language.Claim {
		return file.Claims(fileArguments(args, nil))
	}
	return m
}

// fileArguments returns the arguments of the file that a template becomes.
func fileArguments(template map[string]any, content any) map[string]any {
	file := maps.Clone(template)
	for _, name := range []string{"source", "destination", "vars", "write_only"} {
		delete(file, name)
	}
	file["path"] = template["destination"]
	if template["write_only"] == true {
		file["content_wo"] = content
	} else {
		file["content"] = content
	}
	return file
}

// valuesOf converts the arguments of a circuit to those of a step. A value of the wrong type
// stays as it is, for Check to refuse.
func (t *Type) valuesOf(args map[string]any) Values {
	values := Values{}
	for name, value := range args {
		a, _ := t.Attribute(name)
		if _, unknown := value.(language.Unknown); unknown {
			value = Unknown{}
		} else if converted, ok := a.Type.Convert(value); ok {
			value = converted
		}
		values[name] = value
	}
	return values
}

// NewPass returns the steps and handlers of all circuits in a program, to run them on one host without
// OpenTofu. host is the key or the address of that host in the circuits, for expressions that use it; a
// circuit with a single host needs none. The error is a language.Diagnostics, which names everything that needs
// OpenTofu: variables, data sources, modules, other resources.
func NewPass(program *language.Program, host string) (*Pass, error) {
	l := &loader{
		program: program, host: host, pass: &Pass{},
		names: map[*language.Circuit]map[string]any{}, ofCircuit: map[*language.Circuit][]int{}, ofStep: map[*language.Step][]int{},
		hosts: map[*language.Circuit][]string{}, before: map[*language.Step][]int{}, whole: map[*language.Circuit][]int{},
	}
	for _, f := range program.Files {
		for _, item := range f.Items {
			if item.Type != "" && !slices.Contains([]string{"locals", "moved", "terraform"}, item.Type) {
				l.problem(item.Range, "%s needs OpenTofu", strings.Join(append([]string{item.Type}, item.Labels...), "."))
			}
		}
	}
	for _, c := range program.Circuits {
		l.names[c] = l.hostNames(c)
	}
	for _, c := range program.Circuits {
		l.addCircuit(c)
	}
	l.checkClaims()
	if len(l.problems) > 0 {
		return nil, l.problems
	}
	return l.pass, nil
}

type loader struct {
	program   *language.Program
	host      string
	pass      *Pass
	ranges    []language.Range // of the steps of the pass
	names     map[*language.Circuit]map[string]any
	ofCircuit map[*language.Circuit][]int // indexes in the pass
	whole     map[*language.Circuit][]int // the same with its handlers
	ofStep    map[*language.Step][]int    // a step with for_each has several
	before    map[*language.Step][]int    // what a step waits for
	hosts     map[*language.Circuit][]string
	problems  language.Diagnostics
}

func (l *loader) problem(r language.Range, format string, args ...any) {
	l.problems = append(l.problems, l.program.Diagnose(r, "", format, args...))
}

// evaluate returns the value of an expression, or nil after a problem.
func (l *loader) evaluate(e language.Expr, names map[string]any) any {
	for _, ref := range e.Refs {
		if root := ref.Root(); (root == "host" || root == "each") && names[root] == nil {
			l.problem(e.Range, "%s is not available: the circuit has several hosts, and none of them is %q", root, l.host)
			return nil
		}
	}
	value, err := l.program.Evaluate(e, names)
	if problems, ok := errors.AsType[language.Diagnostics](err); ok {
		l.problems = append(l.problems, problems...)
	} else if err != nil {
		l.problem(e.Range, "%v", err)
	}
	return value
}

// hostNames returns "host" and "each" for the expressions of a circuit.
func (l *loader) hostNames(c *language.Circuit) map[string]any {
	hosts, _ := l.evaluate(c.Hosts, nil).(map[string]any)
	l.hosts[c] = tfhosts.SortedNames(hosts)
	for key, value := range hosts {
		host := map[string]any{"key": key, "address": value}
		if settings, ok := value.(map[string]any); ok {
			for _, name := range language.HostSettings() {
				host[name] = settings[name]
			}
		}
		if len(hosts) == 1 || key == l.host || host["address"] == l.host {
			return map[string]any{"host": host, "each": map[string]any{"key": key, "value": value}}
		}
	}
	return nil
}

// addCircuit adds the steps and handlers of a circuit to the pass, and returns their indexes.
func (l *loader) addCircuit(c *language.Circuit) []int {
	if all, added := l.whole[c]; added {
		return all
	}
	l.whole[c] = nil
	for _, probe := range c.Probes {
		l.problem(probe.Range, "probe %q needs OpenTofu", probe.Name)
	}
	for i := range c.Steps {
		l.addStep(c, i)
	}
	steps := slices.Clip(l.ofCircuit[c])
	l.whole[c] = steps
	for _, h := range c.Handlers {
		if !l.holds("when", h.When, l.names[c]) {
			continue
		}
		var notifiers []int
		for _, s := range c.Notifiers(h.Name) {
			notifiers = append(notifiers, l.ofStep[s]...)
		}
		l.whole[c] = append(l.whole[c], l.add(c.Name+"."+h.Name, h.Range, h.Module, h.Args, l.names[c], steps, notifiers)...)
	}
	return l.whole[c]
}

// addStep adds a step of a circuit to the pass, after those that it depends on.
func (l *loader) addStep(c *language.Circuit, i int) {
	s := c.Steps[i]
	if _, added := l.ofStep[s]; added {
		return
	}
	l.ofStep[s] = nil
	if i > 0 {
		l.addStep(c, i-1)
	}
	before := slices.Clip(l.ofCircuit[c])
	if i > 0 {
		before = append(before, l.through(c.Steps[i-1])...)
	}
	for _, d := range s.DependsOn {
		switch other := l.program.Circuit(d.Circuit); {
		case d.Step == "" && other == nil:
			l.problem(d.Value.Range, "%s needs OpenTofu", d.Value.Src)
		case d.Step == "":
			before = append(before, l.addCircuit(other)...)
		case other != nil && other != c:
			on := other.Step(d.Step)
			l.addStep(other, slices.Index(other.Steps, on))
			before = append(before, l.through(on)...)
		}
	}
	slices.Sort(before)
	before = slices.Compact(before)
	l.before[s] = before
	if s.RunOnce && !l.isChosen(c, s) {
		return
	}
	names, address := l.names[c], c.Name+"."+s.Name
	if s.ForEach == nil {
		if l.runs(s, names) {
			l.ofStep[s] = l.add(address, s.Range, s.Module, s.Args, names, before, before)
		}
		l.ofCircuit[c] = append(l.ofCircuit[c], l.ofStep[s]...)
		return
	}
	items := map[string]any{}
	switch value := l.evaluate(*s.ForEach, names).(type) {
	case map[string]any:
		items = value
	case []any:
		for _, item := range value {
			key, ok := item.(string)
			if _, taken := items[key]; !ok || taken {
				l.problem(s.ForEach.Range, "for_each of %s: the items of a list must be different strings", address)
				return
			}
			items[key] = item
		}
	}
	for _, key := range tfhosts.SortedNames(items) {
		withItem := map[string]any{"item": map[string]any{"key": key, "value": items[key]}}
		maps.Copy(withItem, names)
		if l.runs(s, withItem) {
			l.ofStep[s] = append(l.ofStep[s], l.add(fmt.Sprintf("%s[%q]", address, key), s.Range, s.Module, s.Args, withItem, before, before)...)
		}
	}
	l.ofCircuit[c] = append(l.ofCircuit[c], l.ofStep[s]...)
}

// through returns what a step has to wait for if it depends on s. A step that is left out keeps the order.
func (l *loader) through(s *language.Step) []int {
	if len(l.ofStep[s]) == 0 {
		return l.before[s]
	}
	return l.ofStep[s]
}

// runs reports whether the when and only_if of a step allow it to run.
func (l *loader) runs(s *language.Step, names map[string]any) bool {
	return l.holds("when", s.When, names) && l.holds("only_if", s.OnlyIf, names)
}

// holds reports whether a condition is true, or is not set. As in OpenTofu, a string can stand for a bool.
func (l *loader) holds(name string, condition *language.Expr, names map[string]any) bool {
	if condition == nil {
		return true
	}
	before := len(l.problems)
	switch value := l.evaluate(*condition, names); {
	case len(l.problems) > before, value == false, value == "false":
	case value == true, value == "true", value == nil && name == "only_if":
		return true
	default:
		l.problem(condition.Range, "%s must be true or false", name)
	}
	return false
}

// isChosen reports whether a step with run_once runs on the host of the pass.
func (l *loader) isChosen(c *language.Circuit, s *language.Step) bool {
	each, ok := l.names[c]["each"].(map[string]any)
	if !ok {
		l.problem(s.Range, "step %q has run_once, but none of the hosts of the circuit is %q", s.Name, l.host)
		return false
	}
	if s.On == nil {
		return each["key"] == l.hosts[c][0]
	}
	before := len(l.problems)
	host, _ := l.evaluate(*s.On, nil).(string)
	if len(l.problems) == before && !slices.Contains(l.hosts[c], host) {
		l.problem(s.On.Range, "on of step %q is not a host of circuit %q", s.Name, c.Name)
	}
	return each["key"] == host
}

// add adds one step to the pass, and returns its index. It returns none after a problem.
func (l *loader) add(name string, r language.Range, m language.Module, written []language.Argument, names map[string]any, after, on []int) []int {
	t, err := Lookup(strings.TrimPrefix(m.Resource, ResourcePrefix))
	if err != nil {
		l.problem(r, "%v", err)
		return nil
	}
	args, at, before := map[string]any{}, map[string]language.Range{}, len(l.problems)
	for _, a := range written {
		args[a.Name], at[a.Name] = l.evaluate(a.Value, names), a.Value.Range
		argument, _ := m.Argument(a.Name)
		if path, ok := args[a.Name].(string); ok && argument.LocalPath && !filepath.IsAbs(path) {
			args[a.Name] = filepath.Join(filepath.Dir(r.File), path)
		}
	}
	if m.Name == "template" && len(l.problems) == before {
		source, _ := args["source"].(string)
		vars, _ := args["vars"].(map[string]any)
		text, err := language.RenderTemplate(source, vars)
		if err != nil {
			l.problem(at["source"], "%v", err)
		}
		args = fileArguments(args, text)
		at["path"] = at["destination"]
	}
	if len(l.problems) > before {
		return nil
	}
	values := t.valuesOf(args)
	for _, e := range t.Check(values) {
		where := cmp.Or(at[e.Attribute], r)
		l.problem(where, "%s: %v", name, e)
	}
	step := &Step{Type: t, Name: name, Args: values, Stateless: true}
	l.pass.steps = append(l.pass.steps, &PassStep{Step: step, After: after, On: on})
	l.ranges = append(l.ranges, r)
	return []int{len(l.pass.steps) - 1}
}

// checkClaims finds steps that manage the same thing. The circuits may be written for different hosts.
func (l *loader) checkClaims() {
	claimed := map[language.Claim]string{}
	for i, s := range l.pass.steps {
		for _, claim := range s.Type.Claims(s.Args) {
			if other := claimed[claim]; other != "" && other != s.Name && !claim.Shared {
				l.problem(l.ranges[i], "%s and %s both manage %s", other, s.Name, claim.Key)
			}
			claimed[claim] = s.Name
		}
	}
}

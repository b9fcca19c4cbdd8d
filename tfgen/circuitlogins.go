package tfgen

import (
	"slices"

	"fediversity.eu/tf-hosts/internal/circuit/language"
)

// logins configures the provider with the login of each host of the circuits, and with the checks
// that a refresh runs there. OpenTofu evaluates the ssh block and the arguments of a step only
// after it has refreshed or removed the step, and the provider takes neither from the state.
//
// OpenTofu configures the provider before any step. So a circuit is left out if its hosts or
// its login depend on a step, or on a module, which could contain steps. The same is true for
// a check. Data sources have these: see lateSources.
//
// Both ways are needed: a provider's configuration cannot use what the provider itself reads, and a module with
// depends_on may read its data sources only in the apply, so that a plan would miss drift.
func (c *compiler) logins() []Generated {
	w, calls := &writer{}, &writer{}
	w.gen("provider \"conn3x\" {\n  circuits = ")
	if !c.loginList(w, calls) {
		return nil
	}
	w.gen("\n}\n")
	// OpenTofu merges an override file with the provider block of the user.
	all := []Generated{{Name: "circuits_logins_override.tf", Text: []byte(w.b.String()), Map: w.m}}
	if calls.b.Len() > 0 {
		all = append(all, Generated{Name: "circuits_logins.tf", Text: []byte(calls.b.String()), Map: calls.m})
	}
	return all
}

// LoginModule begins the name of the call of a login module. The name of the module itself follows.
const LoginModule = "conn3x_logins_"

// Logins returns the login module of a module: a second module that has only its logins, for the configuration of
// the provider in the root module. That cannot use an output of the module itself: the output would have to wait
// for the steps in the depends_on of the module block, and these steps for the provider.
//
// needs are the variables of the login module. It is nil if there are no logins.
func Logins(p *language.Program, o CircuitOptions) (text Generated, needs []string) {
	o.Called = true
	c := &compiler{program: p, options: o, timing: timing{program: p, late: o.Late, inLogins: true}, needed: map[string]bool{}}
	w, list := &writer{}, &writer{}
	if !c.loginList(list, w) {
		return Generated{}, nil
	}
	needs = []string{}
	for _, k := range p.Circuits {
		if c.timing.hasLogin(k) {
			c.enter(k.Range.File)
			w.from = k.Range
			w.gen("locals {\n")
			c.hostLocals(w, k)
			w.gen("}\n")
		}
	}
	if slices.ContainsFunc(p.Circuits, c.onNodes) {
		w.gen(string(nodesLocal(o.Nodes)))
	}
	for _, f := range p.Files {
		c.enter(f.Name)
		for _, item := range f.Items {
			w.from = item.Range
			for _, a := range item.Locals {
				if c.needed["local."+a.Name] {
					w.gen("locals {\n")
					c.attribute(w, a.Name, a.Range, a.Value, nil)
					w.gen("}\n")
				}
			}
			if item.Type == "variable" && len(item.Labels) == 1 && c.needed["variable."+item.Labels[0]] {
				needs = append(needs, item.Labels[0])
				w.gen("variable " + quoted(item.Labels[0]) + " {\n")
				for _, a := range item.Arguments { // the module itself checks the value
					c.attribute(w, a.Name, a.Range, a.Value, nil)
				}
				w.gen("}\n")
			}
		}
	}
	w.gen("output \"logins\" {\n  value = " + list.b.String() + "\n}\n")
	return Generated{Name: "logins.circuit.tf", Text: []byte(w.b.String()), Map: w.m}, needs
}

// CallsLogins reports whether the configuration of the provider can have the logins of the module that a module block of
// p calls.
func CallsLogins(p *language.Program, o CircuitOptions, call language.Item) bool {
	_, ok := timing{program: p, inLogins: o.Called}.loginArguments(call, o.Logins)
	return ok
}

// loginList writes the list of logins, and the calls of login modules. It reports whether there are any.
func (c *compiler) loginList(w, calls *writer) bool {
	w.gen("concat([]")
	named := false
	for _, k := range c.program.Circuits {
		if !c.timing.hasLogin(k) {
			continue
		}
		named = true
		c.enter(k.Range.File)
		w.from = k.Range
		w.gen(", ")
		c.loginsOf(w, k, slices.DeleteFunc(slices.Clone(k.Steps), func(s *language.Step) bool { return !c.timing.hasCheck(s) }))
	}
	for _, f := range c.program.Files {
		c.enter(f.Name)
		for _, item := range f.Items {
			if item.Type == "module" && len(item.Labels) == 1 && c.callLogins(calls, item) {
				named = true
				w.from = item.Range
				call := "module." + LoginModule + item.Labels[0]
				if item.Argument("for_each") != nil || item.Argument("count") != nil {
					w.gen(", concat([], [for conn3x_module in " + call + " : conn3x_module.logins]...)")
				} else {
					w.gen(", " + call + ".logins")
				}
			}
		}
	}
	w.gen(")")
	return named
}

// callLogins writes the call of a login module. It reports whether there is one to call.
func (c *compiler) callLogins(w *writer, item language.Item) bool {
	args, ok := c.timing.loginArguments(item, c.options.Logins)
	if !ok {
		return false
	}
	w.from = item.Range
	w.gen("module " + quoted(LoginModule+item.Labels[0]) + " {\n  source = \"./logins\"\n")
	for _, a := range args {
		c.attribute(w, a.Name, a.Range, a.Value, nil)
	}
	w.gen("}\n")
	return true
}

// check writes a list with the checks of a step on a host.
func (c *compiler) check(w *writer, k *language.Circuit, s *language.Step) {
	m := inLocal()
	w.gen(", [")
	if s.ForEach != nil {
		m.item = "({ key = conn3x_item, value = conn3x_value })"
		w.gen("for conn3x_item, conn3x_value in ")
		c.forEach(w, *s.ForEach)
		w.gen(" : ")
	} else if s.Filtered() {
		w.gen("for conn3x_item in [0] : ")
	}
	w.gen("{")
	for _, a := range inCheck(s) {
		// Convert the values in the same way as OpenTofu converts those of the resource. There it also
		// reports wrong values.
		before, after := "tostring(", ")"
		if a.Name == "environment" {
			before, after = "{ for conn3x_name, conn3x_text in ", " : conn3x_name => tostring(conn3x_text) }"
		}
		w.gen(" " + a.Name + " = try(" + before)
		c.operand(w, a.Value, m)
		w.gen(after + ", null),")
	}
	w.gen(" }")
	switch { // a host without the step does not get its check; the step itself reports wrong values
	case s.When != nil:
		w.gen(" if try(")
		c.operand(w, *s.When, m)
		w.gen(" ? true : false, false)")
	case s.RunOnce:
		w.gen(" if try(conn3x_key == tostring(")
		c.chosenHost(w, k, s)
		w.gen("), false)")
	}
	w.gen("]")
}

// lateSource is a data source conn3x_logins. It has the logins of a circuit and the checks of some of its steps.
type lateSource struct {
	name    string
	checked []*language.Step
	// first is the step that waits for the data source. Later steps wait for this step.
	first *language.Step
}

// lateSources returns the data sources for what the configuration of the provider cannot have. One has the checks that
// are known as soon as other data sources are read. Each check that waits for other steps has a data source of its own.
func (c *compiler) lateSources(k *language.Circuit) []lateSource {
	if c.options.Unchained || len(k.Steps) == 0 {
		return nil
	}
	early, read := c.timing, c.timing
	early.inLogins = c.options.Called // the provider has what the login module knows
	read.readsData = true
	hasLogin := early.hasLogin(k)
	all := []lateSource{{name: k.Name, first: k.Steps[0]}}
	for _, s := range k.Steps {
		switch {
		case len(inCheck(s)) == 0 || hasLogin && early.hasCheck(s):
		case read.hasCheck(s):
			all[0].checked = append(all[0].checked, s)
		default:
			all = append(all, lateSource{language.ResourceName(k.Name, s.Name), []*language.Step{s}, s})
		}
	}
	if hasLogin && len(all[0].checked) == 0 {
		return all[1:]
	}
	return all
}

// loginsOf writes a list with the login on each host of a circuit, and the checks of some steps there.
func (c *compiler) loginsOf(w *writer, k *language.Circuit, checked []*language.Step) {
	if len(checked) == 0 {
		w.gen("values(local." + local(k, "ssh") + ")")
		return
	}
	w.gen("[\n    for conn3x_key, host in local." + local(k, "host") + " : merge(local." + local(k, "ssh") + "[conn3x_key], { checks = concat([]")
	for _, s := range checked {
		w.from = s.Range
		c.check(w, k, s)
	}
	w.from = k.Range
	w.gen(") })\n  ]")
}

package tfgen

import (
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
)

// filter decides which instances a step or handler has, by its when or run_once.
type filter struct {
	circuit *language.Circuit
	// title is `step "NAME"` or `handler "NAME"`, and name is the end of the names of its local values.
	title, name string
	// all is the local value with all possible instances.
	all string
	// at is the argument that decides. It is nil if all instances exist.
	at *language.Range
	// argument is "when" or "on", if there is one.
	argument string
}

func stepFilter(k *language.Circuit, s *language.Step) filter {
	f := filter{circuit: k, title: "step " + quoted(s.Name), name: "step_" + s.Name, all: "local." + local(k, "keys")}
	if s.ForEach != nil {
		f.all = "local." + local(k, "items_"+s.Name)
	}
	switch {
	case s.When != nil:
		f.at, f.argument = &s.When.Range, "when"
	case s.On != nil:
		f.at, f.argument = &s.On.Range, "on"
	case s.RunOnce:
		f.at = &s.Range
	}
	return f
}

func handlerFilter(k *language.Circuit, h *language.Handler) filter {
	f := filter{circuit: k, title: "handler " + quoted(h.Name), name: "handler_" + h.Name, all: "local." + local(k, "keys")}
	if h.When != nil {
		f.at, f.argument = &h.When.Range, "when"
	}
	return f
}

// value returns the local value with the result of when for each instance, or with the host of run_once.
func (f filter) value() string { return "local." + local(f.circuit, "filter_"+f.name) }

// kept returns the local value with the instances that exist.
func (f filter) kept() string {
	if f.at == nil {
		return f.all
	}
	return "local." + local(f.circuit, "instances_"+f.name)
}

// definition returns the beginning of the line that defines "local.NAME".
func definition(local string) string { return "  " + strings.TrimPrefix(local, "local.") + " = " }

// keep returns the line that defines kept.
func (f filter) keep(condition string) string {
	return definition(f.kept()) + "{ for conn3x_key, conn3x_value in " + f.all + " : conn3x_key => conn3x_value if " + condition + " }"
}

// forEach writes the for_each of the resource.
func (f filter) forEach(w *writer) {
	from, errs := w.from, Errors(nil)
	if f.argument != "" {
		hint := "Use only_if for a condition that only the apply knows, such as the result of a probe.\n" +
			"A host that does not exist yet has no facts: write the value in hosts, and use each.value."
		if f.argument == "on" {
			hint = "Use a key of hosts that does not depend on the result of a resource."
		}
		w.from, errs = *f.at, Errors{"Invalid for_each argument": {
			Summary: f.argument + " of " + f.title + " is unknown during the plan, or sensitive",
			Detail:  "The plan needs it, and the keys of hosts and for_each, to decide which instances exist.\n" + hint,
		}}
	}
	w.line("  for_each = "+f.kept(), errs)
	w.gen("\n")
	w.from = from
}

// filterLocals writes the local values with the instances of steps and handlers that have when or run_once.
func (c *compiler) filterLocals(w *writer, k *language.Circuit) {
	from := w.from
	for _, s := range k.Steps {
		if s.When != nil {
			c.when(w, stepFilter(k, s), *s.When, s.ForEach != nil)
		} else if s.RunOnce {
			c.runOnce(w, k, s)
		}
	}
	for _, h := range k.Handlers {
		if h.When != nil {
			c.when(w, handlerFilter(k, h), *h.When, false)
		}
	}
	w.from = from
}

// when writes the condition and its use on separate lines, because their errors differ.
func (c *compiler) when(w *writer, f filter, condition language.Expr, hasItems bool) {
	hosts := "local." + local(f.circuit, "host")
	loop, m := "host in "+hosts, inLocal()
	if hasItems {
		host := hosts + "[conn3x_item.host]"
		loop, m = "conn3x_item in "+f.all, &meaning{host: host, item: "conn3x_item", eachKey: "conn3x_item.host", eachValue: host + ".value"}
	}
	w.from = *f.at
	w.gen("\n" + definition(f.value()))
	w.gen("{ for conn3x_key, " + loop + " : conn3x_key => ")
	c.operand(w, condition, m)
	w.gen(" }\n")
	wrong := Error{Summary: "when of " + f.title + " must be true or false", Detail: "Write a comparison, such as each.value.role == \"db\"."}
	w.line(f.keep(f.value()+"[conn3x_key]"), Errors{"Invalid 'for' condition": wrong, "Condition is null": wrong})
}

func (c *compiler) runOnce(w *writer, k *language.Circuit, s *language.Step) {
	f, host := stepFilter(k, s), "conn3x_key"
	if s.ForEach != nil {
		host = "conn3x_value.host"
	}
	w.from = *f.at
	w.gen("\n" + definition(f.value()))
	c.chosenHost(w, k, s)
	w.gen("\n")
	chosen := f.value()
	if s.On != nil { // the lookup fails if there is no such host
		chosen = "local." + local(k, "host") + "[" + chosen + "].key"
	}
	w.line(f.keep(host+" == "+chosen),
		Errors{"Invalid index": {Summary: "on of " + f.title + " is not a host of circuit " + quoted(k.Name), Detail: "Use one of the keys of hosts."}})
}

// chosenHost writes the name of the host of a step with run_once. It is null if the circuit has no hosts.
func (c *compiler) chosenHost(w *writer, k *language.Circuit, s *language.Step) {
	if s.On != nil {
		c.operand(w, *s.On, inLocal())
		return
	}
	w.gen("try(keys(local." + local(k, "keys") + ")[0], null)")
}

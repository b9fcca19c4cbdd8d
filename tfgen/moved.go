package tfgen

import (
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
)

// moves writes the moved blocks for the resources of moved circuits, hosts, steps and handlers.
type moves struct {
	program *language.Program
	all     []*language.Move // of all files
	// instances returns the instance keys of a resource in the state.
	instances func(resource string) []string
	problems  language.Diagnostics
}

func newMoves(p *language.Program, instances func(string) []string) *moves {
	m := &moves{program: p, instances: instances}
	for _, f := range p.Files {
		for _, item := range f.Items {
			if item.Move != nil {
				m.all = append(m.all, item.Move)
			}
		}
	}
	return m
}

func (m *moves) problem(r language.Range, hint, format string, args ...any) {
	m.problems = append(m.problems, m.program.Diagnose(r, hint, format, args...))
}

// write writes the blocks of one move.
func (m *moves) write(w *writer, move *language.Move) {
	switch move.From.Kind {
	case language.WholeCircuit:
		m.moveCircuit(w, move)
	case language.AHost:
		m.moveHost(w, move)
	default:
		m.moveStep(w, move)
	}
}

func (w *writer) moved(from, to string) {
	if !strings.HasSuffix(w.b.String(), "\n") && w.b.Len() > 0 {
		w.gen("\n")
	}
	w.gen("moved {\n  from = " + from + "\n  to = " + to + "\n}\n")
}

// later returns the circuit that has or had this name. It follows the moves of circuits.
func (m *moves) later(name string) *language.Circuit {
	for range len(m.all) + 1 {
		if k := m.program.Circuit(name); k != nil {
			return k
		}
		i := slices.IndexFunc(m.all, func(move *language.Move) bool {
			return move.From.Kind == language.WholeCircuit && move.From.Circuit == name
		})
		if i < 0 {
			return nil
		}
		name = m.all[i].To.Circuit
	}
	return nil
}

// resourceNow returns the resource type of the step or handler that has this name now, or "" if there is none.
func resourceNow(k *language.Circuit, kind, name string) string {
	if s := k.Step(name); kind == language.AStep && s != nil {
		return s.Module.Resource
	}
	if h := k.Handler(name); kind == language.AHandler && h != nil {
		return h.Module.Resource
	}
	return ""
}

// resource returns the resource type of a step or handler that has or had this name, or "" if it does not
// exist any more.
func (m *moves) resource(in, kind, name string) string {
	for range len(m.all) + 1 {
		k := m.later(in)
		if k == nil {
			return ""
		}
		if resource := resourceNow(k, kind, name); resource != "" {
			return resource
		}
		i := slices.IndexFunc(m.all, func(move *language.Move) bool {
			return move.From.Kind == kind && !move.From.HasInstance && move.From.Name == name && m.later(move.From.Circuit) == k
		})
		if i < 0 {
			return ""
		}
		in, name = m.all[i].To.Circuit, m.all[i].To.Name
	}
	return ""
}

func (m *moves) moveStep(w *writer, move *language.Move) {
	kind := m.resource(move.To.Circuit, move.To.Kind, move.To.Name)
	if kind == "" {
		m.problem(move.To.Range, "to must be the current name", "there is no %s %q in circuit %q", move.To.Kind, move.To.Name, move.To.Circuit)
		return
	}
	if k := m.program.Circuit(move.From.Circuit); k != nil && !move.From.HasInstance && resourceNow(k, move.From.Kind, move.From.Name) != "" {
		m.problem(move.From.Range, "remove it or the moved block", "%s %q of circuit %q still exists", move.From.Kind, move.From.Name, move.From.Circuit)
		return
	}
	address := func(a language.Address) string {
		s := kind + "." + language.ResourceName(a.Circuit, a.Name)
		if a.HasInstance {
			s += "[" + quoted(a.Instance) + "]"
		}
		return s
	}
	w.moved(address(move.From), address(move.To))
}

func (m *moves) moveCircuit(w *writer, move *language.Move) {
	k := m.later(move.To.Circuit)
	if k == nil {
		m.problem(move.To.Range, "to must be the current name", "there is no circuit %q", move.To.Circuit)
		return
	}
	if m.program.Circuit(move.From.Circuit) != nil {
		m.problem(move.From.Range, "remove it or the moved block", "circuit %q still exists", move.From.Circuit)
		return
	}
	type thing struct{ kind, name string }
	var things []thing
	for _, s := range k.Steps {
		things = append(things, thing{language.AStep, s.Name})
	}
	for _, h := range k.Handlers {
		things = append(things, thing{language.AHandler, h.Name})
	}
	// The state may still contain steps that were renamed since.
	for _, other := range m.all {
		t := thing{other.From.Kind, other.From.Name}
		if (t.kind == language.AStep || t.kind == language.AHandler) && other.From.Circuit == move.To.Circuit && !other.From.HasInstance && !slices.Contains(things, t) {
			things = append(things, t)
		}
	}
	// The state does not contain steps under names that they got later.
	things = slices.DeleteFunc(things, func(t thing) bool {
		return slices.ContainsFunc(m.all, func(other *language.Move) bool {
			return !other.To.HasInstance && other.To.Kind == t.kind && other.To.Name == t.name && other.To.Circuit == move.To.Circuit && other.From.Circuit == move.To.Circuit
		})
	})
	for _, t := range things {
		kind := m.resource(move.To.Circuit, t.kind, t.name)
		if kind == "" {
			continue // reported for its own moved block
		}
		w.moved(kind+"."+language.ResourceName(move.From.Circuit, t.name), kind+"."+language.ResourceName(move.To.Circuit, t.name))
	}
}

func (m *moves) moveHost(w *writer, move *language.Move) {
	k := m.program.Circuit(move.To.Circuit)
	if k == nil {
		m.problem(move.To.Range, "use the current name of the circuit", "there is no circuit %q", move.To.Circuit)
		return
	}
	if k.Known && slices.ContainsFunc(k.HostKeys, func(h language.HostKey) bool { return h.Key == move.From.Name }) {
		m.problem(move.From.Range, "remove it or the moved block", "host %q of circuit %q still exists", move.From.Name, k.Name)
		return
	}
	instance := func(address, key string) string { return address + "[" + quoted(key) + "]" }
	for _, s := range k.Steps {
		address := k.Address(s)
		if s.ForEach == nil {
			w.moved(instance(address, move.From.Name), instance(address, move.To.Name))
			continue
		}
		items, ok := m.items(address, s, move.From.Name)
		if !ok {
			m.problem(move.Range, "move them one by one: circuit."+k.Name+".step."+s.Name+`["`+move.From.Name+`/ITEM"]`,
				"the items of step %q are not known without a state", s.Name)
			continue
		}
		for _, item := range items {
			w.moved(instance(address, move.From.Name+"/"+item), instance(address, move.To.Name+"/"+item))
		}
	}
	for _, h := range k.Handlers {
		address := k.HandlerAddress(h)
		w.moved(instance(address, move.From.Name), instance(address, move.To.Name))
	}
}

// items returns the items of a step on a host: the constant ones, and those in the state.
func (m *moves) items(address string, s *language.Step, host string) ([]string, bool) {
	items := slices.Clone(s.ItemKeys)
	known := items != nil || m.instances != nil
	if m.instances != nil {
		for _, key := range m.instances(address) {
			if item, ok := strings.CutPrefix(key, host+"/"); ok {
				items = append(items, item)
			}
		}
	}
	slices.Sort(items)
	return slices.Compact(items), known
}

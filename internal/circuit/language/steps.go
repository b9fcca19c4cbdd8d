package language

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
)

func (p *parser) step(f *File, b *hclsyntax.Block) *Step {
	name, ok := p.label(b)
	s := &Step{Name: name, Range: header(b)}
	for _, a := range inOrder(b.Body.Attributes) {
		switch a.Name {
		case "for_each":
			p.forEach(f, s, a.Expr)
		case "depends_on":
			s.DependsOn = p.dependsOn(f, a.Expr)
		case "notify":
			s.Notify = p.notify(a.Expr)
		case "only_if":
			s.OnlyIf = p.condition(f, a)
		case "when":
			s.When = p.condition(f, a)
		case "run_once":
			var isBool bool
			if s.RunOnce, isBool = f.expr(a.Expr).Value.(bool); !isBool {
				p.problem(a.Expr.Range(), "to choose hosts with an expression, use when", "run_once must be true or false")
			}
		case "on":
			x := f.expr(a.Expr)
			s.On = &x
			p.refuseNames(x, "on", "host", "item", "each")
		default:
			hint := near(a.Name, []string{"depends_on", "for_each", "notify", "on", "only_if", "run_once", "when"})
			if slices.Contains(SSHSettings(), a.Name) {
				hint = "write it in the ssh block of the circuit"
			}
			for _, m := range p.modules.Steps {
				if m.Name == a.Name && len(b.Body.Blocks) == 0 {
					hint = asBlock(a.Name)
				}
				if _, ok := m.Argument(a.Name); ok && len(b.Body.Blocks) > 0 && b.Body.Blocks[0].Type == m.Name {
					hint = fmt.Sprintf("write it in the block %s", m.Name)
				}
			}
			p.problem(a.NameRange, hint, "unknown argument %q in a step", a.Name)
		}
	}
	s.Module, s.ModuleRange, s.Args = p.module(f, b, p.modules.Steps, "module")
	if s.ForEach == nil {
		p.noItem(s.expressions()...)
	}
	if !ok {
		return nil
	}
	return s
}

// condition reads an argument that is true or false.
func (p *parser) condition(f *File, a *hclsyntax.Attribute) *Expr {
	x := f.expr(a.Expr)
	if _, isBool := x.Value.(bool); x.Known() && !isBool {
		p.problem(a.Expr.Range(), "", "%s must be true or false", a.Name)
	}
	return &x
}

func (p *parser) probe(f *File, b *hclsyntax.Block) *Probe {
	name, ok := p.label(b)
	probe := &Probe{Name: name, Range: header(b)}
	for _, inner := range b.Body.Blocks {
		p.problem(inner.TypeRange, "", "a probe cannot contain blocks")
	}
	for _, a := range inOrder(b.Body.Attributes) {
		if a.Name != "command" {
			p.problem(a.NameRange, near(a.Name, []string{"command"}), "unknown argument %q in a probe", a.Name)
			continue
		}
		probe.Command = Argument{Name: a.Name, Range: rangeOf(a.NameRange), Value: f.expr(a.Expr)}
		p.noItem(probe.Command.Value)
	}
	if probe.Command.Name == "" {
		p.problem(b.TypeRange, "command = …", "probe %q has no command", name)
		return nil
	}
	if !ok {
		return nil
	}
	return probe
}

func (p *parser) handler(f *File, b *hclsyntax.Block) *Handler {
	name, ok := p.label(b)
	h := &Handler{Name: name, Range: header(b)}
	for _, a := range inOrder(b.Body.Attributes) {
		if a.Name == "when" {
			h.When = p.condition(f, a)
			continue
		}
		p.problem(a.NameRange, "", "unknown argument %q in a handler", a.Name)
	}
	h.Module, _, h.Args = p.module(f, b, p.modules.Handlers, "block")
	p.noItem(h.expressions()...)
	if !ok {
		return nil
	}
	return h
}

func moduleNames(all []Module) []string {
	var names []string
	for _, m := range all {
		names = append(names, m.Name)
	}
	slices.Sort(names)
	return names
}

// module reads the only block of a step or handler: its module, and the arguments. what names the block in errors.
func (p *parser) module(f *File, b *hclsyntax.Block, all []Module, what string) (m Module, at Range, args []Argument) {
	name := strings.Join(b.Labels, " ")
	if len(b.Body.Blocks) == 0 {
		p.problem(b.TypeRange, near("", moduleNames(all)), "%s %q has no %s", b.Type, name, what)
		return m, at, nil
	}
	for _, second := range b.Body.Blocks[1:] {
		p.problem(second.TypeRange, "write a "+b.Type+" for each of them", "%s %q has two %ss", b.Type, name, what)
	}
	inner := b.Body.Blocks[0]
	p.noLabels(inner)
	i := slices.IndexFunc(all, func(m Module) bool { return m.Name == inner.Type })
	if i < 0 {
		p.problem(inner.TypeRange, near(inner.Type, moduleNames(all)), "unknown %s %q", what, inner.Type)
		return m, at, nil
	}
	return all[i], rangeOf(inner.TypeRange), p.arguments(f, inner, &all[i])
}

// arguments reads the arguments of a module.
func (p *parser) arguments(f *File, b *hclsyntax.Block, m *Module) []Argument {
	var names []string
	for _, a := range m.Arguments {
		names = append(names, a.Name)
	}
	for _, inner := range b.Body.Blocks {
		p.problem(inner.TypeRange, "", "%s cannot contain blocks", b.Type)
	}
	var args []Argument
	literal := map[string]any{}
	at := map[string]Range{}
	unknown := false
	for _, a := range inOrder(b.Body.Attributes) {
		arg := Argument{Name: a.Name, Range: rangeOf(a.NameRange), Value: f.expr(a.Expr)}
		if known, ok := m.Argument(a.Name); known.LocalPath {
			f.addRead(pathPattern(a.Expr))
		} else if !ok {
			p.problem(a.NameRange, near(a.Name, names), "unknown argument %[2]q in %[1]s", b.Type, a.Name)
			unknown = true
			continue
		}
		args = append(args, arg)
		at[a.Name] = arg.Value.Range
		if arg.Value.Value != nil {
			literal[a.Name] = arg.Value.Value
		}
		if objectHint(arg.Value.Src) != "" {
			literal[a.Name] = map[string]any{}
		}
	}
	for _, a := range m.Arguments {
		if _, ok := at[a.Name]; a.Required && !ok {
			p.problem(b.TypeRange, a.Name+" = …", "%s: missing argument %q", b.Type, a.Name)
			unknown = true
		}
	}
	if m.Check == nil || unknown {
		return args
	}
	for _, wrong := range m.Check(literal) {
		r := cmp.Or(at[wrong.Argument], rangeOf(b.TypeRange))
		what := cmp.Or(wrong.Argument, b.Type)
		hint := ""
		if i := slices.IndexFunc(args, func(a Argument) bool { return a.Name == wrong.Argument }); i >= 0 {
			hint = objectHint(args[i].Value.Src)
		}
		p.at(r, hint, "%s: %s", what, wrong.Reason)
	}
	return args
}

// noItem reports expressions that use item outside of a step with for_each.
func (p *parser) noItem(all ...Expr) {
	for _, e := range all {
		for _, ref := range e.Refs {
			if ref.Root() == "item" {
				p.at(e.at(ref), "", "item works only in steps with for_each")
			}
		}
	}
}

func (p *parser) forEach(f *File, s *Step, e hclsyntax.Expression) {
	x := f.expr(e)
	s.ForEach = &x
	p.refuseNames(x, "for_each", "item")
	inner := e
	if call, ok := e.(*hclsyntax.FunctionCallExpr); ok && call.Name == "toset" && len(call.Args) == 1 {
		inner = call.Args[0]
	}
	switch v := inner.(type) {
	case *hclsyntax.ObjectConsExpr:
		if inner != e {
			return // OpenTofu reports toset with an object
		}
		for _, item := range v.Items {
			key, ok := literalText(item.KeyExpr)
			if !ok {
				s.ItemKeys = nil
				return
			}
			s.ItemKeys = append(s.ItemKeys, key)
		}
	case *hclsyntax.TupleConsExpr:
		for _, item := range v.Exprs {
			key, ok := literalText(item)
			if !ok {
				if inner == e && len(item.Variables()) == 0 && canEvaluate(item) {
					p.problem(item.Range(), "use an object, { NAME = … }", "the items of a list must be strings")
				}
				s.ItemKeys = nil
				return
			}
			if slices.Contains(s.ItemKeys, key) {
				p.problem(item.Range(), "", "duplicate item %q", key)
			}
			s.ItemKeys = append(s.ItemKeys, key)
		}
	default:
		if x.Known() {
			p.problem(e.Range(), `for_each = ["git", "curl"]`, "for_each must be a list of strings, a set or a map")
		}
	}
}

// dependsOn reads [step.packages, circuit.db, circuit.db.step.schema, terraform_data.x].
func (p *parser) dependsOn(f *File, e hclsyntax.Expression) []Dependency {
	tuple, ok := e.(*hclsyntax.TupleConsExpr)
	if !ok {
		p.problem(e.Range(), "depends_on = [step.NAME]", "depends_on must be a list of addresses")
		return nil
	}
	var all []Dependency
	for _, item := range tuple.Exprs {
		t, diags := hcl.AbsTraversalForExpr(item)
		if diags.HasErrors() {
			p.problem(item.Range(), "depends_on = [step.NAME]", "write addresses in depends_on without quotes")
			continue
		}
		d := Dependency{Value: f.expr(item)}
		ref := namesOf(t)
		switch t.RootName() {
		case "step":
			if len(ref) != 2 || len(t) != 2 {
				p.problem(item.Range(), "step.NAME", "must be a step of this circuit")
				continue
			}
			d.Step = ref[1]
		case "circuit":
			switch {
			case len(ref) == 2 && len(t) == 2:
				d.Circuit = ref[1]
			case len(ref) == 4 && len(t) == 4 && ref[2] == "step":
				d.Circuit, d.Step = ref[1], ref[3]
			default:
				p.problem(item.Range(), "circuit.NAME waits for its steps and handlers, and circuit.NAME.step.NAME for one step", "must be a circuit, or a step of one")
				continue
			}
		}
		all = append(all, d)
	}
	return all
}

// notify reads ["reload"], [handler.reload], or a single handler without brackets.
func (p *parser) notify(e hclsyntax.Expression) []Name {
	items := []hclsyntax.Expression{e}
	if tuple, ok := e.(*hclsyntax.TupleConsExpr); ok {
		items = tuple.Exprs
	}
	var names []Name
	for _, item := range items {
		name, ok := literalText(item)
		if t, diags := hcl.AbsTraversalForExpr(item); !ok && !diags.HasErrors() {
			if ref := namesOf(t); len(t) == 2 && len(ref) == 2 && ref[0] == "handler" {
				name, ok = ref[1], true
			}
		}
		if !ok {
			p.problem(item.Range(), `notify = ["NAME"]`, "notify must be a list of handlers")
			continue
		}
		if slices.ContainsFunc(names, func(n Name) bool { return n.Name == name }) {
			p.problem(item.Range(), "", "duplicate handler %q", name)
			continue
		}
		names = append(names, Name{Name: name, Range: rangeOf(item.Range())})
	}
	return names
}

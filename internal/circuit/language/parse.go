package language

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
)

// parser reads files and collects their problems.
type parser struct {
	modules Modules
	checker // has the program and its problems
}

// Parse reads circuits from files. The error is a Diagnostics with all problems.
func Parse(sources []Source, modules Modules) (*Program, error) {
	p := &parser{modules: modules, checker: checker{program: &Program{}}}
	var names []string
	for _, s := range sources {
		names = append(names, s.Name)
		p.file(s)
	}
	if p.check(); len(p.problems) > 0 {
		return nil, p.problems.sorted(names)
	}
	p.program.Warnings = p.program.Warnings.sorted(names)
	return p.program, nil
}

func (p *parser) problem(r hcl.Range, hint, format string, args ...any) {
	p.at(rangeOf(r), hint, format, args...)
}

func (p *parser) file(s Source) {
	f := &File{Name: s.Name, Text: s.Text}
	p.program.Files = append(p.program.Files, f)
	if strings.HasSuffix(s.Name, ".json") { // as in Conn3x, it cannot contain circuits
		p.json(f)
		return
	}
	file, diags := hclsyntax.ParseConfig(s.Text, s.Name, hcl.InitialPos)
	beginning := Range{File: s.Name, Start: Pos{Line: 1, Column: 1}}
	p.problems = append(p.problems, p.program.diagnoseAll(diags, beginning)...)
	if diags.HasErrors() {
		return // more errors would only be confusing
	}
	body := file.Body.(*hclsyntax.Body) // always, see ParseConfig
	for _, a := range inOrder(body.Attributes) {
		p.problem(a.NameRange, "", "arguments must be inside a block")
	}
	for _, b := range body.Blocks {
		item := Item{Range: rangeOf(blockRange(b))}
		switch {
		case b.Type == "circuit":
			item.Circuit = p.circuit(f, b)
		case b.Type == "moved" && namesCircuit(b):
			item.Move = p.move(b)
		default:
			x := f.passed(b)
			item.Passed, item.Type, item.Labels = &x, b.Type, b.Labels
			switch b.Type {
			case "locals":
				item.Locals = f.arguments(b.Body)
			case "module", "variable":
				item.Arguments = f.arguments(b.Body)
			case "terraform":
				for _, inner := range b.Body.Blocks {
					if inner.Type == "backend" || inner.Type == "cloud" {
						item.Backends = append(item.Backends, rangeOf(blockRange(inner)))
					}
				}
			}
			if b.Type == "module" && len(b.Labels) == 1 {
				p.name(b.Labels[0], b.LabelRanges[0]) // it becomes a part of paths, long before OpenTofu checks it
			}
		}
		if item.Circuit != nil || item.Move != nil || item.Passed != nil {
			f.Items = append(f.Items, item)
		}
	}
}

func (f *File) arguments(body *hclsyntax.Body) []Argument {
	var all []Argument
	for _, a := range inOrder(body.Attributes) {
		all = append(all, Argument{Name: a.Name, Range: rangeOf(a.NameRange), Value: f.expr(a.Expr)})
	}
	return all
}

// label returns the name of a block.
func (p *parser) label(b *hclsyntax.Block) (string, bool) {
	if len(b.Labels) != 1 {
		p.problem(b.TypeRange, fmt.Sprintf("%s \"NAME\" { … }", b.Type), "a %s needs a name", b.Type)
		return "", false
	}
	if !p.name(b.Labels[0], b.LabelRanges[0]) {
		return b.Labels[0], true // so that a reference to it is not a second problem
	}
	if name := b.Labels[0]; strings.Contains(name, "__") && slices.Contains([]string{"circuit", "step", "probe", "handler"}, b.Type) {
		short := name
		for strings.Contains(short, "__") {
			short = strings.ReplaceAll(short, "__", "_")
		}
		p.problem(b.LabelRanges[0], fmt.Sprintf("use %q", short), `the name of a %s must not contain "__"`, b.Type)
	}
	return b.Labels[0], true
}

// name reports whether a name is valid in OpenTofu.
func (p *parser) name(name string, r hcl.Range) bool {
	ok := hclsyntax.ValidIdentifier(name)
	if !ok {
		p.problem(r, "a name begins with a letter and contains letters, digits, _ and -", "invalid name %q", name)
	}
	return ok
}

func header(b *hclsyntax.Block) Range {
	end := b.TypeRange
	if n := len(b.LabelRanges); n > 0 {
		end = b.LabelRanges[n-1]
	}
	return rangeOf(hcl.RangeBetween(b.TypeRange, end))
}

func (p *parser) circuit(f *File, b *hclsyntax.Block) *Circuit {
	name, ok := p.label(b)
	c := &Circuit{Name: name, Range: header(b)}
	for _, a := range inOrder(b.Body.Attributes) {
		if a.Name == "hosts" {
			p.hosts(f, c, a.Expr)
		} else if !slices.Contains(rolloutSettings(), a.Name) {
			hint := near(a.Name, append(rolloutSettings(), "hosts", "ssh", "step", "probe", "handler"))
			if a.Name == "ssh" {
				hint = asBlock(a.Name)
			}
			p.problem(a.NameRange, hint, "unknown argument %q in a circuit", a.Name)
		}
	}
	if b.Body.Attributes["hosts"] == nil {
		p.problem(b.TypeRange, `hosts = { web1 = "203.0.113.10" }`, "the circuit has no hosts")
	}
	ssh := false
	seenSteps, seenHandlers := map[string]Range{}, map[string]Range{}
	for _, inner := range b.Body.Blocks {
		switch inner.Type {
		case "ssh":
			if ssh {
				p.problem(inner.TypeRange, "", "duplicate ssh block")
			}
			ssh = true
			c.SSH = append(c.SSH, p.ssh(f, inner)...)
		case "step":
			if s := p.step(f, inner); s != nil {
				if other, ok := seenSteps[s.Name]; ok {
					p.at(s.Range, fmt.Sprintf("the other one is at %s", other), "duplicate step %q", s.Name)
				}
				seenSteps[s.Name] = s.Range
				c.Steps = append(c.Steps, s)
			}
		case "probe":
			if probe := p.probe(f, inner); probe != nil {
				probe.After = len(c.Steps)
				c.Probes = append(c.Probes, probe)
			}
		case "handler":
			if h := p.handler(f, inner); h != nil {
				if other, ok := seenHandlers[h.Name]; ok {
					p.at(h.Range, fmt.Sprintf("the other one is at %s", other), "duplicate handler %q", h.Name)
				}
				seenHandlers[h.Name] = h.Range
				c.Handlers = append(c.Handlers, h)
			}
		default:
			hint := near(inner.Type, []string{"handler", "probe", "ssh", "step"})
			if inner.Type == "hosts" {
				hint = "write it with an equals sign: hosts = { … }"
			}
			p.problem(inner.TypeRange, hint, "unknown block %q in a circuit", inner.Type)
		}
	}
	if p.rollout(f, c, b.Body.Attributes); ok {
		if other := p.program.Circuit(name); other != nil {
			p.at(c.Range, fmt.Sprintf("the other one is at %s", other.Range), "duplicate circuit %q", name)
			return nil
		}
		p.program.Circuits = append(p.program.Circuits, c)
	}
	return c
}

func (p *parser) noLabels(b *hclsyntax.Block) {
	if len(b.Labels) > 0 {
		p.problem(b.LabelRanges[0], b.Type+" { … }", "a %q block cannot have a name", b.Type)
	}
}

// refuseNames reports references that are not available here.
func (p *parser) refuseNames(e Expr, place string, names ...string) {
	for _, ref := range e.Refs {
		if slices.Contains(names, ref.Root()) {
			p.at(e.at(ref), "", "%s cannot use %s", place, ref.Root())
		}
	}
}

// asBlock is the hint for a block that was written as an argument.
func asBlock(name string) string {
	return fmt.Sprintf("write it without an equals sign: %s { … }", name)
}

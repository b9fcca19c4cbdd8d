package language

import (
	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/zclconf/go-cty/cty"
)

// namesCircuit reports whether a moved block names circuits.
func namesCircuit(b *hclsyntax.Block) bool {
	for _, a := range b.Body.Attributes {
		if t, diags := hcl.AbsTraversalForExpr(a.Expr); !diags.HasErrors() && t.RootName() == "circuit" {
			return true
		}
	}
	return false
}

func (p *parser) move(b *hclsyntax.Block) *Move {
	m := &Move{Range: rangeOf(b.TypeRange)}
	ok := true
	for _, a := range inOrder(b.Body.Attributes) {
		var good bool
		switch a.Name {
		case "from":
			m.From, good = p.address(a.Expr)
		case "to":
			m.To, good = p.address(a.Expr)
		default:
			p.problem(a.NameRange, near(a.Name, []string{"from", "to"}), "unknown argument %q in a moved block", a.Name)
			continue
		}
		ok = ok && good
	}
	if ok && (m.From.Circuit == "" || m.To.Circuit == "") {
		p.problem(b.TypeRange, "", "a moved block needs from and to")
		ok = false
	}
	if ok && (m.From.Kind != m.To.Kind || m.From.HasInstance != m.To.HasInstance) {
		p.at(m.To.Range, "", "from and to must be addresses of the same kind, such as two steps")
		ok = false
	}
	if ok && m.From.Kind == AHost && m.From.Circuit != m.To.Circuit {
		p.at(m.To.Range, "move the circuit or the steps instead", "a host cannot be moved to another circuit")
		ok = false
	}
	if !ok {
		return nil
	}
	return m
}

func (p *parser) address(e hclsyntax.Expression) (Address, bool) {
	const forms = `circuit.NAME, circuit.NAME.step.STEP, circuit.NAME.handler.HANDLER or circuit.NAME.host["KEY"]`
	t, diags := hcl.AbsTraversalForExpr(e)
	if diags.HasErrors() || t.RootName() != "circuit" {
		p.problem(e.Range(), forms, "must be the address of a circuit")
		return Address{}, false
	}
	words := make([]string, 0, len(t))
	indexed := -1
	for i, part := range t[1:] {
		switch part := part.(type) {
		case hcl.TraverseAttr:
			words = append(words, part.Name)
		case hcl.TraverseIndex:
			if part.Key.Type() != cty.String || part.Key.IsNull() {
				p.problem(part.SrcRange, "", "a key must be a string")
				return Address{}, false
			}
			if indexed >= 0 {
				indexed = len(t) + 1
			} else {
				indexed = i
			}
			words = append(words, part.Key.AsString())
		}
	}
	a := Address{Range: rangeOf(e.Range())}
	switch n := len(words); {
	case n == 1 && indexed < 0:
		a.Circuit = words[0]
	case n == 3 && words[1] == AHost && (indexed < 0 || indexed == 2):
		a.Circuit, a.Kind, a.Name = words[0], AHost, words[2]
	case n == 3 && indexed < 0 && (words[1] == AStep || words[1] == AHandler):
		a.Circuit, a.Kind, a.Name = words[0], words[1], words[2]
	case n == 4 && indexed == 3 && (words[1] == AStep || words[1] == AHandler):
		a.Circuit, a.Kind, a.Name, a.Instance, a.HasInstance = words[0], words[1], words[2], words[3], true
	default:
		p.problem(e.Range(), forms, "this cannot be moved")
		return Address{}, false
	}
	return a, true
}

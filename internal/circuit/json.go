package circuit

import (
	"maps"
	"slices"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/hashicorp/hcl/v2/json"
)

// json reads the blocks of a JSON file whose content matters to circuits: calls of modules, variables and local values.
// OpenTofu gets the file as it is.
func (p *parser) json(f *File) {
	file, diags := json.Parse(f.Text, f.Name)
	if diags.HasErrors() {
		return // OpenTofu reports them
	}
	content, _, _ := file.Body.PartialContent(&hcl.BodySchema{Blocks: []hcl.BlockHeaderSchema{
		{Type: "module", LabelNames: []string{"name"}}, {Type: "variable", LabelNames: []string{"name"}}, {Type: "locals"},
	}})
	if content == nil {
		return
	}
	for _, b := range content.Blocks {
		item := Item{Range: rangeOf(b.DefRange), Type: b.Type, Labels: b.Labels}
		if b.Type == "module" {
			p.name(b.Labels[0], b.LabelRanges[0])
		}
		attributes, _ := b.Body.JustAttributes()
		delete(attributes, "validation") // a block
		var all []Argument
		for _, a := range slices.SortedFunc(maps.Values(attributes), func(a, b *hcl.Attribute) int { return a.Range.Start.Byte - b.Range.Start.Byte }) {
			// Each value of JSON is also an expression of HCL, except for a few escapes in strings.
			at := a.Expr.Range()
			if b.Type == "variable" && a.Name == "type" { // "list(string)"
				at.Start.Byte, at.Start.Column, at.End.Byte = at.Start.Byte+1, at.Start.Column+1, at.End.Byte-1
			}
			e, diags := hclsyntax.ParseExpression([]byte(f.slice(at)), f.Name, at.Start)
			if diags.HasErrors() {
				if b.Type == "module" {
					p.note(f.Name, diags)
				}
				continue
			}
			if b.Type == "module" && a.Name == "source" {
				f.addModule(e)
			}
			all = append(all, Argument{Name: a.Name, Range: rangeOf(a.NameRange), Value: f.expr(e)})
		}
		if b.Type == "locals" {
			item.Locals = all
		} else {
			item.Arguments = all
		}
		f.Items = append(f.Items, item)
	}
}

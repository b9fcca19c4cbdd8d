package language

import (
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/hashicorp/hcl/v2/json"
)

// json reads the blocks of a JSON file whose content matters to circuits: calls of modules, variables and local values.
// Of outputs, resources and backends, it only notes that they exist.
func (p *parser) json(f *File) {
	file, diags := json.Parse(f.Text, f.Name)
	if diags.HasErrors() {
		return // OpenTofu reports them
	}
	content, _, _ := file.Body.PartialContent(&hcl.BodySchema{Blocks: []hcl.BlockHeaderSchema{
		{Type: "module", LabelNames: []string{"name"}},
		{Type: "variable", LabelNames: []string{"name"}},
		{Type: "locals"},
		{Type: "output", LabelNames: []string{"name"}},
		{Type: "resource", LabelNames: []string{"type", "name"}},
		{Type: "terraform"},
	}})
	if content == nil {
		return
	}
	for _, b := range content.Blocks {
		item := Item{Range: rangeOf(b.DefRange), Type: b.Type, Labels: b.Labels}
		switch b.Type {
		case "module":
			p.name(b.Labels[0], b.LabelRanges[0])
		case "terraform":
			inner, _, _ := b.Body.PartialContent(&hcl.BodySchema{Blocks: []hcl.BlockHeaderSchema{{Type: "backend", LabelNames: []string{"type"}}, {Type: "cloud"}}})
			for _, backend := range inner.Blocks {
				item.Backends = append(item.Backends, rangeOf(backend.DefRange))
			}
			fallthrough
		case "output", "resource":
			f.Items = append(f.Items, item)
			continue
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
				if b.Type != "module" {
					continue
				}
				// For example, it has quotes within ${…}. OpenTofu can read it, but nothing else may use it early.
				all = append(all, Argument{Name: a.Name, Range: rangeOf(a.NameRange), Value: Expr{
					Range: rangeOf(at), Src: f.slice(at), Value: Unknown{}, Refs: []Ref{{Names: []string{"module"}, Ends: []int{0}}},
				}})
				continue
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

// SetsVariable reports whether a .tfvars or .tfvars.json file has a value for a variable.
func SetsVariable(s Source, name string) bool {
	file, _ := json.Parse(s.Text, s.Name) // OpenTofu reports errors
	if !strings.HasSuffix(s.Name, ".json") {
		file, _ = hclsyntax.ParseConfig(s.Text, s.Name, hcl.InitialPos)
	}
	attributes, _ := file.Body.JustAttributes()
	return attributes[name] != nil
}

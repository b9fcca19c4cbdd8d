package language

import (
	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/hashicorp/hcl/v2/hclwrite"
)

// Format formats a file like "tofu fmt". It returns a Diagnostics if the file is not valid HCL.
func Format(s Source) ([]byte, error) {
	if _, diags := hclsyntax.ParseConfig(s.Text, s.Name, hcl.InitialPos); diags.HasErrors() {
		p := &Program{Files: []*File{{Name: s.Name, Text: s.Text}}}
		return nil, p.diagnoseAll(diags, Range{File: s.Name, Start: Pos{Line: 1, Column: 1}}).sorted([]string{s.Name})
	}
	return hclwrite.Format(s.Text), nil
}

package language

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/zclconf/go-cty/cty"
)

// Backend is the backend block of a root module.
type Backend struct {
	File, Type string
	// Values has the arguments that are constants, as text, with names such as "endpoints.s3". Others are the names of the
	// remaining arguments and blocks.
	Values map[string]string
	Others []string
	// Without is the text of the file without the block.
	Without []byte
}

// ReadBackends returns the backend blocks in the *.tf and *.tofu files of a directory.
func ReadBackends(dir string) (all []Backend, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("reading the root module: %w", err)
	}
	for _, e := range entries {
		if ext := filepath.Ext(e.Name()); ext != ".tf" && ext != ".tofu" || e.IsDir() || e.Name()[0] == '.' {
			continue
		}
		path := filepath.Join(dir, e.Name())
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("reading the root module: %w", err)
		}
		file, problems := hclsyntax.ParseConfig(text, path, hcl.InitialPos)
		if problems.HasErrors() {
			continue // a plan reports them
		}
		for _, outer := range file.Body.(*hclsyntax.Body).Blocks {
			for _, b := range outer.Body.Blocks {
				if outer.Type == "terraform" && b.Type == "backend" && len(b.Labels) == 1 {
					all = append(all, backendOf(path, text, b))
				}
			}
		}
	}
	return all, nil
}

func backendOf(path string, text []byte, block *hclsyntax.Block) Backend {
	start, end := block.Range().Start.Byte, block.Range().End.Byte
	for text[start-1] == ' ' || text[start-1] == '\t' {
		start--
	}
	if text[start-1] == '\n' && text[end] == '\n' {
		end++
	}
	b := Backend{File: path, Type: block.Labels[0], Values: map[string]string{}, Without: slices.Concat(text[:start], text[end:])}
	var add func(name string, v cty.Value)
	add = func(name string, v cty.Value) {
		switch {
		case v.IsNull():
		case v.IsKnown() && v.Type() == cty.String:
			b.Values[name] = v.AsString()
		case v.IsKnown() && v.Type() == cty.Number:
			b.Values[name] = v.AsBigFloat().Text('f', -1)
		case v.IsKnown() && v.Type() == cty.Bool:
			b.Values[name] = strconv.FormatBool(v.True())
		case v.IsKnown() && v.Type().IsObjectType():
			for key, inner := range v.AsValueMap() {
				add(name+"."+key, inner)
			}
		default:
			b.Others = append(b.Others, name)
		}
	}
	for name, a := range block.Body.Attributes {
		v, problems := a.Expr.Value(nil)
		if problems.HasErrors() && !v.Type().IsObjectType() { // such as a variable
			v = cty.DynamicVal
		}
		add(name, v)
	}
	for _, inner := range block.Body.Blocks {
		b.Others = append(b.Others, inner.Type)
	}
	return b
}

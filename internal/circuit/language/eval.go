package language

import (
	"errors"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/zclconf/go-cty/cty"
	"github.com/zclconf/go-cty/cty/convert"
	"github.com/zclconf/go-cty/cty/function"
	"github.com/zclconf/go-cty/cty/function/stdlib"
)

// Evaluate returns the value of an expression without OpenTofu, in the form of Expr.Value. names are the
// values that it can use besides path and local: "host", "item". It can read files beside the circuit. The
// error is a Diagnostics; it names what needs OpenTofu.
func (p *Program) Evaluate(e Expr, names map[string]any) (any, error) {
	if e.Known() {
		return e.Value, nil
	}
	v, err := p.evaluate(e, names, nil)
	if err != nil {
		return nil, err
	}
	plain, err := plainOrNull(v)
	if err != nil {
		return nil, Diagnostics{p.Diagnose(e.Range, "", "%v", err)}
	}
	return plain, nil
}

// evaluate keeps the names of the locals that it is evaluating in open, to find cycles.
func (p *Program) evaluate(e Expr, names map[string]any, open []string) (cty.Value, error) {
	dir, err := filepath.Abs(filepath.Dir(e.Range.File))
	if err != nil {
		return cty.NilVal, err
	}
	variables := map[string]cty.Value{"path": cty.ObjectVal(map[string]cty.Value{"module": cty.StringVal(dir), "root": cty.StringVal(dir)})}
	for name, v := range names {
		variables[name] = ctyValue(v)
	}
	locals := map[string]cty.Value{}
	var problems Diagnostics
	for _, ref := range e.Refs {
		name := strings.Join(ref.Names[:min(2, len(ref.Names))], ".")
		local, isLocal := p.local(name)
		if _, known := variables[ref.Root()]; known {
			continue
		}
		if !isLocal || slices.Contains(open, name) {
			what := map[bool]string{true: "depends on itself", false: "needs OpenTofu"}[isLocal]
			problems = append(problems, p.Diagnose(e.at(ref), "", "%s %s", name, what))
			continue
		}
		if locals[ref.Names[1]], err = p.evaluate(local, nil, append(open, name)); err != nil {
			return cty.NilVal, err
		}
	}
	if len(problems) > 0 {
		return cty.NilVal, problems
	}
	variables["local"] = cty.ObjectVal(locals)
	// An expression can end with a heredoc, which needs a line break.
	parsed, diags := hclsyntax.ParseExpression([]byte(e.Src+"\n"), e.Range.File, hcl.Pos{Line: e.Range.Start.Line, Column: e.Range.Start.Column, Byte: e.Range.Start.Byte})
	value := cty.NilVal
	if !diags.HasErrors() {
		value, diags = parsed.Value(&hcl.EvalContext{Variables: variables, Functions: functions(dir)})
	}
	if diags.HasErrors() {
		return cty.NilVal, p.diagnoseAll(diags, e.Range)
	}
	return value, nil
}

// local returns the expression of a value in a locals block: "local.NAME".
func (p *Program) local(name string) (Expr, bool) {
	for _, f := range p.Files {
		for _, item := range f.Items {
			for _, a := range item.Locals {
				if "local."+a.Name == name {
					return a.Value, true
				}
			}
		}
	}
	return Expr{}, false
}

// functions returns the functions that OpenTofu takes unchanged from the libraries of HCL, and those that read
// files. Relative paths start at dir.
func functions(dir string) map[string]function.Function {
	all := map[string]function.Function{
		"abs": stdlib.AbsoluteFunc, "ceil": stdlib.CeilFunc, "chomp": stdlib.ChompFunc, "chunklist": stdlib.ChunklistFunc,
		"coalescelist": stdlib.CoalesceListFunc, "compact": stdlib.CompactFunc, "concat": stdlib.ConcatFunc, "contains": stdlib.ContainsFunc,
		"distinct": stdlib.DistinctFunc, "element": stdlib.ElementFunc, "flatten": stdlib.FlattenFunc, "floor": stdlib.FloorFunc,
		"format": stdlib.FormatFunc, "formatlist": stdlib.FormatListFunc, "indent": stdlib.IndentFunc, "join": stdlib.JoinFunc,
		"jsondecode": stdlib.JSONDecodeFunc, "jsonencode": stdlib.JSONEncodeFunc, "keys": stdlib.KeysFunc, "lower": stdlib.LowerFunc,
		"max": stdlib.MaxFunc, "merge": stdlib.MergeFunc, "min": stdlib.MinFunc, "range": stdlib.RangeFunc, "regex": stdlib.RegexFunc,
		"regexall": stdlib.RegexAllFunc, "reverse": stdlib.ReverseListFunc, "slice": stdlib.SliceFunc, "sort": stdlib.SortFunc,
		"split": stdlib.SplitFunc, "substr": stdlib.SubstrFunc, "title": stdlib.TitleFunc, "trim": stdlib.TrimFunc,
		"trimprefix": stdlib.TrimPrefixFunc, "trimspace": stdlib.TrimSpaceFunc, "trimsuffix": stdlib.TrimSuffixFunc,
		"upper": stdlib.UpperFunc, "values": stdlib.ValuesFunc, "zipmap": stdlib.ZipmapFunc,
		"toset": stdlib.MakeToFunc(cty.Set(cty.DynamicPseudoType)), "tostring": stdlib.MakeToFunc(cty.String),
	}
	read := func(path cty.Value) ([]byte, string, error) {
		file := path.AsString()
		if !filepath.IsAbs(file) {
			file = filepath.Join(dir, file)
		}
		text, err := os.ReadFile(file)
		return text, file, err
	}
	path := function.Parameter{Name: "path", Type: cty.String}
	all["file"] = function.New(&function.Spec{
		Params: []function.Parameter{path}, Type: function.StaticReturnType(cty.String),
		Impl: func(args []cty.Value, _ cty.Type) (cty.Value, error) {
			text, _, err := read(args[0])
			return cty.StringVal(string(text)), err
		},
	})
	all["templatefile"] = function.New(&function.Spec{
		Params: []function.Parameter{path, {Name: "vars", Type: cty.DynamicPseudoType}}, Type: function.StaticReturnType(cty.String),
		Impl: func(args []cty.Value, _ cty.Type) (cty.Value, error) {
			text, file, err := read(args[0])
			if err != nil {
				return cty.NilVal, err
			}
			if t := args[1].Type(); !t.IsObjectType() && !t.IsMapType() {
				return cty.NilVal, errors.New("vars must be an object")
			}
			template, diags := hclsyntax.ParseTemplate(text, file, hcl.InitialPos)
			if diags.HasErrors() {
				return cty.NilVal, diags
			}
			v, diags := template.Value(&hcl.EvalContext{Variables: args[1].AsValueMap(), Functions: all})
			if diags.HasErrors() {
				return cty.NilVal, diags
			}
			return convert.Convert(v, cty.String)
		},
	})
	return all
}

// RenderTemplate returns a template file with its variables filled in.
func RenderTemplate(file string, vars map[string]any) (string, error) {
	file, err := filepath.Abs(file)
	if err != nil {
		return "", err
	}
	text, err := functions(filepath.Dir(file))["templatefile"].Call([]cty.Value{cty.StringVal(file), ctyValue(vars)})
	if err != nil {
		return "", err
	}
	return text.AsString(), nil
}

// ctyValue is the reverse of plainValue.
func ctyValue(v any) cty.Value {
	switch v := v.(type) {
	case string:
		return cty.StringVal(v)
	case bool:
		return cty.BoolVal(v)
	case int64:
		return cty.NumberIntVal(v)
	case []any:
		list := make([]cty.Value, len(v))
		for i, e := range v {
			list[i] = ctyValue(e)
		}
		return cty.TupleVal(list)
	case map[string]any:
		object := make(map[string]cty.Value, len(v))
		for k, e := range v {
			object[k] = ctyValue(e)
		}
		return cty.ObjectVal(object)
	}
	return cty.NullVal(cty.DynamicPseudoType)
}

// plainValue returns a value in the form of Expr.Value.
func plainValue(v cty.Value) (any, error) {
	t := v.Type()
	switch {
	case v.IsNull():
		return nil, fmt.Errorf("a list or an object cannot contain null here")
	case t == cty.String:
		return v.AsString(), nil
	case t == cty.Bool:
		return v.True(), nil
	case t == cty.Number:
		n, exact := v.AsBigFloat().Int64()
		if exact != big.Exact {
			return nil, fmt.Errorf("%s is not a whole number", v.AsBigFloat())
		}
		return n, nil
	case t.IsTupleType(), t.IsListType(), t.IsSetType():
		list := []any{}
		for _, e := range v.Elements() {
			plain, err := plainValue(e)
			if err != nil {
				return nil, err
			}
			list = append(list, plain)
		}
		return list, nil
	case t.IsObjectType(), t.IsMapType():
		m := map[string]any{}
		for k, e := range v.Elements() {
			plain, err := plainValue(e)
			if err != nil {
				return nil, err
			}
			m[k.AsString()] = plain
		}
		return m, nil
	}
	return nil, fmt.Errorf("a %s cannot be used here", t.FriendlyName())
}

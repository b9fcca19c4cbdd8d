package language

import (
	"bytes"
	"path"
	"slices"
	"strings"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/zclconf/go-cty/cty"
)

// Expr is the source text of an expression or a block.
type Expr struct {
	Src   string
	Range Range
	// Refs are the references to names that are defined outside, in order. Variables of "for"
	// expressions inside do not count.
	Refs []Ref
	// Files are the positions in Src of relative paths that a function reads, such as file("motd").
	// Each is the position after the opening quote.
	Files []int
	// Source is the position in Src of the source of a module block if that is a relative path with an expression:
	// "./${var.kind}". It is the position after the opening quote, or 0.
	Source int
	// Value is the value if the expression is a constant: string, bool, int64, []any,
	// map[string]any, or nil for null. Otherwise it is Unknown{}.
	Value any
	// Atom means that it needs no parentheses beside an operator.
	Atom bool
	// Heredoc means that it may contain a heredoc, which must be followed by a new line.
	Heredoc bool
	// List means that it is written as a list: [a, b]. Object means the same for { a = b } and its loops.
	List, Object bool
	// Relative means that it is a string that begins like a relative path.
	Relative bool
}

// Known reports whether the value is a constant.
func (x Expr) Known() bool {
	_, unknown := x.Value.(Unknown)
	return !unknown
}

// Ref is a reference. For host.key["x"], Names is "host" and "key". Start is the position of the first
// name in Src, and Ends has the positions after each name.
//
// AsText means that a template, a comparison or contains uses the value of a single name, such as host. For an object,
// that is an error, or the comparison is never true.
type Ref struct {
	Names  []string
	Start  int
	Ends   []int
	AsText bool
}

// Root returns the first name.
func (r Ref) Root() string { return r.Names[0] }

// at returns the range of the first name of a reference in the expression.
func (x Expr) at(ref Ref) Range {
	start := x.Range.Start.After(x.Src[:ref.Start])
	return Range{File: x.Range.File, Start: start, End: start.After(x.Src[ref.Start:ref.Ends[0]])}
}

// fileFunctions returns the functions whose first argument is the path of a file.
func fileFunctions() []string {
	return []string{
		"file", "filebase64", "fileexists", "fileset", "filemd5", "filesha1", "filesha256", "filesha512",
		"filebase64sha256", "filebase64sha512", "templatefile",
	}
}

func (f *File) expr(e hclsyntax.Expression) Expr {
	r := e.Range()
	x := Expr{Range: rangeOf(r), Src: f.slice(r), Value: Unknown{}}
	x.addRefs(r.Start.Byte, hclsyntax.Variables(e))
	x.markTexts(r.Start.Byte, e)
	x.addFiles(r.Start.Byte, e)
	f.addReads(e, true)
	if canEvaluate(e) {
		if v, diags := e.Value(nil); !diags.HasErrors() && v.IsWhollyKnown() {
			if plain, err := plainOrNull(v); err == nil {
				x.Value = plain
			}
		}
	}
	x.Heredoc = strings.Contains(x.Src, "<<")
	switch e := e.(type) {
	case *hclsyntax.TupleConsExpr:
		x.List = true
	case *hclsyntax.ObjectConsExpr:
		x.Object = true
	case *hclsyntax.ForExpr:
		x.List, x.Object = e.KeyExpr == nil, e.KeyExpr != nil
	}
	x.Relative = strings.HasPrefix(x.Src, `"`) && relative(e)
	switch e.(type) {
	case *hclsyntax.LiteralValueExpr, *hclsyntax.TemplateExpr, *hclsyntax.TemplateWrapExpr, *hclsyntax.ScopeTraversalExpr,
		*hclsyntax.FunctionCallExpr, *hclsyntax.TupleConsExpr, *hclsyntax.ObjectConsExpr, *hclsyntax.ParenthesesExpr,
		*hclsyntax.IndexExpr, *hclsyntax.RelativeTraversalExpr, *hclsyntax.ForExpr:
		x.Atom = !x.Heredoc
	}
	return x
}

func plainOrNull(v cty.Value) (any, error) {
	if v.IsNull() {
		return nil, nil
	}
	return plainValue(v)
}

// literalText returns the text of a constant key or value.
func literalText(e hclsyntax.Expression) (string, bool) {
	if key, ok := e.(*hclsyntax.ObjectConsKeyExpr); ok {
		if word := hcl.ExprAsKeyword(key); word != "" && !key.ForceNonLiteral {
			return word, true
		}
		e = key.Wrapped
	}
	if !canEvaluate(e) {
		return "", false
	}
	v, diags := e.Value(nil)
	if diags.HasErrors() || !v.IsKnown() || v.IsNull() || v.Type() != cty.String {
		return "", false
	}
	return v.AsString(), true
}

// passed returns a block that is copied for OpenTofu.
func (f *File) passed(b *hclsyntax.Block) Expr {
	r := blockRange(b)
	x := Expr{Range: rangeOf(r), Src: f.slice(r), Value: Unknown{}}
	var walk func(*hclsyntax.Body)
	walk = func(body *hclsyntax.Body) {
		for _, a := range inOrder(body.Attributes) {
			x.addRefs(r.Start.Byte, hclsyntax.Variables(a.Expr))
			x.addFiles(r.Start.Byte, a.Expr)
			f.addReads(a.Expr, b.Type != "resource" && b.Type != "data" && b.Type != "output" || a.Name == "for_each") // these often name files that an apply writes
			if b.Type == "module" && body == b.Body && a.Name == "source" {
				if source := f.expr(a.Expr); !source.Known() && strings.HasPrefix(source.Src, `".`) {
					x.Source = a.Expr.Range().Start.Byte - r.Start.Byte + 1
				}
			}
		}
		for _, inner := range body.Blocks {
			walk(inner.Body)
		}
	}
	walk(b.Body)
	slices.SortFunc(x.Refs, func(a, b Ref) int { return a.Start - b.Start })
	slices.Sort(x.Files)
	return x
}

// namesOf returns the names at the beginning of a reference.
func namesOf(t hcl.Traversal) []string {
	names := []string{t.RootName()}
	for _, part := range t[1:] {
		a, ok := part.(hcl.TraverseAttr)
		if !ok {
			break
		}
		names = append(names, a.Name)
	}
	return names
}

func (f *File) slice(r hcl.Range) string {
	start, end := min(r.Start.Byte, len(f.Text)), min(r.End.Byte, len(f.Text))
	return string(f.Text[start:max(start, end)])
}

// addRefs adds references. Their positions start at the beginning of the file; at is the position of Src.
func (x *Expr) addRefs(at int, all []hcl.Traversal) {
	for _, t := range all {
		root, ok := t[0].(hcl.TraverseRoot)
		if !ok {
			continue
		}
		ref := Ref{Names: namesOf(t), Start: root.SrcRange.Start.Byte - at}
		for _, part := range t[:len(ref.Names)] {
			ref.Ends = append(ref.Ends, part.SourceRange().End.Byte-at)
		}
		x.Refs = append(x.Refs, ref)
	}
	slices.SortStableFunc(x.Refs, func(a, b Ref) int { return a.Start - b.Start })
}

// markTexts sets AsText of the references.
func (x *Expr) markTexts(at int, e hclsyntax.Expression) {
	_ = hclsyntax.VisitAll(e, func(n hclsyntax.Node) hcl.Diagnostics {
		var texts []hclsyntax.Expression
		switch n := n.(type) {
		case *hclsyntax.TemplateExpr:
			texts = n.Parts
		case *hclsyntax.TemplateWrapExpr:
			texts = []hclsyntax.Expression{n.Wrapped}
		case *hclsyntax.BinaryOpExpr:
			texts = []hclsyntax.Expression{n.LHS, n.RHS}
		case *hclsyntax.FunctionCallExpr:
			if n.Name == "contains" && len(n.Args) > 1 {
				texts = n.Args[1:]
			}
		}
		for _, text := range texts {
			name, ok := text.(*hclsyntax.ScopeTraversalExpr)
			if !ok || len(name.Traversal) > 1 {
				continue
			}
			for i := range x.Refs {
				x.Refs[i].AsText = x.Refs[i].AsText || x.Refs[i].Start == name.SrcRange.Start.Byte-at
			}
		}
		return nil
	})
}

// addFiles adds the constant paths that functions read.
func (x *Expr) addFiles(at int, e hclsyntax.Expression) {
	_ = hclsyntax.VisitAll(e, func(n hclsyntax.Node) hcl.Diagnostics {
		if call, ok := n.(*hclsyntax.FunctionCallExpr); ok && len(call.Args) > 0 && slices.Contains(fileFunctions(), call.Name) {
			x.addLocalPath(at, call.Args[0])
		}
		return nil
	})
	slices.Sort(x.Files)
}

// addLocalPath adds a path if it is relative.
func (x *Expr) addLocalPath(at int, e hclsyntax.Expression) {
	start := e.Range().Start.Byte - at
	if start < 0 || start+1 >= len(x.Src) || x.Src[start] != '"' || !relative(e) {
		return
	}
	x.Files = append(x.Files, start+1)
}

// relative reports whether a string begins like a relative path, such as "files/${host.key}". A string
// that begins with an expression does not, because it could be absolute.
func relative(e hclsyntax.Expression) bool {
	t, ok := e.(*hclsyntax.TemplateExpr)
	if !ok || len(t.Parts) == 0 {
		return false
	}
	first, ok := t.Parts[0].(*hclsyntax.LiteralValueExpr)
	if !ok || first.Val.IsNull() || first.Val.Type() != cty.String {
		return false
	}
	p := first.Val.AsString()
	return p != "" && !path.IsAbs(p) && p[0] != '~'
}

// canEvaluate reports whether an expression contains neither functions nor loops, so that it can be
// evaluated here.
func canEvaluate(e hclsyntax.Expression) bool {
	ok := true
	_ = hclsyntax.VisitAll(e, func(n hclsyntax.Node) hcl.Diagnostics {
		switch n.(type) {
		case *hclsyntax.LiteralValueExpr, *hclsyntax.TemplateExpr, *hclsyntax.TupleConsExpr, *hclsyntax.ObjectConsExpr,
			*hclsyntax.ObjectConsKeyExpr, *hclsyntax.ParenthesesExpr, *hclsyntax.ScopeTraversalExpr, *hclsyntax.UnaryOpExpr:
		default:
			ok = false
		}
		return nil
	})
	return ok
}

// tokens returns an expression without spaces, newlines and comments, to compare it with others.
func (x Expr) tokens() string {
	all, _ := hclsyntax.LexExpression([]byte(x.Src), "", hcl.InitialPos)
	var b bytes.Buffer
	for _, t := range all {
		switch t.Type {
		case hclsyntax.TokenNewline, hclsyntax.TokenComment, hclsyntax.TokenEOF:
		default:
			b.Write(t.Bytes)
			b.WriteByte(' ')
		}
	}
	return b.String()
}

func blockRange(b *hclsyntax.Block) hcl.Range {
	return hcl.RangeBetween(b.TypeRange, b.CloseBraceRange)
}

// addReads adds the files that an expression may read: the arguments of file functions. With loose, or if there is such
// a function, it adds every other string that could be a path, because a function may get it through a variable.
func (f *File) addReads(e hclsyntax.Expression, loose bool) {
	var others []string
	_ = hclsyntax.VisitAll(e, func(n hclsyntax.Node) hcl.Diagnostics {
		switch n := n.(type) {
		case *hclsyntax.FunctionCallExpr:
			if len(n.Args) == 0 || !slices.Contains(fileFunctions(), n.Name) {
				break
			}
			pattern := pathPattern(n.Args[0])
			if n.Name == "fileset" && len(n.Args) == 2 {
				pattern += "/" + strings.ReplaceAll(pathPattern(n.Args[1]), `\*`, "*")
			}
			f.addRead(pattern)
			loose = true
		case *hclsyntax.TemplateExpr:
			if p := pathPattern(n); !strings.ContainsAny(p, "*\n") && !path.IsAbs(p) && !strings.HasPrefix(p, "~") {
				others = append(others, p)
			}
		}
		return nil
	})
	for i := 0; loose && i < len(others); i++ {
		f.addRead(others[i])
	}
}

func (f *File) addRead(pattern string) {
	// Ignore patterns that match every file.
	if pattern = path.Clean(pattern); strings.Trim(pattern, "*./~") != "" {
		f.Reads = append(f.Reads, pattern)
	}
}

// pathPattern returns a path with "*" for each part that only OpenTofu can evaluate.
func pathPattern(e hclsyntax.Expression) string {
	switch e := e.(type) {
	case *hclsyntax.TemplateExpr:
		var b strings.Builder
		for _, part := range e.Parts {
			b.WriteString(pathPattern(part))
		}
		return b.String()
	case *hclsyntax.LiteralValueExpr:
		if e.Val.Type() == cty.String && !e.Val.IsNull() {
			return strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`).Replace(e.Val.AsString())
		}
	case *hclsyntax.ScopeTraversalExpr:
		if e.Traversal.RootName() == "path" {
			return "."
		}
	}
	return "*"
}

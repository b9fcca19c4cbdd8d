package language

import (
	"bytes"
	"regexp"
	"strings"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/hashicorp/hcl/v2/json"
)

// SetupPerEnvironment is the way out for users of OpenTofu's workspaces.
const SetupPerEnvironment = `give each environment a setup file with its own state and the same "root_module", and select it with --setup FILE`

// WorkspaceUses returns a problem for each terraform.workspace and tofu.workspace. OpenTofu's http backend has no workspaces,
// so production would get the values of "default".
func (p *Program) WorkspaceUses() (problems Diagnostics) {
	const hint = "replace it with a variable, and pass that with -var or -var-file; " + SetupPerEnvironment
	for _, f := range p.Files {
		if !bytes.Contains(f.Text, []byte("workspace")) { // saves parsing the file again
			continue
		}
		for _, ref := range f.traversals() {
			if len(ref) < 2 || ref.RootName() != "terraform" && ref.RootName() != "tofu" {
				continue
			}
			if attribute, _ := ref[1].(hcl.TraverseAttr); attribute.Name == "workspace" {
				problems = append(problems, p.Diagnose(rangeOf(ref.SourceRange()), hint,
					`%s.workspace is "default" in every environment, because tf-hosts has no workspaces`, ref.RootName()))
			}
		}
	}
	return problems
}

// traversals returns all references in a file. Parse and OpenTofu report its syntax errors.
func (f *File) traversals() []hcl.Traversal {
	if strings.HasSuffix(f.Name, ".json") {
		document, _ := json.ParseExpression(f.Text, f.Name)
		return jsonTraversals(document, "")
	}
	file, _ := hclsyntax.ParseConfig(f.Text, f.Name, hcl.InitialPos)
	return bodyTraversals(file.Body.(*hclsyntax.Body)) // always, see ParseConfig
}

func bodyTraversals(body *hclsyntax.Body) (all []hcl.Traversal) {
	for _, a := range inOrder(body.Attributes) {
		all = append(all, a.Expr.Variables()...)
	}
	for _, b := range body.Blocks {
		all = append(all, bodyTraversals(b.Body)...)
	}
	return all
}

// literalInJSON matches the paths at which OpenTofu does not read a string as a template. The key "//" is a comment.
var literalInJSON = regexp.MustCompile(`\.//$|^\.(variable|output)\.[^.]+\.(default|description)$`)

// jsonTraversals returns the references in the value at a path such as ".output.name.value".
func jsonTraversals(value hcl.Expression, path string) (all []hcl.Traversal) {
	if literalInJSON.MatchString(path) {
		return nil
	}
	if elements, diags := hcl.ExprList(value); !diags.HasErrors() {
		for _, element := range elements {
			all = append(all, jsonTraversals(element, path)...)
		}
		return all
	}
	pairs, diags := hcl.ExprMap(value)
	if diags.HasErrors() {
		return value.Variables()
	}
	for _, pair := range pairs {
		key, _ := pair.Key.Value(nil) // without a context, it is the literal string
		all = append(all, pair.Key.Variables()...)
		all = append(all, jsonTraversals(pair.Value, path+"."+key.AsString())...)
	}
	return all
}

package language

import (
	"bytes"
	"slices"
	"strings"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/tidwall/gjson"
)

// LocalCommands returns the source text of the provisioners "local-exec" in a file, by the TYPE.NAME of their resources. A file in JSON
// has none.
func (f *File) LocalCommands() map[string]string {
	commands := map[string]string{}
	if !bytes.Contains(f.Text, []byte("local-exec")) {
		return commands
	}
	if strings.HasSuffix(f.Name, ".json") { // as terranix writes it
		for kind, resources := range gjson.GetBytes(f.Text, "resource").Map() {
			for name, resource := range resources.Map() {
				if text := resource.Get("provisioner").Raw; strings.Contains(text, "local-exec") {
					commands[kind+"."+name] = text
				}
			}
		}
		return commands
	}
	file, problems := hclsyntax.ParseConfig(f.Text, f.Name, hcl.InitialPos)
	if problems.HasErrors() {
		return commands
	}
	for _, resource := range file.Body.(*hclsyntax.Body).Blocks {
		if resource.Type != "resource" || len(resource.Labels) != 2 {
			continue
		}
		for _, b := range resource.Body.Blocks {
			if b.Type == "provisioner" && slices.Contains(b.Labels, "local-exec") {
				commands[strings.Join(resource.Labels, ".")] += string(b.Body.Range().SliceBytes(f.Text))
			}
		}
	}
	return commands
}

package setup

import (
	"cmp"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/santhosh-tekuri/jsonschema/v6/kind"
	"golang.org/x/text/language"
	"golang.org/x/text/message"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

//go:embed schema.json
var schemaText string

const schemaURL = "https://fediversity.eu/tf-hosts/setup-1.json"

// Schema returns the JSON Schema of the setup file.
func Schema() []byte { return []byte(schemaText) }

// checker compares values with the schema.
type checker struct{ compiler *jsonschema.Compiler }

func newChecker() (*checker, error) {
	document, err := jsonschema.UnmarshalJSON(strings.NewReader(schemaText))
	if err != nil {
		return nil, fmt.Errorf("reading the setup schema: %w", err)
	}
	c := jsonschema.NewCompiler()
	if err := c.AddResource(schemaURL, document); err != nil {
		return nil, fmt.Errorf("reading the setup schema: %w", err)
	}
	return &checker{c}, nil
}

// check reports all differences between a value and the part of the schema at fragment, such as
// "/$defs/ssh_nodes". "" is the whole schema.
func (c *checker) check(fragment, root string, value any, found *problems) error {
	schema, err := c.compiler.Compile(schemaURL + "#" + fragment)
	if err != nil {
		return fmt.Errorf("compiling the setup schema: %w", err)
	}
	err = schema.Validate(value)
	if err == nil {
		return nil
	}
	var failure *jsonschema.ValidationError
	if !errors.As(err, &failure) {
		return fmt.Errorf("checking against the setup schema: %w", err)
	}
	c.report(failure, root, value, found)
	return nil
}

func (c *checker) report(e *jsonschema.ValidationError, root string, value any, found *problems) {
	path := location(root, value, e.InstanceLocation)
	switch k := e.ErrorKind.(type) {
	case *kind.AdditionalProperties:
		for _, name := range k.Properties {
			known := c.properties(e.SchemaURL)
			hint := tfhosts.Suggest(name, known)
			if slices.Contains(known, "ssh_opts") { // it describes a login
				hint = cmp.Or(tfhosts.NodeWay(name), hint)
			}
			if path == atBackend {
				hint = cmp.Or(backendArgumentWay(name), hint)
			}
			found.add(member(path, name), unknownKey, hint)
		}
	case *kind.PropertyNames:
		// The loader checks the names of nodes. The location of this error would be wrong,
		// because the validator overwrites it.
	case *kind.Required:
		for _, name := range k.Missing {
			found.add(member(path, name), "missing", "")
		}
	case *kind.Type:
		hint := ""
		if k.Got == "null" {
			hint = "remove the key instead"
		}
		found.add(path, fmt.Sprintf("must be of type %s, not %s", strings.Join(k.Want, " or "), k.Got), hint)
	case *kind.Const:
		found.addf(path, "must be %v, not %s", k.Want, show(k.Got))
	case *kind.Enum:
		var want, words []string
		for _, w := range k.Want {
			want = append(want, show(w))
			if word, ok := w.(string); ok {
				words = append(words, word)
			}
		}
		hint := ""
		if s, ok := k.Got.(string); ok {
			hint = tfhosts.Suggest(s, words)
		}
		found.add(path, fmt.Sprintf("must be one of %s, not %s", strings.Join(want, ", "), show(k.Got)), hint)
	case *kind.Pattern:
		found.addf(path, "%q does not match %s", k.Got, k.Want)
	case *kind.MinProperties:
		found.addf(path, "must have at least %d entry", k.Want)
	case *kind.MinItems:
		found.addf(path, "must have at least %d item", k.Want)
	default:
		if len(e.Causes) == 0 {
			found.add(path, e.ErrorKind.LocalizedString(message.NewPrinter(language.English)), "")
		}
		for _, cause := range e.Causes {
			c.report(cause, root, value, found)
		}
	}
}

// show returns a value as it is written in the file.
func show(v any) string {
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Sprint(v)
	}
	return string(b)
}

// properties returns the keys that the schema at url allows.
func (c *checker) properties(url string) []string {
	schema, err := c.compiler.Compile(url)
	if err != nil {
		return nil
	}
	return tfhosts.SortedNames(schema.Properties)
}

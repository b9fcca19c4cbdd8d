package provider

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"github.com/zclconf/go-cty/cty"
)

// upgraded checks the types in the JSON of an instance, and returns it with the defaults of missing arguments. Attributes
// that the schema lacks are left out.
func (r *resource) upgraded(state []byte) ([]byte, error) {
	var attributes map[string]any
	decoder := json.NewDecoder(bytes.NewReader(state))
	decoder.UseNumber()
	if err := decoder.Decode(&attributes); err != nil || attributes == nil {
		return nil, errors.New("the state has no valid attributes; " + restoreHint)
	}
	r.kind.NormalizeStored(attributes)
	if attributes[attrSkipped] == nil {
		attributes[attrSkipped] = false
	}
	known := r.wire.AttributeTypes()
	maps.DeleteFunc(attributes, func(name string, _ any) bool { return known[name].Equals(cty.NilType) })
	if ssh, ok := attributes[attrSSH].(map[string]any); ok {
		known := known[attrSSH].AttributeTypes()
		maps.DeleteFunc(ssh, func(name string, _ any) bool { return known[name].Equals(cty.NilType) })
	}
	var wrong []string
	for name, value := range attributes {
		if !hasType(value, known[name]) {
			wrong = append(wrong, name)
		}
	}
	if len(wrong) > 0 {
		return nil, fmt.Errorf("the value of %q is not valid; %s", slices.Min(wrong), restoreHint)
	}
	return json.Marshal(attributes)
}

const restoreHint = "restore a state that tf-hosts has written: tf-hosts state push"

// hasType reports whether a value in the JSON of a state has a type. The errors of OpenTofu do not name the resource, and
// some values crash it or keep it busy for hours.
func hasType(value any, t cty.Type) bool {
	isElement := func(v any) bool { return hasType(v, t.ElementType()) }
	if t.Equals(cty.DynamicPseudoType) && value != nil {
		typed, _ := value.(map[string]any)
		text, err := json.Marshal(value)
		if err != nil || !isPlainType(typed["type"]) || !hasSmallNumbers(typed["value"]) {
			return false
		}
		_, err = tftypes.ValueFromJSON(text, tftypes.DynamicPseudoType) //nolint:staticcheck // cty panics at some of these values
		return err == nil
	}
	switch v := value.(type) {
	case map[string]any:
		if !t.IsObjectType() {
			return t.IsMapType() && every(v, isElement)
		}
		for name, attribute := range v {
			if !hasType(attribute, t.AttributeType(name)) {
				return false
			}
		}
	case []any:
		return t.IsListType() && every(v, isElement)
	case json.Number:
		_, err := v.Int64()
		return t.Equals(cty.Number) && err == nil
	case bool:
		return t.Equals(cty.Bool)
	case string:
		return t.Equals(cty.String)
	}
	return true
}

// every reports whether value is a list or a map whose elements all meet a condition.
func every(value any, ok func(any) bool) bool {
	switch v := value.(type) {
	case []any:
		return !slices.ContainsFunc(v, func(e any) bool { return !ok(e) })
	case map[string]any:
		return every(slices.Collect(maps.Values(v)), ok)
	}
	return false
}

// isPlainType reports whether a type in JSON has no optional attributes, which the type of a value never has.
func isPlainType(t any) bool {
	list, ok := t.([]any)
	switch {
	case !ok:
		return true
	case len(list) != 2:
		return false
	case list[0] == "object" || list[0] == "tuple":
		return every(list[1], isPlainType)
	}
	return isPlainType(list[1])
}

// hasSmallNumbers reports whether all numbers in a value are below 1e309. Others can have any number of digits.
func hasSmallNumbers(value any) bool {
	switch v := value.(type) {
	case json.Number:
		_, err := v.Float64()
		return err == nil
	case []any, map[string]any:
		return every(v, hasSmallNumbers)
	}
	return true
}

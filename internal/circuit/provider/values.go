package provider

import (
	"encoding/json"
	"errors"
	"fmt"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"github.com/zclconf/go-cty/cty"
	"github.com/zclconf/go-cty/cty/convert"
	"github.com/zclconf/go-cty/cty/gocty"
	ctyjson "github.com/zclconf/go-cty/cty/json"
	"github.com/zclconf/go-cty/cty/msgpack"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

// Values are those of cty, as in OpenTofu and in circuits. Only schemas and paths use the types of the plugin protocol.

// object has the attributes of a resource: its configuration, plan or state.
type object map[string]cty.Value

// decode returns a value of the protocol, or nil if it is null.
func decode(encoded *tfprotov6.DynamicValue, t cty.Type) (object, error) {
	if encoded == nil {
		return nil, nil
	}
	unmarshal, data := msgpack.Unmarshal, encoded.MsgPack
	if encoded.JSON != nil {
		unmarshal, data = ctyjson.Unmarshal, encoded.JSON
	}
	v, err := unmarshal(data, t)
	if err != nil {
		return nil, err
	}
	return fields(v)
}

// encode is the reverse of decode.
func (o object) encode(t cty.Type) *tfprotov6.DynamicValue {
	v := cty.NullVal(t)
	if o != nil {
		v = o.value(t)
	}
	encoded, err := msgpack.Marshal(v, t)
	if err != nil {
		panic(err) // the object does not fit the schema
	}
	return &tfprotov6.DynamicValue{MsgPack: encoded}
}

// fields returns the attributes of a resource, or nil if it is null.
func fields(v cty.Value) (object, error) {
	switch {
	case v.IsNull(), !v.IsKnown():
		return nil, nil
	case !isMapping(v):
		return nil, fmt.Errorf("reading a resource: got a %s, but need an object", v.Type().FriendlyName())
	case v.LengthInt() == 0:
		return object{}, nil
	}
	return v.AsValueMap(), nil
}

func isMapping(v cty.Value) bool { return v.Type().IsObjectType() || v.Type().IsMapType() }

// isSequence reports whether a value is a list, a set or a tuple.
func isSequence(v cty.Value) bool { return !v.IsNull() && v.CanIterateElements() && !isMapping(v) }

// value is the reverse of fields. Attributes that o lacks are null.
func (o object) value(t cty.Type) cty.Value {
	all := object{}
	for name, at := range t.AttributeTypes() {
		v, ok := o[name]
		if !ok {
			v = cty.NullVal(at)
		}
		all[name] = v
	}
	return cty.ObjectVal(all)
}

// text returns a string attribute, or "" if it is null or unknown.
func (o object) text(name string) string {
	if v := o[name]; v.IsKnown() && !v.IsNull() && v.Type() == cty.String {
		return v.AsString()
	}
	return ""
}

// isNull reports whether an attribute is null. An unknown one is not.
func (o object) isNull(name string) bool { return o[name].IsNull() }

func (o object) isUnknown(name string) bool { return !o[name].IsKnown() }

func text(s string) cty.Value { return cty.StringVal(s) }

// typesOf returns the type of an attribute, for values and for schemas.
func typesOf(t steps.AttributeType) (cty.Type, tftypes.Type) {
	switch t {
	case steps.Bool:
		return cty.Bool, tftypes.Bool
	case steps.Int:
		return cty.Number, tftypes.Number
	case steps.StringList:
		return cty.List(cty.String), tftypes.List{ElementType: tftypes.String}
	case steps.IntList:
		return cty.List(cty.Number), tftypes.List{ElementType: tftypes.Number}
	case steps.StringMap:
		return cty.Map(cty.String), tftypes.Map{ElementType: tftypes.String}
	case steps.Any:
		return cty.DynamicPseudoType, tftypes.DynamicPseudoType
	}
	return cty.String, tftypes.String
}

// valueType returns the type of the values of a block.
func valueType(block *tfprotov6.SchemaBlock) (t cty.Type) {
	text, err := json.Marshal(block.ValueType()) // both libraries have this form of a type
	if err == nil {
		err = t.UnmarshalJSON(text)
	}
	if err != nil {
		panic(err) // the schema is not valid
	}
	return t
}

// values returns the attributes of a step. Null attributes are missing. A list with an unknown element is Unknown.
func (o object) values(t *steps.Type) (steps.Values, error) {
	values := steps.Values{}
	for _, a := range t.Attributes {
		v := o[a.Name]
		if v.IsNull() || a.Type == steps.Any {
			continue
		}
		if !v.IsWhollyKnown() {
			values[a.Name] = steps.Unknown{}
			continue
		}
		x, err := stepValue(v, a.Type)
		if err != nil {
			return nil, fmt.Errorf("reading %s.%s: %w", t.Name, a.Name, err)
		}
		values[a.Name] = x
	}
	return values, nil
}

// stepValue returns a known value for package steps. OpenTofu converts the arguments of a step, but not the logins in the
// configuration of the provider, which have no schema: there, a port can be "22". A null text in a list or map is empty.
func stepValue(v cty.Value, t steps.AttributeType) (any, error) {
	want, _ := typesOf(t)
	v, err := convert.Convert(v, want)
	if t == steps.Int && (err != nil || !v.AsBigFloat().IsInt()) {
		return nil, errors.New("must be a whole number")
	}
	if err != nil {
		return nil, err
	}
	v, _ = cty.Transform(v, func(_ cty.Path, v cty.Value) (cty.Value, error) { // it returns only our errors
		if v.IsNull() && v.Type() == cty.String {
			return text(""), nil
		}
		return v, nil
	})
	switch t {
	case steps.Bool:
		return as[bool](v)
	case steps.Int:
		return as[int64](v)
	case steps.IntList:
		return as[[]int64](v)
	case steps.StringList:
		return as[[]string](v)
	case steps.StringMap:
		return as[map[string]string](v)
	}
	return as[string](v)
}

func as[T any](v cty.Value) (any, error) {
	var x T
	err := gocty.FromCtyValue(v, &x)
	return x, err
}

// wireValue is the reverse of stepValue. Nil is null, but a nil list or map is empty.
func wireValue(x any, t steps.AttributeType) cty.Value {
	want, _ := typesOf(t)
	switch x.(type) {
	case nil:
		return cty.NullVal(want)
	case steps.Unknown:
		return cty.UnknownVal(want)
	}
	v, err := gocty.ToCtyValue(x, want)
	switch {
	case err != nil:
		panic(err) // the step does not fit its type
	case v.IsNull() && want.IsListType():
		return cty.ListValEmpty(want.ElementType())
	case v.IsNull():
		return cty.MapValEmpty(want.ElementType())
	}
	return v
}

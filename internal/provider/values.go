package provider

import (
	"errors"
	"fmt"
	"math/big"
	"strconv"

	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"fediversity.eu/tf-hosts/internal/steps"
)

// object has the attributes of a resource: its configuration, plan or state.
type object map[string]tftypes.Value

// fields returns the attributes of a resource, or nil if it is null.
func fields(v tftypes.Value) (object, error) {
	if v.IsNull() || !v.IsKnown() {
		return nil, nil
	}
	var o object
	if err := v.As((*map[string]tftypes.Value)(&o)); err != nil {
		return nil, fmt.Errorf("reading a resource: %w", err)
	}
	return o, nil
}

// value is the reverse of fields. Attributes that o lacks are null.
func (o object) value(t tftypes.Type) tftypes.Value {
	types := t.(tftypes.Object).AttributeTypes
	all := make(map[string]tftypes.Value, len(types))
	for name, at := range types {
		v, ok := o[name]
		if !ok {
			v = tftypes.NewValue(at, nil)
		}
		all[name] = v
	}
	return tftypes.NewValue(t, all)
}

// text returns a string attribute, or "" if it is null or unknown.
func (o object) text(name string) string {
	var s string
	if v, ok := o[name]; ok && v.IsKnown() && !v.IsNull() && v.Type().Is(tftypes.String) {
		_ = v.As(&s) // never fails for a known string
	}
	return s
}

// isNull reports whether an attribute is null. An unknown one is not.
func (o object) isNull(name string) bool {
	v, ok := o[name]
	return !ok || v.IsKnown() && v.IsNull()
}

func (o object) isUnknown(name string) bool {
	v, ok := o[name]
	return ok && !v.IsKnown()
}

func text(s string) tftypes.Value { return tftypes.NewValue(tftypes.String, s) }

// wireType returns the type of an attribute in the protocol.
func wireType(t steps.AttributeType) tftypes.Type {
	switch t {
	case steps.Bool:
		return tftypes.Bool
	case steps.Int:
		return tftypes.Number
	case steps.StringList:
		return tftypes.List{ElementType: tftypes.String}
	case steps.IntList:
		return tftypes.List{ElementType: tftypes.Number}
	case steps.StringMap:
		return tftypes.Map{ElementType: tftypes.String}
	case steps.Any:
		return tftypes.DynamicPseudoType
	}
	return tftypes.String
}

// values returns the attributes of a step. Null attributes are missing. A list with an unknown element is Unknown.
func (o object) values(t *steps.Type) (steps.Values, error) {
	values := steps.Values{}
	for _, a := range t.Attributes {
		v, ok := o[a.Name]
		if !ok || v.IsKnown() && v.IsNull() || a.Type == steps.Any {
			continue
		}
		if !v.IsFullyKnown() {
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

func stepValue(v tftypes.Value, t steps.AttributeType) (any, error) {
	switch t {
	case steps.Bool:
		s, err := primitive(v)
		if err != nil {
			return nil, err
		}
		b, err := strconv.ParseBool(s)
		if err != nil {
			return nil, errors.New("must be true or false")
		}
		return b, nil
	case steps.Int:
		return whole(v)
	case steps.IntList:
		return listOf(v, whole)
	case steps.StringList:
		return listOf(v, primitive)
	case steps.StringMap:
		var vs map[string]tftypes.Value
		if err := v.As(&vs); err != nil {
			return nil, err
		}
		m := make(map[string]string, len(vs))
		for k, e := range vs {
			var err error
			if m[k], err = primitive(e); err != nil {
				return nil, err
			}
		}
		return m, nil
	}
	return primitive(v)
}

func listOf[T any](v tftypes.Value, convert func(tftypes.Value) (T, error)) (any, error) {
	var vs []tftypes.Value
	err := v.As(&vs)
	list := make([]T, len(vs))
	for i, e := range vs {
		if err == nil {
			list[i], err = convert(e)
		}
	}
	return list, err
}

func whole(v tftypes.Value) (int64, error) {
	if v.Type().Is(tftypes.Number) { // as text, 1e999999999 would need a gigabyte
		var f big.Float
		if err := v.As(&f); err != nil {
			return 0, err
		}
		if n, exact := f.Int64(); exact == big.Exact {
			return n, nil
		}
		return 0, errors.New("must be a whole number")
	}
	s, err := primitive(v)
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		return 0, errors.New("must be a whole number")
	}
	return n, nil
}

// primitive returns a string, a number or a bool as text. OpenTofu converts the arguments of a step, but not the logins in
// the configuration of the provider, which have no schema: there, a port can be "22".
func primitive(v tftypes.Value) (string, error) {
	switch {
	case v.Type().Is(tftypes.Bool):
		var b bool
		err := v.As(&b)
		return strconv.FormatBool(b), err
	case v.Type().Is(tftypes.Number):
		var f big.Float
		err := v.As(&f)
		return f.Text('f', -1), err
	}
	var s string
	err := v.As(&s)
	return s, err
}

// wireValue is the reverse of stepValue. Nil is null.
func wireValue(x any, t steps.AttributeType) tftypes.Value {
	wire := wireType(t)
	switch v := x.(type) {
	case nil:
		return tftypes.NewValue(wire, nil)
	case steps.Unknown:
		return tftypes.NewValue(wire, tftypes.UnknownValue)
	case []string:
		list := make([]tftypes.Value, len(v))
		for i, s := range v {
			list[i] = text(s)
		}
		return tftypes.NewValue(wire, list)
	case []int64:
		list := make([]tftypes.Value, len(v))
		for i, n := range v {
			list[i] = tftypes.NewValue(tftypes.Number, n)
		}
		return tftypes.NewValue(wire, list)
	case map[string]string:
		m := make(map[string]tftypes.Value, len(v))
		for k, s := range v {
			m[k] = text(s)
		}
		return tftypes.NewValue(wire, m)
	}
	return tftypes.NewValue(wire, x)
}

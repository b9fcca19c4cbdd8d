package tofu

import (
	"maps"
	"reflect"
)

// Fits reports whether the new values of c are those of an earlier plan, except for the parts that were unknown then.
func (c Change) Fits(earlier Change) bool {
	return fits(c.After, earlier.After, c.UnknownParts, earlier.UnknownParts)
}

// fits reports whether a value equals an earlier one, except for the parts that were unknown then. The last two arguments
// have the shape of the values, with true for each unknown part.
func fits(now, then, unknownNow, unknownThen any) bool {
	if unknownThen == true || unknownNow == true {
		return unknownThen == true
	}
	if !marked(unknownThen) {
		return !marked(unknownNow) && reflect.DeepEqual(now, then)
	}
	if then, ok := then.([]any); ok {
		// It may be a set, whose elements change places or merge when they become known.
		now, ok := now.([]any)
		for j := range then {
			found := false
			for i := range now {
				found = found || fits(now[i], then[j], element(unknownNow, i), element(unknownThen, j))
			}
			ok = ok && found
		}
		return ok && len(now) <= len(then)
	}
	names := map[string]any{}
	for _, v := range []any{now, then, unknownNow} {
		maps.Copy(names, object(v))
	}
	for name := range names {
		if !fits(object(now)[name], object(then)[name], object(unknownNow)[name], object(unknownThen)[name]) {
			return false
		}
	}
	return true
}

func element(list any, i int) any {
	if list, _ := list.([]any); i < len(list) {
		return list[i]
	}
	return nil
}

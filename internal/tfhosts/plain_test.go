package tfhosts

import "testing"

func TestHintsHaveOnlyPlainValues(t *testing.T) {
	for value, want := range map[string][3]string{ // as a word, an address and a unit
		"0f-a.b@c":   {"0f-a.b@c", "0f-a.b@c", "0f-a.b@c"},
		`a["b"]`:     {"ID", `a["b"]`, "a??b??"},
		`a\x2db`:     {"ID", "ADDRESS", "a?x2db"},
		`\';id;'`:    {"ID", "ADDRESS", "???id??"},
		"$(id)":      {"ID", "ADDRESS", "??id?"},
		"a\nb\u202e": {"ID", "ADDRESS", "a?b?"},
		"-force":     {"ID", "ADDRESS", "?force"},
	} {
		if got := [3]string{PlainOr(value, "ID"), PlainAddress(value), UnitPatterns([]string{value})[0]}; got != want {
			t.Errorf("%q becomes %q, want %q", value, got, want)
		}
	}
}

package tfhosts

import (
	"math"
	"slices"
	"testing"
)

func TestAmounts(t *testing.T) {
	for _, a := range []Amount{"", "0", "0%", "-1", "+1", "1.5", "101%", "%", "1 ", "99999999999"} {
		if a.Check(1) == nil {
			t.Errorf("%q is accepted as a size", a)
		}
	}
	for a, want := range map[Amount][2]int{"3": {3, 3}, "1%": {1, 0}, "30%": {3, 2}, "100%": {7, 7}} {
		if got := [2]int{a.Of(7, math.Ceil), a.Of(7, math.Floor)}; got != want || a.Check(1) != nil {
			t.Errorf("%s of 7 is %v, want %v; %v", a, got, want, a.Check(1))
		}
	}
}

func TestNaturalOrder(t *testing.T) {
	want := []string{"10.0.0.9", "10.0.0.10", "db", "web", "web02", "web2", "web2a", "web10"}
	got := slices.Clone(want)
	slices.Reverse(got)
	if slices.SortFunc(got, CompareNatural); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

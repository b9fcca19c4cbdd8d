package tfhosts

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// CompareNatural compares names as a person does: web2 comes before web10.
func CompareNatural(a, b string) int {
	for x, y := a, b; x != "" || y != ""; {
		if x == "" || y == "" {
			return len(x) - len(y)
		}
		m := countDigits(x)
		n := countDigits(y)
		order := 0
		if m > 0 && n > 0 {
			order = compareNumbers(x[:m], y[:n])
		} else {
			order = cmp.Compare(x[0], y[0])
		}
		if order != 0 {
			return order
		}
		x = x[max(m, 1):]
		y = y[max(n, 1):]
	}
	return strings.Compare(a, b) // they differ only in leading zeros
}

func countDigits(text string) (n int) {
	for n < len(text) && '0' <= text[n] && text[n] <= '9' {
		n++
	}
	return n
}

func compareNumbers(a, b string) int {
	a = strings.TrimLeft(a, "0")
	b = strings.TrimLeft(b, "0")
	return cmp.Or(len(a)-len(b), strings.Compare(a, b))
}

// SortedNames returns the keys of a map in natural order.
func SortedNames[V any](nodes map[string]V) []string {
	names := slices.AppendSeq(make([]string, 0, len(nodes)), maps.Keys(nodes))
	slices.SortFunc(names, CompareNatural)
	return names
}

// Sorted returns a copy of some names in natural order, without duplicates.
func Sorted(names []string) []string {
	return slices.Compact(slices.SortedFunc(slices.Values(names), CompareNatural))
}

// SmallFleet is the number of hosts up to which messages name each of them, and tables have a row for each.
const SmallFleet = 10

// ListHosts returns the names of some hosts for a message. If they are many, it returns the first three and how many follow.
func ListHosts(names []string) string {
	if len(names) <= SmallFleet {
		return strings.Join(names, ", ")
	}
	return SomeOf(names)
}

// SomeOf lists the first three names, and how many follow.
func SomeOf(names []string) string {
	if len(names) > 3 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:3], ", "), len(names)-3)
	}
	return strings.Join(names, ", ")
}

package tfhosts

import (
	"fmt"
	"slices"
	"strings"
)

// Near returns the known word that is most similar to a mistyped one, or "" if none is similar
// enough.
func Near(word string, known []string) string {
	fold := func(s string) string { return strings.NewReplacer("-", "", "_", "").Replace(strings.ToLower(s)) }
	folded := fold(word)
	best, bestDistance := "", max(2, len(word)/3)+1
	for _, k := range slices.Sorted(slices.Values(known)) {
		d := distance(folded, fold(k))
		if len(word) >= 3 && (strings.HasPrefix(fold(k), folded) || strings.HasPrefix(folded, fold(k))) {
			d = min(d, 1)
		}
		if d < bestDistance && d < len(k) {
			best, bestDistance = k, d
		}
	}
	return best
}

// Suggest returns a hint with the known word that is most similar to a mistyped one, or "" if none is.
func Suggest(word string, known []string) string {
	if near := Near(word, known); near != "" {
		return fmt.Sprintf("did you mean %q?", near)
	}
	return ""
}

// SuggestOrList returns a hint like Suggest or, if no known word is similar, the first known words. what names them, such
// as "node".
func SuggestOrList(word, what string, known []string) string {
	if near := Suggest(word, known); near != "" {
		return near
	}
	if len(known) == 0 {
		return "the setup has no " + what + "s"
	}
	shown := known[:min(len(known), 10)]
	hint := "the " + what + "s are: " + strings.Join(shown, ", ")
	if len(shown) < len(known) {
		hint += ", …"
	}
	return hint
}

// distance returns the number of mistakes between two words. Two swapped letters count as one mistake
// (optimal string alignment).
func distance(a, b string) int {
	rows := make([][]int, len(a)+1)
	for i := range rows {
		rows[i] = make([]int, len(b)+1)
		rows[i][0] = i
	}
	for j := range rows[0] {
		rows[0][j] = j
	}
	for i := 1; i <= len(a); i++ {
		for j := 1; j <= len(b); j++ {
			substitute := rows[i-1][j-1]
			if a[i-1] != b[j-1] {
				substitute++
			}
			rows[i][j] = min(substitute, rows[i-1][j]+1, rows[i][j-1]+1)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				rows[i][j] = min(rows[i][j], rows[i-2][j-2]+1)
			}
		}
	}
	return rows[len(a)][len(b)]
}

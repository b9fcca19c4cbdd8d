package setup

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Problem is a mistake in the setup.
type Problem struct {
	// Path is where the problem is: a JSON path such as $.nodes["prod.app1"].host, or the
	// name of a variable.
	Path string
	// Text describes the problem. It contains no secrets.
	Text string
	// Hint says how to fix it. It may be empty.
	Hint string
}

func (p Problem) String() string {
	text := p.Text
	if p.Path != "$" { // the whole file, whose path the error has
		text = p.Path + ": " + text
	}
	if p.Hint != "" {
		text += " (" + p.Hint + ")"
	}
	return text
}

// ProblemsError lists all problems of a setup, so that users can fix them at once.
type ProblemsError struct {
	// Path is the setup file.
	Path string
	// Problems is sorted by Path.
	Problems []Problem
}

func (e *ProblemsError) Error() string {
	if len(e.Problems) == 1 {
		return fmt.Sprintf("checking setup %q: %s", e.Path, e.Problems[0])
	}
	var b strings.Builder
	fmt.Fprintf(&b, "checking setup %q: %d problems", e.Path, len(e.Problems))
	for _, p := range e.Problems {
		b.WriteString("\n  ")
		b.WriteString(p.String())
	}
	return b.String()
}

const unknownKey = "unknown key"

// MayBeNewer reports whether the file has a key or a format that a newer version of tf-hosts may know.
func (e *ProblemsError) MayBeNewer() bool {
	return slices.ContainsFunc(e.Problems, func(p Problem) bool { return p.Text == unknownKey || p.Path == "$.version" })
}

// problems collects the problems of a setup.
type problems struct {
	list []Problem
}

func (p *problems) add(path, text, hint string) {
	p.list = append(p.list, Problem{Path: path, Text: text, Hint: hint})
}

func (p *problems) addf(path, format string, args ...any) {
	p.add(path, fmt.Sprintf(format, args...), "")
}

func (p *problems) has(path string) bool {
	return slices.ContainsFunc(p.list, func(problem Problem) bool { return problem.Path == path })
}

// err returns the problems as an error with exit code 64, or nil if there are none. If several
// nodes inherit a wrong default, it is listed once.
func (p *problems) err(file string) error {
	if len(p.list) == 0 {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitUsage, "", &ProblemsError{Path: file, Problems: p.sorted()})
}

func (p *problems) sorted() []Problem {
	list := slices.Clone(p.list)
	slices.SortStableFunc(list, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(a.Path, b.Path), cmp.Compare(a.Text, b.Text))
	})
	return slices.Compact(list)
}

var plainKey = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// member returns the JSON path of a key in the object at path.
func member(path, key string) string {
	if plainKey.MatchString(key) {
		return path + "." + key
	}
	return path + "[" + show(key) + "]"
}

// element returns the JSON path of an item in the list at path.
func element(path string, i int) string {
	return path + "[" + strconv.Itoa(i) + "]"
}

// location converts the tokens of a JSON pointer into a JSON path below root.
func location(root string, value any, tokens []string) string {
	path := root
	for _, token := range tokens {
		switch v := value.(type) {
		case []any:
			i, err := strconv.Atoi(token)
			if err != nil || i < 0 || i >= len(v) {
				return path
			}
			path, value = element(path, i), v[i]
		case map[string]any:
			path, value = member(path, token), v[token]
		default:
			return path
		}
	}
	return path
}

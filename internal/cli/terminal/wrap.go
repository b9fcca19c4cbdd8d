package terminal

import (
	"strings"
	"unicode/utf8"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// wrapHint returns a hint after a prefix. If that is longer than width, it breaks the texts at spaces,
// and gives each command a line of its own, which is never broken.
func wrapHint(prefix string, hint tfhosts.Hint, width int) string {
	if line := prefix + hint.String(); utf8.RuneCountInString(line) <= width {
		return line
	}
	var lines []string
	for _, a := range hint {
		text, command := prefix+a.Text, a.Command.String()
		if a.Text != "" && command != "" {
			text += ":"
		}
		for line := range strings.Lines(strings.TrimRight(text, " ")) {
			lines = append(lines, tfhosts.Wrap(strings.TrimSuffix(line, "\n"), width))
		}
		if command != "" {
			lines = append(lines, "  "+command)
		}
		prefix = "  "
	}
	return strings.Join(lines, "\n")
}

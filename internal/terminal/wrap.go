package terminal

import (
	"regexp"
	"strings"
	"unicode/utf8"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// commandForm matches the begin of a command after a colon, as in "start it: tf-hosts ssh web1".
var commandForm = regexp.MustCompile(`: ((?:[A-Z][A-Z0-9_]*=\S* )*(?:tf-hosts|tofu|ssh|ssh-[a-z]+|git|nix|nix-[a-z-]+|sudo|eval|export|chmod|ls|df|curl|systemctl|timedatectl) )`)

// Wrap breaks the long lines of a message at spaces. A command that can be copied gets its own line,
// which is never broken.
func Wrap(text string, width int) string {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		lines[i] = wrapLine(line, width)
	}
	return strings.Join(lines, "\n")
}

func wrapLine(line string, width int) string {
	if utf8.RuneCountInString(line) <= width {
		return line
	}
	before, command, after := cutCommand(line)
	if command == "" {
		return tfhosts.Wrap(line, width)
	}
	wrapped := tfhosts.Wrap(before, width) + "\n  " + command
	if after != "" {
		wrapped += "\n" + wrapLine("  "+after, width)
	}
	return wrapped
}

// cutCommand returns the first command in a line, and what is before and after it.
func cutCommand(line string) (before, command, after string) {
	for _, at := range commandForm.FindAllStringSubmatchIndex(line, -1) {
		if strings.HasSuffix(line[:at[0]], "tf-hosts") { // the prefix of a message that begins with our name
			continue
		}
		before, command = line[:at[0]+1], line[at[2]:]
		var quote rune
		for i, c := range command {
			switch {
			case quote != 0:
				if c == quote {
					quote = 0
				}
			case c == '\'' || c == '"':
				quote = c
			default:
				if rest, ok := strings.CutPrefix(command[i:], "; "); ok {
					return before, command[:i], rest
				}
				if strings.HasPrefix(command[i:], ", or ") {
					return before, command[:i], command[i+len(", "):]
				}
			}
		}
		return before, command, ""
	}
	return line, "", ""
}

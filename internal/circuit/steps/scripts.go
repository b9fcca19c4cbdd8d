package steps

import (
	"embed"
	"strings"
)

//go:embed scripts
var scriptFiles embed.FS

// loadScript returns a file of the directory scripts without its comment lines and empty lines, which every round trip
// would otherwise send. Call it only for package variables, so that a wrong name fails every test.
func loadScript(name string) string {
	text, err := scriptFiles.ReadFile("scripts/" + name)
	if err != nil {
		panic(err)
	}
	return withoutComments(string(text))
}

func withoutComments(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		if code := strings.TrimSpace(line); code != "" && code[0] != '#' {
			b.WriteString(line)
		}
	}
	return b.String()
}

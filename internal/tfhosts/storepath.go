package tfhosts

import (
	"path/filepath"
	"strings"
)

// ShortPath shortens a store path to the start of its hash and its name.
func ShortPath(path string) string {
	base := filepath.Base(path)
	hash, name, ok := strings.Cut(base, "-")
	if path == "" || !ok || len(hash) < 8 {
		return path
	}
	return hash[:8] + "…-" + name
}

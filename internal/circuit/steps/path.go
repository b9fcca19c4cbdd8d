package steps

import "path"

var pathScript = loadScript("path.sh")

// lookAt is the call of sure for the directories of all paths.
func lookAt(paths []string) string {
	seen := map[string]bool{"/": true}
	directories := []string{"/"}
	for _, p := range paths {
		for p = path.Dir(p); !seen[p]; p = path.Dir(p) {
			seen[p] = true
			directories = append(directories, p)
		}
	}
	return "sure " + quoteAll(directories) + "\n"
}

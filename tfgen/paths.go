package tfgen

import (
	"path"
	"strings"
)

// Links is the directory with links to the directories of the circuits, if the setup has no root module.
const Links = "circuits"

// Above replaces "/.." after the name of such a link: OpenTofu does not find LINK/.. there.
const Above = "^"

// Parent returns the directory above one that Folder returned.
func (o CircuitOptions) Parent(dir string) string {
	if !o.InProject && strings.HasPrefix(dir, Links+"/") && strings.Count(dir, "/") == 1 {
		return dir + Above
	}
	return path.Join(dir, "..")
}

// Join returns a directory relative to one that Folder returned.
func (o CircuitOptions) Join(dir, relative string) string {
	for part := range strings.SplitSeq(path.Clean(relative), "/") {
		switch part {
		case ".":
		case "..":
			dir = o.Parent(dir)
		default:
			dir = path.Join(dir, part)
		}
	}
	return dir
}

// levels follows each "../" at the beginning of a path from dir, and returns the length of that part.
func (o CircuitOptions) levels(dir, path string) (above string, size int) {
	for {
		switch rest := path[size:]; {
		case strings.HasPrefix(rest, "../"):
			dir = o.Parent(dir)
			size += len("../")
		case strings.HasPrefix(rest, "./"):
			size += len("./")
		default:
			return dir, size
		}
	}
}

// below returns a directory with a slash at the end. A relative one begins with a dot, as the sources of
// modules must.
func below(dir string) string {
	dir = strings.TrimSuffix(dir, "/") + "/"
	if !strings.HasPrefix(dir, "/") && !strings.HasPrefix(dir, "./") && !strings.HasPrefix(dir, "../") {
		dir = "./" + dir
	}
	return dir
}

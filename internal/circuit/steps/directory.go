package steps

import (
	"cmp"
	"strings"
)

func directoryType() *Type {
	return &Type{
		Name: "directory",
		Doc:  "A directory with its mode and owner. The files in it are not managed. Missing parent directories are created with the mode 0755.",
		Attributes: []Attribute{
			{Name: "path", Type: String, Required: true, Identity: true, check: checkPath, Doc: "Absolute path. If something other than a directory is there, the step fails."},
			{Name: "follow", Type: Bool, Default: false, Doc: "If the path is a symbolic link, manage the directory that it points to. A link that another user can change is refused."},
			{Name: "mode", Type: String, check: checkMode, same: canonical(fourDigits), Doc: `Octal mode as a string: "0750" or "750". If it is not set, an existing directory keeps its mode, and a new one gets "0755".`},
			ownerAttribute("owner"),
			ownerAttribute("group"),
			stateAttribute("absent removes the directory. If it is not empty, the step fails."),
			onRemove("removes the directory, which must be empty"),
		},
		named: "path",
		paths: pathArgument,
		check: func(args Values, errs *ArgumentErrors) { checkAbsent(args, errs, "mode", "owner", "group") },

		compared:      []string{"mode", "owner", "group", "state"},
		reviewed:      []string{"mode", "owner", "group"},
		observe:       each(readDirectory, pathAndFollow, parseDirectory),
		dashIfMissing: true,
		change: func(s *Step, plan Plan) change {
			if plan.Action == Delete {
				return removeDirectory(s, DeleteTarget)
			}
			mode := ""
			if s.Args.Has("mode") {
				mode = "0" + fourDigits(s.Args.Text("mode"))
			}
			return change{script: changeDirectory, args: []string{s.Args.Text("path"), mode, s.Args.Text("owner"), s.Args.Text("group"), s.followFlag()}}
		},
		remove: removeDirectory,
	}
}

// pathArgument returns the paths of a type that manages what is at its argument path.
func pathArgument(args Values) []string { return []string{args.Text("path")} }

func pathAndFollow(s *Step) []string {
	return []string{s.Args.Text("path"), s.followFlag()}
}

// readDirectory prints the facts of stat about the path $1, or "-" if nothing is there.
const readDirectory = `look() { ! locate_or_report "$1" "$2" || { ! exists "./$base" && echo -; } || stat -c %f/%a/%u/%g/%U/%G "./$base" || unreadable "stat failed for $1"; }
`

func parseDirectory(s *Step, out string) Reading {
	w := strings.SplitN(out, "/", 6) // names can contain spaces
	switch {
	case out == "-":
		return Reading{}
	case len(w) != 6 || len(w[0]) != 4:
		return Reading{Err: errAnswer}
	case w[0][0] == 'a' && s.Args.IsAbsent():
		return Reading{Obstacle: "a symbolic link (to remove that, use a file step)"}
	case w[0][0] == 'a':
		return Reading{Obstacle: "a symbolic link (to manage its target, set follow = true)"}
	case w[0][0] != '4':
		return Reading{Obstacle: kindOf(w[0])}
	}
	return Reading{
		Exists: true, Values: Values{"state": "present", "mode": fourDigits(w[1]), "owner": w[4], "group": w[5]},
		Also: map[string]string{"owner": w[2], "group": w[3]},
	}
}

// kindOf returns what kind of file has this mode in hex, as stat prints it.
func kindOf(mode string) string {
	kinds := map[string]string{"1": "a fifo", "2": "a device", "4": "a directory", "6": "a device", "8": "a regular file", "a": "a symbolic link", "c": "a socket"}
	return cmp.Or(kinds[mode[:1]], "a special file")
}

var (
	changeDirectory = loadScript("directory/change.sh")
	deleteDirectory = loadScript("directory/remove.sh")
)

func removeDirectory(s *Step, _ string) change {
	return change{args: pathAndFollow(s), script: deleteDirectory}
}

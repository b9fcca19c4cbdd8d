package steps

import "strings"

func linkType() *Type {
	return &Type{
		Name: "link",
		Doc:  "A symbolic link. An existing link is replaced atomically. Missing parent directories are created.",
		Attributes: []Attribute{
			{Name: "path", Type: String, Required: true, Identity: true, check: checkPath, Doc: "Absolute path of the link. If something other than a link is there, the step fails."},
			{Name: "target", Type: String, Required: true, check: checkNonEmptyLine, Doc: "What the link points to. It can be relative to the directory of the link, and does not have to exist."},
			onRemove("removes the link"),
		},
		named: "path",
		paths: pathArgument,

		compared:      []string{"target"},
		reviewed:      []string{"target"},
		observe:       each(readLink, nil, parseLink),
		dashIfMissing: true,
		change: func(s *Step, _ Plan) change {
			return change{script: changeLink, args: []string{s.Args.Text("path"), s.Args.Text("target")}}
		},
		remove: func(s *Step, _ string) change {
			return change{script: deleteLink, args: []string{s.Args.Text("path"), s.Args.Text("target")}}
		},
	}
}

var readLink = loadScript("link/read.sh")

func parseLink(_ *Step, out string) Reading {
	target, isLink := strings.CutPrefix(out, "l ")
	switch {
	case isLink:
		return Reading{Exists: true, Values: Values{"target": target}}
	case out == "-":
		return Reading{}
	case len(out) == 4:
		return Reading{Obstacle: kindOf(out)}
	}
	return Reading{Err: errAnswer}
}

var (
	changeLink = loadScript("link/change.sh")
	deleteLink = loadScript("link/remove.sh")
)

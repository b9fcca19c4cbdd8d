package steps

import "strings"

func linkType() *Type {
	return &Type{
		Name: "link",
		Doc:  "A symbolic link. An existing link is replaced atomically. Missing parent directories are created.",
		Attributes: []Attribute{
			{Name: "path", Type: String, Required: true, Identity: true, check: checkPath, Doc: "Absolute path of the link. If something other than a link is there, the step fails."},
			{Name: "target", Type: String, Required: true, check: checkTarget, Doc: "What the link points to. It can be relative to the directory of the link, and does not have to exist."},
			onRemove("removes the link"),
		},
		named: "path",
		paths: pathArgument,

		compared:      []string{"target"},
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

func checkTarget(v any) string {
	if v == "" {
		return "must not be empty"
	}
	return checkOneLine(v)
}

// readLink prints "l" and the target of the link $1, "-" if nothing is there, or else the mode in hex.
const readLink = `look() {
	locate_or_report "$1" || return
	if [ -L "./$base" ]; then printf 'l %s\n' "$(readlink -n "./$base" | tr '\n' '?')"
	else stat -c %f "./$base" 2>/dev/null || echo -
	fi
}
`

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

// changeLink makes the link $1 point to $2.
const changeLink = `set -e
locate_or_create "$1"
[ -L "./$base" ] || ! exists "./$base" || fail "$at/$base is not a symbolic link, so it was not replaced"
relink "$2"
`

// deleteLink removes the link $1, unless it points to something else than $2.
const deleteLink = `set -e
locate_or_fail "$1" && exists "./$base" || exit 0
[ -L "./$base" ] || fail "$at/$base is not a symbolic link, and is left as it is"
[ "$(readlink "./$base")" = "$2" ] || exit 94
rm -f "./$base" || blocked "removing the link failed"
`

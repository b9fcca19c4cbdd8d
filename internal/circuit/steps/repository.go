package steps

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

func repositoryType() *Type {
	return &Type{
		Name: "repository",
		Doc: "A package repository and its signing key, for apt or dnf. With apt, the step also downloads the package lists of the repository. " +
			"If that fails, the step undoes its changes. If the host has a file of that name from somebody else, a new step fails, and a removal leaves the file.",
		Attributes: []Attribute{
			{Name: "name", Type: String, Required: true, Identity: true, check: checkRepository, Doc: "The name of the file that describes the repository, without .sources or .repo. In dnf, it is also the ID."},
			{Name: "url", Type: String, Required: true, check: checkRepositoryURL, Doc: "An http or https URL, without a user name or password. With dnf, it can contain variables such as $releasever."},
			{Name: "key", Type: String, Required: true, check: checkArmor, same: canonical(publicKeyBlock), Doc: "The public OpenPGP key that signs the repository, as text (ASCII armor)."},
			{Name: "suites", Type: StringList, check: checkWord, Doc: `The suites, for example ["bookworm"], or ["./"] for a repository without suites. Required with apt.`},
			{Name: "components", Type: StringList, Default: []string{"main"}, check: checkWord, Doc: "The components (apt). They are ignored if the suites end with a slash."},
			{Name: "priority", Type: Int, Doc: "The priority (dnf). The lowest number wins."},
			onRemove("removes the repository and its key"),
			{Name: "other_lines", Type: StringList, Computed: true, Doc: "Lines that somebody added to the file, such as Enabled: no. Lines that are missing start with a minus. The next apply restores the file."},
		},
		named: "name",
		paths: func(args Values) []string {
			name := args.Text("name")
			return []string{"/etc/apt/sources.list.d/" + name + ".sources", aptKey(name), "/etc/yum.repos.d/" + name + ".repo", dnfKey(name)}
		},
		check: checkSuites,
		predict: func(_ *Step, computed Values) error {
			computed["other_lines"] = []string{}
			return nil
		},
		lock: lockPackages,

		compared: []string{"url", "key", "suites", "components", "priority"},
		want: func(s *Step) (Wanted, error) {
			want := Wanted{Values: s.Args.only("url", "key", "suites", "components")}
			want.Values["priority"] = s.Args["priority"] // null if it is not set, so that an old one is removed
			want.Values["other_lines"] = []string{}
			return want, nil
		},
		queue:    "package",
		reviewed: []string{"url", "key", "suites", "components", "other_lines"},
		observe:  each(readRepository, func(s *Step) []string { return s.Type.paths(s.Args) }, parseRepository),
		change:   changeRepository,
		remove: func(s *Step, _ string) change {
			return change{args: s.Type.paths(s.Args), script: ofManager + `drop "$1" && drop "$2"` + "\n"}
		},
	}
}

func aptKey(name string) string { return "/etc/apt/keyrings/conn3x-" + name + ".asc" }
func dnfKey(name string) string { return "/etc/pki/rpm-gpg/RPM-GPG-KEY-conn3x-" + name }

var checkRepository = matches(`^[A-Za-z0-9][A-Za-z0-9._-]*$`, "%q is not the name of a repository; use letters, digits, dots, dashes and underscores")

var checkWord = matches(`^[^\s#]+$`, "%q must be a single word, without spaces or #")

func checkRepositoryURL(v any) string {
	plain := regexp.MustCompile(`\$\{[^}]*\}`).ReplaceAllString(v.(string), "0") // variables of dnf
	return checkURL("a file step with content_wo: for apt in /etc/apt/auth.conf.d, and for dnf instead of this step")(plain)
}

// logins matches the secrets that somebody may have added to a source on the host.
var logins = regexp.MustCompile(`(?im)(://)[^/\s]*(@)|^(\s*\w*(?:password|username)\s*=).*`)

// publicKeyBlock returns a key with the label that apt and rpm expect. gpg --enarmor writes another one.
func publicKeyBlock(key string) string {
	return strings.ReplaceAll(strings.TrimSpace(key), " PGP ARMORED FILE-----", " PGP PUBLIC KEY BLOCK-----")
}

func checkArmor(v any) string {
	if !strings.Contains(publicKeyBlock(v.(string)), "-----BEGIN PGP PUBLIC KEY BLOCK-----") {
		return "must be a public key as text, with the line -----BEGIN PGP PUBLIC KEY BLOCK-----; for a binary key, use the output of gpg --enarmor"
	}
	return ""
}

func checkSuites(args Values, errs *ArgumentErrors) {
	suites := args.List("suites")
	if flat := slices.IndexFunc(suites, isFlat); flat >= 0 && slices.ContainsFunc(suites, func(s string) bool { return !isFlat(s) }) {
		errs.add("suites", "%q ends with a slash, and others do not; use two repositories", suites[flat])
	}
}

// isFlat reports whether a suite is a directory, which has no components.
func isFlat(suite string) bool { return strings.HasSuffix(suite, "/") }

// sourceText returns the file that describes a repository, for apt or dnf.
func sourceText(args Values, manager string) string {
	name, suites := args.Text("name"), args.List("suites")
	if manager == "apt" {
		text := managedMark + "Types: deb\nURIs: " + args.Text("url") + "\nSuites: " + strings.Join(suites, " ") + "\n"
		if !slices.ContainsFunc(suites, isFlat) {
			text += "Components: " + strings.Join(args.List("components"), " ") + "\n"
		}
		return text + "Signed-By: " + aptKey(name) + "\n"
	}
	text := managedMark + "[" + name + "]\nname=" + name + "\nbaseurl=" + args.Text("url") + "\nenabled=1\ngpgcheck=1\ngpgkey=file://" + dnfKey(name) + "\n"
	if args.Has("priority") {
		text += "priority=" + valueText(args["priority"]) + "\n"
	}
	return text
}

// Reading

var readRepository = detectManager + loadScript("repository/read.sh")

func parseRepository(s *Step, out string) Reading {
	lines := append(strings.Split(out, "\n"), "", "")
	manager := lines[0]
	if manager != "apt" && manager != "dnf" {
		return Reading{Err: fmt.Errorf("a repository needs apt or dnf, and the package manager of the host is %s", manager)}
	}
	source, err := parseContent(lines[1], maxSettings)
	key, err2 := parseContent(lines[2], maxContent)
	if source == nil || err2 != nil {
		return Reading{Err: errors.Join(err, err2)}
	}
	r := Reading{Exists: true, Values: Values{}}
	paths := s.Type.paths(s.Args)
	if manager == "dnf" {
		paths = paths[2:]
	}
	if text := string(source); !strings.HasPrefix(text, managedMark) && !strings.Contains(text, paths[1]) { // only a step uses this key file
		r.Foreign = paths[0]
	}
	// What the other manager uses is as wanted.
	r.Values["url"], r.Values["key"] = nil, nil
	if r.Values["priority"] = s.Args["priority"]; manager == "dnf" {
		r.Values["suites"], r.Values["components"], r.Values["priority"] = s.Args["suites"], s.Args["components"], nil
	} else {
		r.Values["suites"], r.Values["components"] = []string{}, s.Args["components"]
	}
	if key != nil {
		r.Values["key"] = string(key)
	}
	got := contentLines(logins.ReplaceAllString(string(source), "$1$3(sensitive)$2"))
	for _, line := range got {
		field, value, _ := strings.Cut(line, map[string]string{"apt": ": ", "dnf": "="}[manager])
		switch field {
		case "URIs", "baseurl":
			r.Values["url"] = value
		case "Suites":
			r.Values["suites"] = strings.Fields(value)
		case "Components":
			r.Values["components"] = strings.Fields(value)
		case "priority":
			if n, err := strconv.ParseInt(value, 10, 64); err == nil {
				r.Values["priority"] = n
			}
		}
	}
	// A step with these arguments would write the same lines.
	same := maps.Clone(r.Values)
	same["name"] = s.Args["name"]
	written := contentLines(sourceText(same, manager))
	others := slices.DeleteFunc(slices.Clone(got), func(line string) bool { return slices.Contains(written, line) })
	for _, line := range written {
		if !slices.Contains(got, line) {
			others = append(others, "- "+line)
		}
	}
	r.Values["other_lines"] = others
	return r
}

// contentLines returns the lines of a file that are neither blank nor comments.
func contentLines(text string) []string {
	lines := []string{}
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			lines = append(lines, line)
		}
	}
	return lines
}

// Writing

var (
	ofManager        = detectManager + loadScript("repository/manager.sh")
	repositoryScript = ofManager + aptUpdate + loadScript("repository/change.sh")
)

func changeRepository(s *Step, _ Plan) change {
	return change{args: s.Type.paths(s.Args), limit: packageLimit, script: declare(map[string]string{
		"wait": "300", "suites": strings.Join(s.Args.List("suites"), " "), "key": publicKeyBlock(s.Args.Text("key")),
		"apt_source": strings.TrimSpace(sourceText(s.Args, "apt")), "dnf_source": strings.TrimSpace(sourceText(s.Args, "dnf")),
	}) + repositoryScript}
}

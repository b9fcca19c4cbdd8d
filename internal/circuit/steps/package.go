package steps

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func packageType() *Type {
	return &Type{
		Name: "package", runsPrograms: true,
		Doc: "A package of the host's package manager.",
		Attributes: []Attribute{
			{Name: "name", Type: String, Required: true, Identity: true, check: checkPackage, Doc: "The name of the package in its package manager."},
			{Name: "state", Type: String, Default: "present", OneOf: []string{"present", "latest", "absent"}, same: sameState, Doc: "present accepts any version. latest is the newest version in the package lists of the host (apt and dnf), which a plan does not update. absent removes the package; apt, dnf and zypper also remove the packages that depend on it."},
			{Name: "version", Type: String, check: checkVersion, same: sameVersion, Doc: `The beginning of the version: "1.26" accepts 1.26.3-2, but not 1.260. You can leave out the epoch. If version is not set, any version is accepted.`},
			{Name: "source", Type: String, check: checkPath, Doc: "A .deb or .rpm file on the host to install the package from. If the file no longer exists, any installed version is accepted. In a directory where anybody can create files, such as /tmp, the file must belong to root, or have source_sha256."},
			{Name: "source_sha256", Type: String, check: checkSHA256, same: canonical(strings.ToLower), Doc: "The SHA-256 that source must have when it is installed."},
			{Name: "manager", Type: String, Default: "auto", Identity: true, OneOf: append([]string{"auto"}, managers()...), Doc: "The package manager. auto finds it on the host, except on NixOS."},
			{Name: "allow_downgrade", Type: Bool, Inert: true, Doc: "Whether an older version can replace a newer one. By default it can if version is set."},
			{Name: "hold", Type: Bool, Doc: "Exclude the package from upgrades (apt)."},
			{Name: "install_recommends", Type: Bool, Inert: true, Doc: "Install recommended packages too (apt). If it is not set, the configuration of the host decides."},
			{Name: "target_release", Type: String, Inert: true, check: matches(`^[A-Za-z0-9][A-Za-z0-9._=,/-]*$`, "%q is not the name of a release"), Doc: `The release to install from, for example "bookworm-backports" (apt).`},
			{Name: "enable_repositories", Type: StringList, Inert: true, check: checkRepository, Doc: "Repositories to enable for this installation (dnf)."},
			{Name: "update_cache", Type: String, Default: "auto", Inert: true, OneOf: []string{"auto", "always", "never"}, Doc: "When to update the package lists before the package is installed or upgraded. auto updates them once if a download fails. With apt, it also does so if the package, its version or a dependency is unknown, or if the lists are older than a day. With pacman, an update can lead to a partial upgrade; never prevents that."},
			{Name: "lock_timeout", Type: String, Default: "5m", Inert: true, check: checkDuration, Doc: "How long to wait for another run of the package manager."},
			onRemove("uninstalls the package, if the step installed it. With apt, it stays if a package that was installed on request depends on it"),
			{Name: "installed_version", Type: String, Computed: true, Doc: "The installed version."},
			{Name: "latest_version", Type: String, Computed: true, Inert: true, Doc: "With state latest, the newest version in the package lists of the host."},
			{Name: "manager_used", Type: String, Computed: true, Doc: "The package manager that the host has."},
		},
		named:   "name",
		check:   checkPackageArguments,
		predict: predictPackage,
		lock:    lockPackages,

		compared: []string{"state", "version", "hold"},
		want: func(s *Step) (Wanted, error) {
			want := Wanted{Absent: s.Args.IsAbsent(), Values: s.Args.only("version", "hold", "source")}
			if s.Args.Text("state") == "latest" {
				want.Values["state"] = "latest"
			}
			return want, nil
		},
		group:   func(args Values) string { return cmp.Or(args.Text("manager"), "auto") },
		queue:   "package",
		observe: observePackages,
		apply:   applyPackage,
		remove: func(s *Step, _ string) change {
			return change{script: onlyIfMade + s.packageScript(s.text("manager"), "remove", "", "")}
		},
	}
}

// lockPackages is the lock of all steps that run a package manager, because it runs once at a time.
func lockPackages(Values) string { return "package" }

func managers() []string { return []string{"apt", "dnf", "zypper", "apk", "pacman", "nix"} }

var checkPackage = matches(`^[A-Za-z0-9][A-Za-z0-9+._:@-]*$`, "%q is not a package name")

func checkVersion(v any) string {
	if v == "latest" {
		return `"latest" is not a version; name one, or leave version out to accept any`
	}
	return matches(`^[A-Za-z0-9][A-Za-z0-9+.:~_^-]*$`, "%q is not a version")(v)
}

func checkPackageArguments(args Values, errs *ArgumentErrors) {
	if args.Text("manager") == "pacman" && args.Has("version") {
		errs.add("version", "pacman only installs the version in its package lists")
	}
	state := args.Text("state")
	for _, name := range []string{"version", "source"} {
		if args[name] != nil && state == "latest" {
			errs.add(name, "cannot be used with state = %q", state)
		}
	}
	if args["source"] != nil && args["version"] != nil {
		errs.add("version", "cannot be used with source, which determines the version")
	}
	if args["source"] == nil && args["source_sha256"] != nil {
		errs.add("source_sha256", "needs source")
	}
}

func predictPackage(s *Step, computed Values) error {
	state, version := s.Args.Text("state"), s.Args.Text("version")
	installed, known := s.Prior["installed_version"].(string)
	switch {
	case state == "absent":
		delete(computed, "installed_version")
	case !known, s.Args.IsUnknown("state"), s.Args.IsUnknown("version"), version != "" && !sameVersion(version, installed),
		state == "latest" && s.Prior.Text("state") != state,
		s.Args["source"] != nil && (s.Args["source"] != s.Prior["source"] || s.Args["source_sha256"] != s.Prior["source_sha256"]):
		computed["installed_version"] = Unknown{}
	}
	switch {
	case s.Args.IsUnknown("state"), state == "latest" && !s.Prior.Has("latest_version"):
		computed["latest_version"] = Unknown{}
	case state != "latest":
		delete(computed, "latest_version")
	}
	return nil
}

// sameState accepts the newest version where any is wanted.
func sameState(want, got string) bool { return want == got || want == "present" && got == "latest" }

// sameVersion reports whether a version begins as wanted: "1.26" is the beginning of "1:1.26.3-2", but not of
// "1.260". The epoch only counts if it is wanted (salt 26340).
func sameVersion(want, got string) bool {
	want, got = strings.TrimPrefix(want, "0:"), strings.TrimPrefix(got, "0:")
	if _, rest, has := strings.Cut(got, ":"); has && !strings.Contains(want, ":") {
		got = rest
	}
	isDigit := func(c byte) bool { return c >= '0' && c <= '9' }
	rest, begins := strings.CutPrefix(got, want)
	if !begins || rest == "" || want == "" {
		return begins && rest == ""
	}
	return !isDigit(want[len(want)-1]) || !isDigit(rest[0]) // "1.2" is not the beginning of "1.26"
}

// Reading

var (
	detectManager = loadScript("package/detect.sh")
	readPackages  = detectManager + loadScript("package/read.sh")
)

var (
	errNoManager = errors.New("the host does not have this package manager")
	errNoLatest  = errors.New(`state = "latest" needs apt or dnf`)
	errNixOS     = errors.New(`on NixOS, packages belong to the system configuration; to install into root's profile, set manager = "nix"`)
)

// observePackages reads packages of one manager.
func observePackages(steps []*Step) query {
	words, files := []string{"packages", steps[0].text("manager")}, ""
	latest := make(map[string][]string) // by where they come from
	for _, s := range steps {
		args, name := s.Args, s.Args.Text("name")
		words = append(words, name)
		if args.Has("source") {
			files += quoteAll([]string{"infile", name, args.Text("source"), strings.ToLower(args.Text("source_sha256"))}) + "\n"
		}
		if args.Text("state") == "latest" {
			from := "release=" + quote(args.Text("target_release")) + " repositories=" + quote(strings.Join(args.List("enable_repositories"), " ")) + "\n"
			latest[from] = append(latest[from], name)
		}
	}
	script := readPackages + quoteAll(words) + "\n" + files
	for _, from := range tfhosts.SortedNames(latest) {
		script += from + "newest " + quoteAll(latest[from]) + "\n"
	}
	return query{script: script, read: func(out string) ([]Reading, error) {
		manager, output, _ := strings.Cut(out, "\n")
		return readingsOf(steps, slices.Repeat([]string{output}, len(steps)), func(s *Step, output string) Reading {
			return parsePackage(manager, output, s.Args)
		})
	}}
}

// installed is an installed package.
type installed struct{ name, arch, version, want string }

// packageFacts are what a package manager prints about the package of a step, and about others.
type packageFacts struct {
	arch       string // of the host
	installed  []installed
	newest     string // the version in the package lists
	unreadable string // why the source of the package cannot be read
	inFile     string // the version in the file that is the source of the package
}

// parsePackage returns the reading of a step from the output of its package manager.
func parsePackage(manager, output string, args Values) Reading {
	name, state := args.Text("name"), args.Text("state")
	r := Reading{Values: Values{"manager_used": manager, "state": "absent"}}
	switch {
	case manager == "none":
		r.Err = errNoManager
		return r
	case manager == "nixos":
		r.Err = errNixOS
		return r
	case state == "latest" && manager != "apt" && manager != "dnf":
		r.Err = errNoLatest
		return r
	}
	facts := parsePackageFacts(output, name, state)
	if manager == "nix" {
		facts.installed = parseNix(output, name)
	}
	p, found := facts.find(manager, name)
	if !found {
		return r
	}
	switch {
	case facts.unreadable != "" && args.Has("source"):
		return Reading{Err: errors.New("source: " + facts.unreadable)}
	case facts.newest == "?" && state == "latest":
		return Reading{Err: errors.New("the package lists cannot be read, so the newest version is not known; update them on the host")}
	}
	r.Exists = true
	r.Values["installed_version"], r.Values["version"], r.Values["state"] = p.version, p.version, "present"
	if state == "latest" {
		newest := cmp.Or(facts.newest, p.version) // dnf only lists upgrades
		if newest == p.version {
			r.Values["state"] = state
		}
		r.Values["latest_version"] = newest
	}
	switch facts.inFile {
	case "", p.version:
		r.Values["source"] = args["source"]
	case "?": // any user of the host could cause an installation
	default:
		r.Values["source"] = nil
	}
	if p.arch != "" {
		r.Also = map[string]string{"version": p.version + "." + p.arch}
	}
	if manager == "apt" {
		r.Values["hold"] = p.want == "hold"
	} else {
		r.Fixed = map[string]string{"hold": "false"}
	}
	return r
}

// parsePackageFacts parses what readPackages prints, except for nix.
func parsePackageFacts(output, name, state string) (facts packageFacts) {
	add := func(p installed) { facts.installed = append(facts.installed, p) }
	for line := range strings.Lines(output) {
		line = strings.TrimRight(line, "\n")
		w := strings.Split(line, "\t")
		switch {
		case strings.HasPrefix(line, "a "):
			facts.arch = line[2:]
		case w[0] == "p" && len(w) == 6 && (w[4] == "installed" || state == "absent" && w[4] != "not-installed" && w[4] != "config-files"): // half installed is neither
			add(installed{w[1], w[2], w[3], w[5]})
		case w[0] == "v" && len(w) == 6 && w[1] == name && state != "absent": // another package provides it
			add(installed{name, w[2], w[3], w[5]})
		case w[0] == "c" && len(w) == 3 && w[1] == name && w[2] != "(none)":
			facts.newest = w[2]
		case w[0] == "u" && len(w) >= 3 && w[1] == name:
			facts.unreadable = w[2]
		case w[0] == "f" && len(w) == 3 && w[1] == name:
			facts.inFile = w[2]
		case strings.HasPrefix(line, "k "): // NAME-VERSION ARCH …
			id, _, _ := strings.Cut(line[2:], " ")
			if version := versionIn(id, name); version != "" {
				add(installed{name: name, version: version})
			}
		case strings.HasPrefix(line, "q "):
			n, version, _ := strings.Cut(line[2:], " ")
			add(installed{name: n, version: version})
		}
	}
	return facts
}

// find returns the package with a name, which can end with an architecture. That of the host comes first.
func (f packageFacts) find(manager, name string) (p installed, found bool) {
	base, arch := name, ""
	if manager == "apt" {
		base, arch, _ = strings.Cut(name, ":")
	}
	match := func(p installed) bool {
		return p.name == base && (arch == "" || p.arch == arch) || p.name+"."+p.arch == name
	}
	i := slices.IndexFunc(f.installed, func(p installed) bool { return match(p) && (p.arch == f.arch || p.arch == "all" || p.arch == "noarch") })
	if i < 0 {
		i = slices.IndexFunc(f.installed, match)
	}
	if i < 0 {
		return installed{}, false
	}
	return f.installed[i], true
}

// versionIn returns the version in NAME-VERSION, or "" if id is that of another package.
func versionIn(id, name string) string {
	version, ok := strings.CutPrefix(id, name+"-")
	if !ok || version == "" || version[0] < '0' || version[0] > '9' { // "nginx-light" is another package
		return ""
	}
	return version
}

// parseNix finds a package in the output of "nix profile list --json", whose form depends on the version of nix.
func parseNix(output, name string) []installed {
	// The store path of an attribute can have another name: nodejs_20 is nodejs-20.1.
	attribute := regexp.MustCompile(`"attrPath":"\w+\.[\w-]+\.` + regexp.QuoteMeta(name) + `"[^}]*?"/nix/store/[^"]+?(?:-(\d[^"]*))?"`)
	if found := attribute.FindStringSubmatch(output); found != nil {
		return []installed{{name: name, version: found[1]}}
	}
	for _, path := range regexp.MustCompile(`"/nix/store/[^-"/]+-([^"/]+)"`).FindAllStringSubmatch(output, -1) {
		if version := versionIn(path[1], name); version != "" {
			return []installed{{name: name, version: version}}
		}
		if path[1] == name {
			return []installed{{name: name}}
		}
	}
	return nil
}

// Writing

var (
	aptUpdate     = loadScript("package/aptupdate.sh")
	changePackage = detectManager + aptUpdate + loadScript("package/change.sh")
)

// packageLimit is for installing a package, without the time to wait for a lock.
const packageLimit = 30 * time.Minute

func applyPackage(ctx context.Context, h *Host, s *Step, before Reading, plan Plan) (*Reading, error) {
	do, hold := "install", ""
	if s.Args.Has("hold") {
		hold = strconv.FormatBool(s.Args.Flag("hold"))
	}
	switch {
	case plan.Action == Delete:
		do, hold = "remove", ""
	case plan.Action == Update && !slices.ContainsFunc(plan.Differences, func(d Difference) bool { return d.Name != "hold" }):
		do = "hold"
	}
	return h.change(ctx, s, string(plan.Action), change{
		script: s.packageScript(before.Values.Text("manager_used"), do, hold, flag(plan.Action == Create, "y")), ownSession: true,
		limit: packageLimit + time.Duration(s.seconds("lock_timeout"))*time.Second,
	})
}

// packageScript returns changePackage with its variables. do is install, hold or remove. hold is true, false or
// empty. installs is set if the package is not there yet.
func (s *Step) packageScript(manager, do, hold, installs string) string {
	args := s.Args
	recommends := ""
	if args.Has("install_recommends") {
		recommends = strconv.FormatBool(args.Flag("install_recommends"))
	}
	allow, set := args["allow_downgrade"].(bool)
	return declare(map[string]string{
		"m": manager, "do": do, "hold": hold, "installs": installs, "name": args.Text("name"), "version": args.Text("version"),
		"latest": flag(args.Text("state") == "latest", "l"), "absent": flag(args.IsAbsent(), "a"),
		"down":       flag((args.Has("version") || args.Has("source")) && (!set || allow), "d"),
		"recommends": recommends, "source": args.Text("source"), "sum": strings.ToLower(args.Text("source_sha256")), "file": "",
		"release": args.Text("target_release"), "repositories": strings.Join(args.List("enable_repositories"), " "),
		"update": s.text("update_cache"), "wait": strconv.Itoa(s.seconds("lock_timeout")),
	}) + changePackage
}

package steps

import (
	"cmp"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

func sysctlType() *Type {
	return &Type{
		Name: "sysctl",
		Doc:  "A kernel parameter: its current value, and its value after a reboot, which is kept in a separate file. The step writes and loads no other file.",
		Attributes: []Attribute{
			{Name: "name", Type: String, Required: true, Identity: true, check: checkSysctl, Doc: `The parameter, for example "net.ipv4.ip_forward". If you write it with slashes, dots are part of a name: "net/ipv4/conf/eth0.1/rp_filter".`},
			{Name: "value", Type: String, Required: true, check: checkOneLine, same: canonical(sysctlValue), Doc: `The value as a string. The amount of white space between numbers does not matter, nor the order of a list of ports. As in the kernel, 0x10 and 020 are 16.`},
			{Name: "persist", Type: Bool, Default: true, Doc: "Whether to keep the value after a reboot."},
			{Name: "file", Type: String, check: checkPath, Doc: "The file that keeps the value. Default /etc/sysctl.d/90-conn3x-NAME.conf, with _ instead of slashes. The file must contain nothing else."},
			{Name: "ignore_missing", Type: Bool, Default: false, Inert: true, Doc: "Accept a kernel that does not have the parameter, for example because a module is not loaded."},
			onRemoveOrRestore("removes the file with the value"),
			{Name: "running", Type: String, Computed: true, same: canonical(sysctlValue), Doc: "The current value."},
			{Name: "persisted", Type: String, Computed: true, same: canonical(sysctlValue), Doc: "The value in the file."},
			{Name: "overridden_by", Type: String, Computed: true, Doc: "A file that is loaded later during the boot and sets another value."},
		},
		named:    "name",
		target:   func(args Values) string { return sysctlPath(args.Text("name")) },
		paths:    func(args Values) []string { return []string{sysctlFile(args)} },
		textFile: sysctlFile,
		predict:  predictSysctl,

		compared: []string{"value"},
		want: func(s *Step) (Wanted, error) {
			want := Wanted{Values: Values{"running": s.Args["value"], "persisted": nil}, Impossible: map[Action]string{
				Create: "the kernel does not have this parameter; load its module first, or set ignore_missing = true",
			}}
			if s.persists() {
				want.Values["persisted"] = s.Args["value"]
			}
			return want, nil
		},
		observe: each(readSysctl, func(s *Step) []string {
			pattern := strings.NewReplacer(".", "[./]", "/", "[./]").Replace(s.Target())
			return []string{s.Target(), sysctlFile(s.Args), pattern}
		}, parseSysctl),
		saves:  savesSysctl,
		change: changeSysctl,
		remove: removeSysctl,
	}
}

func checkSysctl(v any) string {
	s := v.(string)
	if !regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_./:@-]*[A-Za-z0-9_]$`).MatchString(s) || strings.Contains(s, "..") || strings.Contains(s, "//") {
		return fmt.Sprintf("%q is not a kernel parameter", s)
	}
	return ""
}

func singleSpaces(s string) string { return strings.Join(strings.Fields(s), " ") }

// sysctlValue returns a value in a form that can be compared. The kernel prints 0x403 as 1027, and 81,80 as 80-81.
func sysctlValue(s string) string {
	words := strings.Fields(s)
	for i, word := range words {
		if n, err := strconv.ParseUint(word, 0, 64); err == nil {
			words[i] = strconv.FormatUint(n, 10)
		}
	}
	return portRanges(strings.Join(words, " "))
}

// portRanges sorts a list of ports such as "6000-6010,80", and joins adjacent ones. It returns other texts as they are.
func portRanges(list string) string {
	var ranges [][2]uint64
	for part := range strings.SplitSeq(list, ",") {
		low, high, _ := strings.Cut(part, "-")
		from, err := strconv.ParseUint(low, 10, 16)
		to, err2 := strconv.ParseUint(cmp.Or(high, low), 10, 16)
		if err != nil || err2 != nil {
			return list
		}
		ranges = append(ranges, [2]uint64{from, to})
	}
	slices.SortFunc(ranges, func(a, b [2]uint64) int { return cmp.Compare(a[0], b[0]) })
	joined := ranges[:1]
	for _, r := range ranges[1:] {
		if last := &joined[len(joined)-1]; r[0] <= last[1]+1 {
			last[1] = max(last[1], r[1])
		} else {
			joined = append(joined, r)
		}
	}
	return fmt.Sprint(joined)
}

// sysctlPath returns the path of a parameter in /proc/sys. As in sysctl.d(5), the first dot or slash
// decides which of them separates names.
func sysctlPath(key string) string {
	if i := strings.IndexAny(key, "./"); i >= 0 && key[i] == '.' {
		return strings.NewReplacer(".", "/", "/", ".").Replace(key)
	}
	return key
}

func sysctlFile(args Values) string {
	return cmp.Or(args.Text("file"), "/etc/sysctl.d/90-conn3x-"+strings.ReplaceAll(args.Text("name"), "/", "_")+".conf")
}

func (s *Step) persists() bool { return s.Args["persist"] != false }

func predictSysctl(s *Step, computed Values) error {
	for name, kept := range map[string]bool{
		"running":   !s.Args.Flag("ignore_missing") || s.Prior.Has("running"),
		"persisted": s.persists(),
	} {
		switch {
		case !kept:
			delete(computed, name)
		case s.Prior == nil || s.Args.IsUnknown("value") || sysctlValue(s.Prior.Text(name)) != sysctlValue(s.Args.Text("value")):
			computed[name] = s.Args["value"]
		}
	}
	if s.Args.Flag("ignore_missing") && s.Prior == nil {
		computed["running"] = Unknown{}
	}
	return nil
}

// Reading

var readSysctl = loadScript("sysctl/read.sh")

func parseSysctl(s *Step, out string) Reading {
	r := Reading{Exists: true, Values: Values{"persisted": nil, "overridden_by": nil}}
	file, out, _ := strings.Cut(out, "\n")
	text, err := parseContent(file, maxSettings)
	if err != nil {
		return Reading{Err: err}
	}
	for _, line := range contentLines(string(text)) {
		if name, value, _ := strings.Cut(line, "="); sysctlPath(strings.Trim(name, "- \t")) == s.Target() {
			r.Values["persisted"] = strings.TrimSpace(value)
		} else if line[0] != ';' { // a change or a removal would lose it
			return Reading{Err: fmt.Errorf("%s contains more than this parameter; move the rest to another file, or change the argument file", sysctlFile(s.Args))}
		}
	}
	for line := range strings.Lines(out) {
		kind, value, _ := strings.Cut(strings.TrimRight(line, "\n"), " ")
		switch kind {
		case "v":
			r.Values["running"], r.Values["value"] = singleSpaces(value), singleSpaces(value)
		case "-":
			r.Exists = s.Args.Flag("ignore_missing")
		case "u":
			r.Unobservable = append(r.Unobservable, "running")
		case "o":
			file, v, _ := strings.Cut(value, " ")
			if isLater(file, sysctlFile(s.Args)) && sysctlValue(v) != sysctlValue(s.Args.Text("value")) {
				r.Values["overridden_by"] = file
			}
		}
	}
	return r
}

// isLater reports whether a file is read after ours. The files are sorted by their names, whatever their
// directory, and /etc/sysctl.conf comes last.
func isLater(file, ours string) bool {
	return file == "/etc/sysctl.conf" || path.Base(file) > path.Base(ours)
}

// Writing

var sysctlScript = loadScript("sysctl/change.sh")

func changeSysctl(s *Step, plan Plan) change {
	run := flag(plan.changes("running"), "r")
	file := flag(plan.changes("persisted"), sysctlFile(s.Args))
	key, value := s.Args.Text("name"), s.Args.Text("value")
	line := key + " = " + value
	if !s.persists() {
		line = ""
	}
	return change{script: sysctlScript, args: []string{sysctlPath(key), value, run, file, line}}
}

var deleteSysctl = loadScript("sysctl/remove.sh")

func removeSysctl(s *Step, how string) change {
	return change{script: deleteSysctl, args: []string{sysctlFile(s.Args), flag(how == RestoreTarget, s.Target())}}
}

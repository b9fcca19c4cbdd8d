package steps

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
)

func lineType() *Type {
	return &Type{
		Name: "line",
		Doc:  "One line of a text file. The rest of the file, its mode, owner and extended attributes stay as they are.",
		Attributes: []Attribute{
			{Name: "path", Type: String, Required: true, Identity: true, check: checkPath, Doc: "Absolute path of the file, which can have up to 4 MiB."},
			{Name: "line", Type: String, check: checkOneLine, Doc: `The line, without a line break. Required unless state is "absent".`},
			{Name: "regexp", Type: String, check: checkRegexp, Doc: "A regular expression (RE2). The last line that it matches is replaced. If there is none, the line is added, unless the file already has exactly this line."},
			stateAttribute("Whether the line should be in the file. absent removes every line that regexp matches or, without regexp, that is equal to line."),
			{Name: "backrefs", Type: Bool, Default: false, Doc: "In line, replace ${1} or ${name} with what a group of regexp matched, and $$ with a dollar sign. If no line matches, the file stays as it is. The new line must match regexp too, and must not change if it is replaced again; otherwise, each apply changes it."},
			{Name: "insert_after", Type: String, check: checkRegexp, Doc: "Insert a new line after the last line that matches this expression, or at the end with EOF, which is the default."},
			{Name: "insert_before", Type: String, check: checkRegexp, Doc: "Insert a new line before the first line that matches this expression, or at the beginning with BOF."},
			{Name: "create", Type: Bool, Default: false, Inert: true, Doc: "Create the file, and missing parent directories, if the file does not exist."},
			{Name: "mode", Type: String, Inert: true, check: checkMode, same: canonical(fourDigits), Doc: "Mode of a file that the step creates. Default 0644."},
			{Name: "owner", Type: String, Inert: true, check: checkAccount, Doc: "Owner of a file that the step creates."},
			{Name: "group", Type: String, Inert: true, check: checkAccount, Doc: "Group of a file that the step creates."},
			validateAttribute(),
			reloadAttribute(),
			confirmAfterAttribute(),
			copiesAttribute(),
			keepCopiesAttribute(),
			onRemoveOrRestore("removes the line"),
			{Name: "present", Type: Bool, Computed: true, Doc: "Whether the file has this line."},
			{Name: "current", Type: String, Computed: true, Doc: "The line in the file."},
		},
		subject: func(args Values) string {
			return "line:" + args.Text("path") + ":" + sumOf(lineKey(args))[:8]
		},
		target:   func(args Values) string { return args.Text("path") + "\x00" + lineKey(args) },
		paths:    pathArgument,
		textFile: func(args Values) string { return args.Text("path") },
		check:    checkLine,
		predict:  predictLine,
		lock:     func(args Values) string { return "file\x00" + args.Text("path") },
		claims:   claimLine,

		want: func(s *Step) (Wanted, error) {
			if s.Args.Flag("backrefs") {
				return Wanted{Values: Values{"present": true}}, nil
			}
			return Wanted{Absent: s.Args.IsAbsent(), Values: Values{"current": s.Args["line"]}}, nil
		},
		observe: each(`look() { content "$1" f; }`+"\n", func(s *Step) []string { return pathArgument(s.Args) }, parseLine),
		apply:   applyLine,
		remove:  removeLine,
	}
}

func checkRegexp(v any) string {
	if _, err := regexp.Compile(v.(string)); err != nil {
		return err.Error()
	}
	return ""
}

func checkLine(args Values, errs *ArgumentErrors) {
	checkCopies(args, errs)
	absent := args.IsAbsent()
	switch {
	case !absent && args["line"] == nil:
		errs.add("line", "required")
	case absent && args["line"] == nil && args["regexp"] == nil:
		errs.add("", "set line or regexp")
	}
	if absent && args.Text("on_remove") == RestoreTarget {
		errs.add("on_remove", "a removed line cannot be restored, because its place in the file is not recorded")
	}
	checkAtMostOne(args, errs, "insert_after", "insert_before")
	if args.Flag("backrefs") {
		checkBackrefs(args, errs)
	}
}

// reference is a reference to a group in the template of regexp.Expand.
var reference = regexp.MustCompile(`\$(?:\$|\{(\w+)\}|(\w+))`)

func checkBackrefs(args Values, errs *ArgumentErrors) {
	switch how := args.Text("on_remove"); {
	case args.IsAbsent():
		errs.add("backrefs", `cannot be used together with state = "absent"`)
	case how != "" && how != ForgetTarget:
		errs.add("on_remove", "must be \"forget\" with backrefs")
	case args["regexp"] == nil:
		errs.add("backrefs", "needs regexp")
	}
	if !args.Has("regexp") || !args.Has("line") {
		return
	}
	re := regexp.MustCompile(args.Text("regexp"))
	for _, found := range reference.FindAllStringSubmatch(args.Text("line"), -1) {
		name := found[1] + found[2]
		if n, err := strconv.Atoi(name); err == nil && n <= re.NumSubexp() || name == "" || re.SubexpIndex(name) >= 0 {
			continue
		}
		errs.add("line", "%s refers to a group that regexp does not have; write ${1}, or $$ for a dollar sign", found[0])
	}
}

// lineKey identifies a line within its file.
func lineKey(args Values) string {
	if args.Has("regexp") {
		return args.Text("regexp")
	}
	return args.Text("line")
}

func claimLine(args Values) []language.Claim {
	all := []language.Claim{{Key: "path " + args.Text("path"), Shared: true}}
	if key := lineKey(args); key != "" { // in a circuit it can be unknown
		all = append(all, language.Claim{Key: fmt.Sprintf("line %s %q", args.Text("path"), key)})
	}
	return all
}

func predictLine(s *Step, computed Values) error {
	absent := s.Args.IsAbsent()
	computed["present"] = !absent
	switch {
	case absent:
		delete(computed, "current")
	case !s.Args.Flag("backrefs"):
		computed["current"] = s.Args["line"]
	case s.Prior["present"] != true || s.isDue():
		computed["current"] = Unknown{}
	}
	return nil
}

// Reading

func parseLine(s *Step, out string) Reading {
	if out == "-" {
		return Reading{Values: Values{"present": false}}
	}
	content, err := parseContent(out, maxEncoded)
	if err != nil {
		return Reading{Err: err}
	}
	return findLine(content, s.Args)
}

// findLine returns the reading of a line in a file with this content.
func findLine(content []byte, args Values) Reading {
	if problem := checkRegexp(args.Text("regexp")); problem != "" { // a state can contain anything
		return Reading{Err: errors.New(problem)}
	}
	t := splitText(content)
	r := Reading{Content: content}
	switch found := t.find(args); {
	case args.IsAbsent():
		r.Exists = len(found) > 0
		r.Values = Values{"present": r.Exists}
	case len(found) > 0:
		i := found[len(found)-1]
		r.Exists = true
		r.Values = Values{"present": t.bare(i) == t.wanted(i, args), "current": t.bare(i)}
	default: // with backrefs, there is nothing to do
		r.Exists = args.Flag("backrefs")
		r.Values = Values{"present": r.Exists, "current": nil}
	}
	return r
}

// text is a file, split into lines.
type text struct {
	lines []string
	end   string // of each line
	last  bool   // the last line has an end
}

func splitText(content []byte) text {
	t := text{end: "\n", last: true}
	if len(content) == 0 {
		return t
	}
	s := string(content)
	if i := strings.IndexByte(s, '\n'); i > 0 && s[i-1] == '\r' {
		t.end = "\r\n"
	}
	t.last = strings.HasSuffix(s, "\n")
	t.lines = strings.Split(strings.TrimSuffix(s, "\n"), "\n")
	return t
}

// bare returns a line without the carriage return at its end.
func (t text) bare(i int) string {
	if t.end == "\r\n" {
		return strings.TrimSuffix(t.lines[i], "\r")
	}
	return t.lines[i]
}

func (t text) bytes() []byte {
	s := strings.Join(t.lines, "\n")
	if t.last && len(t.lines) > 0 {
		s += "\n"
	}
	return []byte(s)
}

// replace replaces line i by s.
func (t *text) replace(i int, s string) {
	if t.last || i < len(t.lines)-1 {
		s += strings.TrimSuffix(t.end, "\n")
	}
	t.lines[i] = s
}

// insert inserts s before line i.
func (t *text) insert(i int, s string) {
	carriageReturn := strings.TrimSuffix(t.end, "\n")
	if i == len(t.lines) {
		if !t.last {
			t.lines[i-1] += carriageReturn
		}
		t.last = true // a missing end is only added together with a line
	}
	t.lines = slices.Insert(t.lines, i, s+carriageReturn)
}

// matching returns the indexes of the lines that match an expression.
func (t text) matching(pattern string) []int {
	re := regexp.MustCompile(pattern)
	return t.where(re.MatchString)
}

func (t text) where(is func(string) bool) (found []int) {
	for i := range t.lines {
		if is(t.bare(i)) {
			found = append(found, i)
		}
	}
	return found
}

// find returns the indexes of the lines that regexp matches, or else of those that are equal to line. A step removes all
// of them, or manages the last one.
func (t text) find(args Values) (found []int) {
	if args.Has("regexp") {
		found = t.matching(args.Text("regexp"))
	}
	if len(found) == 0 && args.Has("line") && !args.Flag("backrefs") && (!args.Has("regexp") || !args.IsAbsent()) {
		found = t.where(func(s string) bool { return s == args.Text("line") })
	}
	return found
}

// wanted returns what should be in the place of line i.
func (t text) wanted(i int, args Values) string {
	if !args.Flag("backrefs") {
		return args.Text("line")
	}
	re, old := regexp.MustCompile(args.Text("regexp")), t.bare(i)
	return string(re.ExpandString(nil, args.Text("line"), old, re.FindStringSubmatchIndex(old)))
}

// Writing

// edit returns the content after the action.
func edit(content []byte, args Values, action Action) []byte {
	t := splitText(content)
	switch found := t.find(args); {
	case action == Delete:
		for _, i := range slices.Backward(found) {
			t.lines = slices.Delete(t.lines, i, i+1)
			if i == len(t.lines) && i > 0 && !t.last {
				t.last = true // the line before has an end
			}
		}
	case len(found) > 0:
		i := found[len(found)-1]
		t.replace(i, t.wanted(i, args))
	case !args.Flag("backrefs"):
		t.insert(t.place(args), args.Text("line"))
	}
	return t.bytes()
}

// place returns the index of a new line.
func (t text) place(args Values) int {
	if before := args.Text("insert_before"); before == "BOF" {
		return 0
	} else if before != "" {
		if found := t.matching(before); len(found) > 0 {
			return found[0]
		}
	}
	if after := args.Text("insert_after"); after != "" && after != "EOF" {
		if found := t.matching(after); len(found) > 0 {
			return found[len(found)-1] + 1
		}
	}
	return len(t.lines)
}

var errNoFile = errors.New("the file does not exist; to create it, set create = true")

func applyLine(ctx context.Context, h *Host, s *Step, before Reading, plan Plan) (*Reading, error) {
	old, args := before.Content, s.Args
	if old == nil && plan.Action == Create && !args.Flag("create") {
		return nil, fmt.Errorf("%s on %q: %w", s.Name, h.cfg.Name, errNoFile)
	}
	content := edit(old, args, plan.Action)
	file := newFile{
		path: args.Text("path"), follow: true, sum: sumOf(content), fill: fillFromStdin, was: "none", check: validateCommand(args), copies: s.copies(),
		replaced: "-", // for a restore, the host keeps this, or "=" and the line that is replaced
	}
	if old == nil {
		file.mode, file.owner, file.group = args.Text("mode"), args.Text("owner"), args.Text("group")
	} else {
		file.was = sumOf(old)
	}
	if t := splitText(old); plan.Action != Create {
		found := t.find(args)
		file.replaced = "=" + t.bare(found[len(found)-1])
	}
	return h.change(ctx, s, string(plan.Action), change{script: file.script(), input: bytes.NewReader(content)})
}

// Removing

func removeLine(s *Step, how string) change {
	if s.Args.IsAbsent() { // nothing records where a removed line was
		return change{script: ":"}
	}
	return change{script: "how=" + quote(how) + "\n" + deleteLine, args: []string{s.Args.Text("path"), s.Args.Text("line")}}
}

var deleteLine = loadScript("line/remove.sh")

package steps

import (
	"fmt"
	"math"
	"net/url"
	"path"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
)

// Values are attributes by name. The Go type of a value depends on the AttributeType. A missing
// value and nil are both null.
type Values map[string]any

// Unknown is a value that is not known before the apply. Every check accepts it.
type Unknown struct{}

// Text returns a string attribute, or "" if it is null or unknown.
func (v Values) Text(name string) string {
	s, _ := v[name].(string)
	return s
}

// Flag returns a bool attribute, or false if it is null or unknown.
func (v Values) Flag(name string) bool {
	b, _ := v[name].(bool)
	return b
}

// List returns a list attribute.
func (v Values) List(name string) []string {
	l, _ := v[name].([]string)
	return l
}

// Map returns a map attribute.
func (v Values) Map(name string) map[string]string {
	m, _ := v[name].(map[string]string)
	return m
}

// Has reports whether an attribute is known and not null.
func (v Values) Has(name string) bool { return v[name] != nil && !v.IsUnknown(name) }

// IsUnknown reports whether an attribute is not known before the apply.
func (v Values) IsUnknown(name string) bool {
	_, unknown := v[name].(Unknown)
	return unknown
}

// IsAbsent reports whether the target of a step should not exist. Most types have no such argument.
func (v Values) IsAbsent() bool { return v.Text("state") == "absent" }

// only returns the attributes with these names that have a value.
func (v Values) only(names ...string) Values {
	some := Values{}
	for _, name := range names {
		if v.Has(name) {
			some[name] = v[name]
		}
	}
	return some
}

// AttributeType is the type of an attribute's values.
type AttributeType string

// The attribute types, and their Go types in Values.
const (
	String     AttributeType = "string"          // string
	Bool       AttributeType = "bool"            // bool
	Int        AttributeType = "number"          // int64
	StringList AttributeType = "list"            // []string
	IntList    AttributeType = "list of numbers" // []int64
	StringMap  AttributeType = "map"             // map[string]string
	// Any accepts everything. Such a value is only compared, and is never in Values: see Step.Triggered.
	Any AttributeType = "any"
)

// Convert returns a value from a state in JSON or from a circuit as the Go type of an attribute. ok is false if it has
// another type.
func (t AttributeType) Convert(value any) (converted any, ok bool) {
	switch v := value.(type) {
	case string:
		return v, t == String
	case bool:
		return v, t == Bool
	case int64:
		return v, t == Int
	case float64:
		return int64(v), t == Int && v == math.Trunc(v)
	case []any:
		switch t {
		case StringList:
			return convertAll[string](v, String)
		case IntList:
			return convertAll[int64](v, Int)
		}
	case map[string]any:
		texts := make(map[string]string, len(v))
		for name, e := range v {
			texts[name] = ""
			if e != nil {
				texts[name] = fmt.Sprint(e)
			}
		}
		return texts, t == StringMap
	}
	return nil, false
}

func convertAll[T any](values []any, t AttributeType) ([]T, bool) {
	list := make([]T, len(values))
	for i, value := range values {
		if value == nil { // "" or 0, as in the provider
			continue
		}
		converted, ok := t.Convert(value)
		if !ok {
			return nil, false
		}
		list[i] = converted.(T)
	}
	return list, true
}

// Attribute is one attribute of a Type.
type Attribute struct {
	Name string
	Type AttributeType
	// Doc is for the reference.
	Doc string
	// Required attributes have to be set, Computed ones cannot be: the step works them out or
	// reads them from the host. All others are optional.
	Required, Computed bool
	// WriteOnly attributes are never stored. Only the apply knows them.
	WriteOnly bool
	// Sensitive attributes are stored, but OpenTofu does not show them.
	Sensitive bool
	// HMACOf is the write-only argument whose HMAC a computed attribute has.
	HMACOf string
	// Default is used if the attribute is not set. In a pass, an attribute that is not set is
	// left as it is on the host.
	Default any
	// Identity attributes identify the target on the host. If one changes, the step manages another
	// target, so OpenTofu replaces the step.
	Identity bool
	// Inert attributes change nothing on the host. If nothing else changes, the apply keeps the revision
	// (spec 000). A receipt does not cover them, so they must not choose what is read or removed.
	Inert bool
	// Local attributes are paths of files on this machine, whose content the step copies to the host.
	Local bool
	// InCheck names the argument with a command that runs on the host whenever the step is read, or with a URL
	// that the host then requests. It is set on that argument, and on those that change what the command does.
	InCheck string
	// OneOf lists the allowed values of a String, if it is not empty.
	OneOf []string
	// same reports whether a wanted text and one on the host mean the same. Nil compares them.
	same func(want, got string) bool
	// uncovered arguments have no effect on what is read or removed, so that a receipt does not have to cover them.
	uncovered bool
	// unordered lists are sets.
	unordered bool
	// check returns what is wrong with a value, or "". For a list of strings, it gets one after the other.
	check func(value any) string
}

// Same reports whether a value on the host is the wanted one, in whatever form it is written:
// the modes "640" and "0640" are the same.
func (a Attribute) Same(want, got any) bool {
	same := a.same
	if same == nil {
		same = func(want, got string) bool { return want == got }
	}
	switch want := want.(type) {
	case string:
		got, ok := got.(string)
		return ok && same(want, got)
	case []string:
		got, ok := got.([]string)
		if !ok || !a.unordered {
			return ok && slices.EqualFunc(want, got, same)
		}
		return !slices.ContainsFunc(want, func(w string) bool { return !slices.ContainsFunc(got, func(g string) bool { return same(w, g) }) }) &&
			!slices.ContainsFunc(got, func(g string) bool { return !slices.ContainsFunc(want, func(w string) bool { return same(w, g) }) })
	}
	return reflect.DeepEqual(want, got)
}

// canonical compares two texts by the form that they have in common.
func canonical(form func(string) string) func(want, got string) bool {
	return func(want, got string) bool { return form(want) == form(got) }
}

// wrong returns what is wrong with a value that is neither null nor unknown, or "".
func (a Attribute) wrong(value any) string {
	ok := true
	var texts []string
	switch a.Type {
	case String:
		var s string
		s, ok = value.(string)
		texts = []string{s}
	case Bool:
		_, ok = value.(bool)
	case Int:
		_, ok = value.(int64)
	case StringList:
		texts, ok = value.([]string)
	case IntList:
		_, ok = value.([]int64)
	case StringMap:
		var m map[string]string
		m, ok = value.(map[string]string)
		for k, v := range m {
			texts = append(texts, k, v)
		}
	}
	switch {
	case !ok && a.Type == String:
		return "must be a string; put it in quotes"
	case !ok:
		return fmt.Sprintf("must be a %s", a.Type)
	case slices.ContainsFunc(texts, func(s string) bool { return strings.ContainsRune(s, 0) }):
		return "must not contain a NUL byte"
	case strings.HasSuffix(a.Name, "_wo") && slices.ContainsFunc(texts, func(s string) bool { return strings.TrimSpace(s) == "" }):
		return "a secret must not be empty; check the variable that it comes from, which is empty in CI if the secret is missing"
	case len(a.OneOf) > 0 && !slices.Contains(a.OneOf, texts[0]):
		return fmt.Sprintf("%q is not valid; use one of: %s", texts[0], strings.Join(a.OneOf, ", "))
	case a.check != nil && a.Type == StringList:
		var problems []string
		for _, s := range texts {
			if problem := a.check(s); problem != "" {
				problems = append(problems, problem)
			}
		}
		return strings.Join(problems, "; ")
	case a.check != nil:
		return a.check(value)
	}
	return ""
}

// Attributes that several types have

// Values of on_remove: what happens on the host when you remove a step.
const (
	ForgetTarget  = "forget"  // nothing, and no connection is opened
	DeleteTarget  = "delete"  // the target of the step is removed
	RestoreTarget = "restore" // the target gets its earlier content or state back
)

// onRemove returns the attribute on_remove. deletes describes what DeleteTarget does.
func onRemove(deletes string) Attribute {
	return Attribute{
		Name: "on_remove", Type: String, Default: ForgetTarget, Inert: true, OneOf: []string{ForgetTarget, DeleteTarget},
		Doc: "forget leaves the host as it is, and delete " + deletes + ".",
	}
}

// onRemoveOrRestore returns the attribute on_remove of a type that also supports RestoreTarget.
func onRemoveOrRestore(deletes string) Attribute {
	a := onRemove(deletes)
	a.OneOf = append(a.OneOf, RestoreTarget)
	a.Doc += " restore brings back the old version, if it was set before the first apply."
	return a
}

// deletedByDefault returns the attribute on_remove of a type whose steps are deleted from the host, unless it is forget.
func deletedByDefault(deletes string) Attribute {
	a := onRemove(deletes)
	a.Default = DeleteTarget
	return a
}

// stateAttribute returns the argument state of a type whose target can be absent.
func stateAttribute(doc string) Attribute {
	return Attribute{Name: "state", Type: String, Default: "present", OneOf: []string{"present", "absent"}, Doc: doc}
}

// checkAbsent finds arguments that have no meaning with state = "absent".
func checkAbsent(args Values, errs *ArgumentErrors, names ...string) {
	for _, name := range names {
		if args.IsAbsent() && args[name] != nil {
			errs.add(name, `cannot be used together with state = "absent"`)
		}
	}
}

// setArguments returns those of these arguments that are set. They can be unknown.
func setArguments(args Values, names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return args[name] == nil })
}

// checkExactlyOne finds out whether one of these arguments is set. Unknown ones can turn out to be null.
func checkExactlyOne(args Values, errs *ArgumentErrors, names ...string) {
	if set := setArguments(args, names); len(set) != 1 && !slices.ContainsFunc(set, args.IsUnknown) {
		errs.add("", "set one of %s", english.WordSeries(names, "and"))
	}
}

// checkAtMostOne finds arguments that exclude each other.
func checkAtMostOne(args Values, errs *ArgumentErrors, names ...string) {
	if set := setArguments(args, names); len(set) > 1 {
		errs.add(set[1], "%s cannot be used together", english.WordSeries(set, "and"))
	}
}

// ownerAttribute returns the argument owner or group of what is at a path.
func ownerAttribute(name string) Attribute {
	return Attribute{Name: name, Type: String, check: checkAccount, Doc: strings.ToUpper(name[:1]) + name[1:] + ", by name or ID. If it is not set, the " + name + " stays as it is."}
}

func unobservableAttribute() Attribute {
	return Attribute{Name: "unobservable", Type: StringList, Computed: true, Doc: "Attributes that cannot be read on the host."}
}

// triggersAttribute returns the attribute triggers of a type that acts.
func triggersAttribute(doc string) Attribute {
	return Attribute{Name: "triggers", Type: Any, Doc: "Any value. " + doc}
}

// Checks that several types use

// matches returns a check for texts that match a regular expression. complaint is the error for
// other texts, with a %q for the text.
func matches(pattern, complaint string) func(value any) string {
	return func(value any) string {
		if !regexp.MustCompile(pattern).MatchString(value.(string)) {
			return fmt.Sprintf(complaint, value)
		}
		return ""
	}
}

func checkOneLine(v any) string {
	if strings.ContainsAny(v.(string), "\n\r") {
		return "must be one line"
	}
	return ""
}

func checkNonEmptyLine(v any) string {
	if v == "" {
		return "must not be empty"
	}
	return checkOneLine(v)
}

func checkPath(v any) string {
	p := v.(string)
	switch {
	case !strings.HasPrefix(p, "/"):
		return fmt.Sprintf("%q is not an absolute path", p)
	case p == "/" || strings.HasSuffix(p, "/"):
		return fmt.Sprintf("%q is a directory", p)
	case path.Clean(p) != p:
		return fmt.Sprintf("%q is not in its shortest form; write %q", p, path.Clean(p))
	}
	return ""
}

// checkDirectory accepts "/" as well.
func checkDirectory(v any) string {
	if v == "/" {
		return ""
	}
	return checkPath(v)
}

func checkMode(v any) string {
	if mode := v.(string); len(mode) < 3 || len(mode) > 4 || strings.Trim(mode, "01234567") != "" {
		return fmt.Sprintf(`%q is not a file mode; use three or four octal digits, for example "0640"`, v)
	}
	return ""
}

// fourDigits returns an octal mode with four digits.
func fourDigits(mode string) string {
	n, err := strconv.ParseUint(mode, 8, 16)
	if err != nil {
		return mode
	}
	return fmt.Sprintf("%04o", n)
}

// checkAccount also accepts the names of directory services, such as "domain users@example.org".
var checkAccount = matches(`^([A-Za-z_]([ @]?[A-Za-z0-9_.-])*\$?|[0-9]+)$`, "%q is neither a name nor an ID")

func checkPositive(v any) string {
	if v.(int64) < 1 {
		return "must be at least 1"
	}
	return ""
}

func checkDuration(v any) string {
	if d, err := time.ParseDuration(v.(string)); err != nil || d < 0 {
		return fmt.Sprintf(`%q is not a duration; write for example "90s" or "10m"`, v)
	}
	return ""
}

var checkSHA256 = matches(`^[0-9a-fA-F]{64}$`, "%q is not a SHA-256: must be 64 hexadecimal digits")

// checkURL returns a check of URLs. An error for a URL with a login names what to use instead.
func checkURL(instead string) func(v any) string {
	return func(v any) string {
		u, err := url.Parse(v.(string))
		switch {
		case err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" || strings.ContainsAny(v.(string), " \t\r\n"):
			return "must be an http or https URL"
		case u.User != nil:
			return "must not contain a login, which the plan and the state would show; use " + instead
		}
		return ""
	}
}

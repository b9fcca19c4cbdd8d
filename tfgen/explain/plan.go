// Package explain describes OpenTofu's plans and errors in terms of the circuits that the user
// wrote.
package explain

import (
	"bytes"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/rogpeppe/go-internal/diff"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/tfgen"
)

// Plan returns lines that describe what a plan changes: by circuit, host and step in the order of
// the circuits, and then which handlers run and why. prefix begins the resource types of steps. In a large fleet, hosts with
// the same changes share an entry, unless everyHost is set.
func Plan(modules []tfgen.Module, planned *tofu.Planned, prefix string, everyHost bool) []string {
	drifted := map[string]bool{}
	for _, c := range planned.Drift {
		for name, before := range c.Before {
			if name != "revision" && !reflect.DeepEqual(before, c.After[name]) { // a failed command has a new revision
				drifted[c.Address] = true
			}
		}
	}
	takenOver := planned.TakenOver()
	instances := map[string]plan{} // by the address of the module
	for _, c := range planned.Others {
		p, ok := instances[c.Module]
		if !ok {
			p = plan{changes: map[string][]tofu.Change{}, drifted: drifted, takenOver: takenOver, everyHost: everyHost}
			instances[c.Module] = p
		}
		p.changes[c.Resource] = append(p.changes[c.Resource], c)
	}
	var out text
	inCircuits := map[string]bool{}
	for _, m := range modules {
		for _, c := range m.Program.Circuits {
			for _, address := range c.Addresses() {
				inCircuits[m.Address+" "+address] = true
			}
		}
		for _, address := range slices.Sorted(maps.Keys(instances)) {
			if tofu.WithoutKeys(address) != m.Address {
				continue
			}
			for _, c := range m.Program.Circuits {
				title := "circuit " + c.Name
				if address != "" {
					title += " of " + address
				}
				out.addBelow(title, append(instances[address].hosts(c), instances[address].handlers(c)...))
			}
		}
	}
	// The resource names of steps contain "__". Others are ordinary resources.
	var old, plain text
	for _, c := range planned.Others {
		if prefix != "" && strings.HasPrefix(c.Resource, prefix) && strings.Contains(c.Resource, "__") && !inCircuits[tofu.WithoutKeys(c.Module)+" "+c.Resource] && c.Action != "" {
			old.add(1, "%s %s%s", mark(c), c.Address, effectOfRemoval(c, takenOver))
		} else if !strings.Contains(c.Resource, "__") && c.OnHost.Finding != "" {
			plain.add(1, "%s %s (%s)", mark(c), c.Address, finding(c.OnHost))
			plain = append(plain, overwritten(c)...)
		}
	}
	out.addBelow("no longer in a circuit", old)
	out.addBelow("new steps outside of circuits", plain)
	return out
}

// text is a list of lines.
type text []string

func (t *text) add(depth int, format string, args ...any) {
	*t = append(*t, strings.Repeat("  ", depth)+fmt.Sprintf(format, args...))
}

// addBelow adds lines below a title, if there are any.
func (t *text) addBelow(title string, lines text) {
	if len(lines) > 0 {
		*t = append(append(*t, title), lines...)
	}
}

type plan struct {
	changes map[string][]tofu.Change // by resource
	drifted map[string]bool          // by address
	// takenOver has the targets of removed steps that another step manages from now on.
	takenOver map[string]bool
	everyHost bool
}

// alike returns the hosts with equal texts together, in natural order.
func (p plan) alike(onHost map[string]text) (groups [][]string) {
	for _, host := range tfhosts.SortedNames(onHost) {
		i := slices.IndexFunc(groups, func(same []string) bool { return slices.Equal(onHost[same[0]], onHost[host]) })
		if i < 0 || p.everyHost || len(onHost) <= tfhosts.SmallFleet {
			groups = append(groups, []string{host})
		} else {
			groups[i] = append(groups[i], host)
		}
	}
	return groups
}

// hosts describes what changes on each host of a circuit.
func (p plan) hosts(c *language.Circuit) text {
	onHost, unread := map[string]text{}, map[string][]string{}
	for _, s := range c.Steps {
		for _, change := range p.changes[c.Address(s)] {
			if change.Action != "" || change.Was != "" || change.Imported {
				host, _, _ := strings.Cut(change.Key, "/")
				onHost[host] = append(onHost[host], p.step(s, change)...)
				if why := "    " + finding(change.OnHost); change.OnHost.Finding == tfhosts.HostNotRead && !slices.Contains(unread[host], why) {
					unread[host] = append(unread[host], why)
				}
			}
		}
	}
	var out text
	for host, why := range unread {
		onHost[host] = append(onHost[host], why...)
	}
	for _, same := range p.alike(onHost) {
		out.addBelow("  "+tfhosts.ListHosts(same), onHost[same[0]])
	}
	return out
}

// nameOf returns the name of an instance of a step: STEP or STEP/ITEM.
func nameOf(s *language.Step, change tofu.Change) string {
	if _, item, ok := strings.Cut(change.Key, "/"); ok {
		return s.Name + "/" + item
	}
	return s.Name
}

func mark(c tofu.Change) string {
	switch c.Action {
	case "create":
		return "+"
	case "replace":
		return "-/+"
	case "delete", "forget":
		return "-"
	case "":
		return "→"
	}
	return "~"
}

// whyAgain returns why something that has not changed is applied again, or "".
func whyAgain(c tofu.Change) string {
	switch c.Reason {
	case "tainted":
		return "because it is marked as tainted"
	case "requested":
		return "as requested"
	}
	return ""
}

// step describes the change of one instance of a step.
func (p plan) step(s *language.Step, c tofu.Change) text {
	var notes []string
	if c.Was != "" {
		notes = append(notes, "moved from "+c.Was)
	}
	if c.Imported {
		notes = append(notes, "imported")
	}
	if why := whyAgain(c); why != "" {
		notes = append(notes, why)
	}
	switch changesHost := c.Unknown["revision"] == true; {
	case c.Action == "create" && c.After["skipped"] == true:
		notes = append(notes, "skipped, because only_if is false")
	case c.Action == "replace" && c.Unknown["id"] != true && c.Before["id"] != c.After["id"]:
		old := c
		old.Action, old.After = "delete", nil
		notes = append(notes, "replaces "+subject(s.Module, old)+effectOfRemoval(old, p.takenOver))
	case c.Action != "update":
	case !changesHost:
		notes = append(notes, "recorded only, nothing on the host changes")
	case c.Before["commit"] != c.Before["remote_commit"]: // a branch can move while the host stays as it is
		notes = append(notes, "ref points to another commit")
	case p.drifted[c.Address]:
		notes = append(notes, "changed on the host since the last apply")
	}
	if s.Module.Name == "command" && c.Unknown["revision"] == true {
		notes = append(notes, whetherItRuns(c)...)
	}
	if c.Action == "create" && c.After["state"] == "absent" {
		notes = append(notes, "absent")
	} else if c.Action == "create" && c.After["exclusive"] == true {
		notes = append(notes, "removes all other keys")
	}
	if f := c.OnHost.Finding; f != "" && f != tfhosts.HostNotRead {
		notes = append(notes, finding(c.OnHost))
	}
	line := fmt.Sprintf("%s %s: %s%s", mark(c), nameOf(s, c), subject(s.Module, c), effectOfRemoval(c, p.takenOver))
	if len(notes) > 0 {
		line += " (" + strings.Join(notes, "; ") + ")"
	}
	var out text
	out.add(2, "%s", line)
	if c.Action == "update" || c.Action == "replace" {
		out = append(out, attributes(c, s.Module)...)
	}
	return append(out, overwritten(c)...)
}

// whetherItRuns returns the notes for a changed command that its conditions may keep from running. A plan checks only the stored ones.
func whetherItRuns(c tofu.Change) []string {
	isSet := func(name string) bool { return c.After[name] != nil || c.Unknown[name] == true }
	differs := func(name string) bool {
		return c.Unknown[name] == true || !reflect.DeepEqual(c.Before[name], c.After[name])
	}
	conditions := []string{"creates", "removes", "unless"}
	const isMet = "does not run: its condition is met, unless an earlier step changes that"
	switch {
	case !slices.ContainsFunc(conditions, isSet):
		return nil
	case slices.ContainsFunc(append(conditions, "environment", "working_dir", "run_as", "id", "skipped"), differs):
		return []string{"does not run if its condition is met"}
	case c.Before["satisfied"] != true:
		return nil
	case differs("stdin_hmac"):
		return []string{isMet, "the new secret is not used"}
	case differs("triggers"):
		return []string{isMet, "the new triggers are not used"}
	}
	return []string{isMet}
}

// finding describes what a plan has found on the host of a new step.
func finding(p tfhosts.Preview) string {
	switch {
	case p.Detail == "":
		return string(p.Finding)
	case p.Finding == tfhosts.Exists:
		return string(p.Finding) + " " + p.Detail
	}
	return string(p.Finding) + ": " + strings.ReplaceAll(p.Detail, "\n", "; ")
}

// overwritten lists the differences between a new step and its host.
func overwritten(c tofu.Change) text {
	var out text
	for _, one := range c.OnHost.Changes {
		name := one.Name
		if c.Before != nil { // the lines above compare it with the state
			name += " on the host"
		}
		switch {
		case one.Instead != "":
			out.add(4, "%s: %s", name, one.Instead)
		case one.Before != nil && one.After != nil && (isMultiline(one.Before) || isMultiline(one.After)):
			out.add(4, "%s:", name)
			out = append(out, textDiff(fmt.Sprint(one.Before), fmt.Sprint(one.After))...)
		default:
			out.add(4, "%s: %s", name, change(one.Before, one.After))
		}
	}
	return out
}

// subject returns what a step manages, as in "file /etc/motd".
func subject(module language.Module, c tofu.Change) string {
	values := c.After
	if values == nil {
		values = c.Before
	}
	for _, attribute := range []string{"path", "name", "user", "key", "command"} {
		if value, ok := values[attribute].(string); ok && c.Secret[attribute] != true {
			first, _, more := strings.Cut(value, "\n")
			if more {
				first += " …"
			}
			if attribute == "command" {
				first = cut([]rune(first))
			}
			return module.Name + " " + first
		}
		if _, isArgument := module.Argument(attribute); isArgument && c.Unknown[attribute] == true {
			return module.Name + " (" + attribute + " known after the apply)"
		}
	}
	id, _ := values["id"].(string)
	if _, rule, ok := strings.Cut(id, ":"+module.Name+":"); ok { // a firewall rule has only its ID
		return module.Name + " " + rule
	}
	return module.Name
}

// effectOfRemoval describes what happens on the host when a step is removed.
func effectOfRemoval(c tofu.Change, takenOver map[string]bool) string {
	how, _ := c.Before["on_remove"].(string)
	switch {
	case c.Before["skipped"] == true && c.Before["revision"] == nil: // it never ran
		return ""
	case c.Action == "delete" && takenOver[c.Managed()]:
		return ", which another step manages now"
	case c.Action == "delete" && how == "delete":
		return ", which is removed from the host"
	case c.Action == "delete" && how == "restore":
		return ", whose earlier content is restored"
	case strings.HasPrefix(c.Resource, "conn3x_command.") && (c.Action == "delete" || c.Action == "forget"):
		return ", whose effects stay on the host"
	case c.Action == "delete", c.Action == "forget":
		return ", which stays on the host"
	}
	return ""
}

func attributes(c tofu.Change, module language.Module) text {
	var out text
	for _, name := range namesIn(c.Before, c.After) {
		before, after := c.Before[name], c.After[name]
		unknown := c.Unknown[name] == true
		switch {
		case !unknown && reflect.DeepEqual(before, after), name != "ssh" && !isInformative(c, module, name):
		case c.Secret[name] == true:
			out.add(4, "%s: sensitive, changed", name)
		case unknown && strings.HasSuffix(name, "_hmac"):
			out.add(4, "%s: secret, changed", strings.TrimSuffix(name, "_hmac"))
		case unknown && before != nil:
			out.add(4, "%s: %s → known after the apply", name, short(before))
		case unknown:
		case name == "ssh":
			out = append(out, login(before, after)...)
		case before != nil && after != nil && (isMultiline(before) || isMultiline(after)):
			out.add(4, "%s:", name)
			out = append(out, textDiff(fmt.Sprint(before), fmt.Sprint(after))...)
		default:
			out.add(4, "%s: %s", name, change(before, after))
		}
	}
	return out
}

// namesIn returns the names that are in one of the maps, sorted.
func namesIn(before, after map[string]any) []string {
	all := map[string]any{}
	maps.Copy(all, before)
	maps.Copy(all, after)
	return tfhosts.SortedNames(all)
}

func isMultiline(value any) bool {
	s, ok := value.(string)
	return ok && strings.Contains(s, "\n")
}

// isInformative reports whether the change of an attribute is worth a line: it is an argument of
// the step, or it does not repeat the change of an argument.
func isInformative(c tofu.Change, module language.Module, name string) bool {
	if slices.Contains([]string{"id", "revision", "unobservable", "sha256", "size", "content_wo"}, name) {
		return false
	}
	if _, ok := module.Argument(name); ok {
		return true
	}
	if c.Unknown[name] == true { // except for the content of templates, this is what the apply will observe
		return name == "content" || strings.HasSuffix(name, "_hmac")
	}
	return !slices.ContainsFunc(module.Arguments, func(a language.ModuleArgument) bool {
		return reflect.DeepEqual(c.Before[name], c.Before[a.Name]) && reflect.DeepEqual(c.After[name], c.After[a.Name])
	})
}

// login describes the change of an ssh block.
func login(before, after any) text {
	was, _ := before.(map[string]any)
	is, _ := after.(map[string]any)
	var out text
	for _, name := range namesIn(was, is) {
		if !reflect.DeepEqual(was[name], is[name]) {
			out.add(4, "ssh.%s: %s", name, change(was[name], is[name]))
		}
	}
	return out
}

// diffLines is how many lines of a text's difference are shown.
const diffLines = 60

func textDiff(before, after string) text {
	all := strings.Split(strings.TrimSuffix(string(diff.Diff("a", []byte(before), "b", []byte(after))), "\n"), "\n")
	var out text
	for i, line := range all[min(3, len(all)):] { // the first three lines name the files
		if i == diffLines {
			out.add(5, "… and %d more lines", len(all)-3-i)
			break
		}
		out.add(5, "%s", line)
	}
	return out
}

// width is how many characters of a value are shown.
const width = 80

// change returns two values in one line. Long ones begin shortly before the first difference.
func change(before, after any) string {
	a, b := inJSON(before), inJSON(after)
	same := 0
	for same < min(len(a), len(b)) && a[same] == b[same] {
		same++
	}
	if from := same - width/4; from > width/2 {
		a, b = append([]rune("…"), a[from:]...), append([]rune("…"), b[from:]...)
	}
	return cut(a) + " → " + cut(b)
}

func short(value any) string { return cut(inJSON(value)) }

func inJSON(value any) []rune {
	var b bytes.Buffer
	if err := tfhosts.WriteJSON(&b, value, ""); err != nil {
		return []rune("?")
	}
	return []rune(strings.TrimSuffix(b.String(), "\n"))
}

func cut(text []rune) string {
	if len(text) > width {
		return string(text[:width-1]) + "…"
	}
	return string(text)
}

// handlers lists which handlers of a circuit run on which hosts, and why.
func (p plan) handlers(c *language.Circuit) text {
	var out text
	for _, h := range c.Handlers {
		onHost := map[string]text{} // the mark, and what the handler does
		for _, change := range p.changes[c.HandlerAddress(h)] {
			switch {
			case change.Action == "create" || change.Action == "replace":
				action, _ := change.After["action"].(string)
				unit, ok := change.After["name"].(string)
				if !ok { // the expression uses facts that are read during the apply
					unit = "a unit (name known after the apply)"
				}
				onHost[change.Key] = text{"!", fmt.Sprintf("%s %s, %s", action, unit, p.reason(c, h, change))}
			case change.Was != "":
				onHost[change.Key] = text{mark(change), "does not run, moved from " + change.Was}
			case change.Action != "":
				onHost[change.Key] = text{mark(change), "does not run"}
			}
		}
		for _, same := range p.alike(onHost) {
			words := onHost[same[0]]
			out.add(1, "%s handler %s on %s: %s", words[0], h.Name, tfhosts.ListHosts(same), words[1])
		}
	}
	return out
}

// reason returns why a handler runs.
func (p plan) reason(c *language.Circuit, h *language.Handler, change tofu.Change) string {
	var causes []string
	for _, s := range c.Notifiers(h.Name) {
		for _, of := range p.changes[c.Address(s)] {
			if host, _, _ := strings.Cut(of.Key, "/"); host == change.Key && of.Unknown["revision"] == true {
				causes = append(causes, nameOf(s, of))
			} else if host == change.Key && of.Action == "delete" {
				causes = append(causes, "the removal of "+nameOf(s, of))
			}
		}
	}
	switch {
	case len(causes) > 0:
		return "because of " + strings.Join(causes, ", ")
	case whyAgain(change) != "":
		return whyAgain(change)
	case change.Action == "create": // an apply forgets the last run of a handler before the steps begin
		return "because it is new, or did not finish last time"
	case change.Unknown["triggers"] == true:
		return "because its triggers are only known after the apply"
	}
	return "because a step that notifies it has changed something since it last ran"
}

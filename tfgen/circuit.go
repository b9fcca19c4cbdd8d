package tfgen

import (
	"cmp"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
)

// CircuitOptions are the options of Circuits.
type CircuitOptions struct {
	// Source is the address of the provider. If it is empty, the provider is not declared.
	Source string
	// Folder returns the directory of a file as seen from the directory where OpenTofu runs. It
	// replaces path.module and the beginning of relative paths. If Folder is nil or returns "", they
	// are not changed, and the generated files must be in the same directory as the circuits.
	//
	// Parent(DIR) must be the directory above it.
	Folder func(file string) string
	// InProject means that OpenTofu runs in the user's root module, whose Folder is ".". It reads the files there
	// itself, unless they contain circuits.
	InProject bool
	// Up is the relative path from the generated files to the directory where OpenTofu runs.
	Up string
	// Root replaces path.root. The default is the directory of the file.
	Root string
	// MayLackFiles is for plans that leave out or destroy all steps. OpenTofu still checks their arguments, and would fail for a missing file.
	MayLackFiles bool
	// Called means that this is not the root module, so it cannot configure the provider.
	Called bool
	// Late means that the configuration of the provider cannot have the logins of this module.
	Late bool
	// Logins has the variables of the login modules, by the name of the block that calls the module itself. See the
	// function Logins.
	Logins map[string][]string
	// Unchained omits the dependencies between steps, so that OpenTofu reports the errors of all
	// steps at once and not only those of the first one.
	Unchained bool
	// Nodes are the nodes of the setup by name. Hosts can refer to them.
	Nodes map[string]CircuitNode
	// Instances returns the instance keys of a resource in the state. They are needed to move hosts.
	Instances func(resource string) []string
}

// Generated is a file for OpenTofu.
type Generated struct {
	Name string
	Text []byte
	Map  SourceMap
}

// Module is a module with circuits. Its address is "" for the root module, and otherwise "module.NAME…" without
// the keys of instances.
type Module struct {
	Address string
	Program *language.Program
}

// Circuits turns circuits into OpenTofu files: one for each file, and others for the provider and the
// nodes. The error is a language.Diagnostics.
func Circuits(p *language.Program, o CircuitOptions) ([]Generated, error) {
	c := &compiler{program: p, options: o, timing: timing{program: p, late: o.Late}, moves: newMoves(p, o.Instances)}
	var all []Generated
	names := map[string]int{}
	for _, f := range p.Files {
		if o.InProject && o.Folder(f.Name) == "." && !strings.HasSuffix(f.Name, language.Suffix) {
			if f.HasCircuits() { // OpenTofu ignores x.tf if there is x.tofu
				text, m := c.file(f)
				all = append(all, Generated{Name: strings.TrimSuffix(path.Base(f.Name), path.Ext(f.Name)) + ".tofu", Text: text, Map: m})
			}
			continue
		}
		base, ending := path.Base(f.Name), ".circuit.tf"
		if short, ok := strings.CutSuffix(base, ".json"); ok {
			base, ending = short, ending+".json"
		}
		for _, suffix := range []string{".hcl", ".circuit", ".tofu", ".tf"} {
			base = strings.TrimSuffix(base, suffix)
		}
		if f.IsOverride() {
			ending = strings.Replace(ending, ".circuit", ".circuit_override", 1)
		}
		names[base]++
		if n := names[base]; n > 1 {
			base += "-" + strconv.Itoa(n)
		}
		text, m := c.file(f)
		all = append(all, Generated{Name: base + ending, Text: text, Map: m})
	}
	if problems := append(c.moves.problems, missingNodes(p, o.Nodes)...); len(problems) > 0 {
		return nil, problems
	}
	if slices.ContainsFunc(p.Circuits, c.onNodes) {
		all = append(all, Generated{Name: "circuits_nodes.tf", Text: nodesLocal(o.Nodes)})
	}
	if o.Source != "" {
		// OpenTofu merges an override file with the providers that the user declares.
		all = append(all, Generated{Name: "circuits_override.tf", Text: fmt.Appendf(nil,
			"terraform {\n  required_providers {\n    conn3x = {\n      source = %q\n    }\n  }\n}\n", o.Source)})
	}
	if !o.Unchained && !o.Called { // a validation needs no logins
		all = append(all, c.logins()...)
	}
	return all, nil
}

// compiler writes the circuits of a module as OpenTofu resources.
type compiler struct {
	program *language.Program
	options CircuitOptions
	timing  timing
	moves   *moves
	// dir is the directory of the current file.
	dir string
	// needed are the local values and variables that a login module needs, such as "local.hosts". It is nil unless
	// a login module is written.
	needed map[string]bool
}

// onNodes reports whether hosts of the circuit may refer to nodes.
func (c *compiler) onNodes(k *language.Circuit) bool { return len(c.options.Nodes) > 0 && k.OnNodes() }

// enter sets the directory where relative paths start.
func (c *compiler) enter(file string) {
	c.dir = ""
	if c.options.Folder != nil && c.options.Folder(file) != "." {
		c.dir = c.options.Folder(file)
	}
}

func (c *compiler) file(f *language.File) ([]byte, SourceMap) {
	c.enter(f.Name)
	w := &writer{}
	at := 0
	start := language.Pos{Line: 1, Column: 1}
	copied := func(to language.Pos) {
		w.span(string(f.Text[at:to.Byte]), language.Range{File: f.Name, Start: start, End: to}, true)
	}
	if strings.HasSuffix(f.Name, ".json") {
		copied(language.Pos{Byte: len(f.Text)})
		return []byte(strings.ReplaceAll(w.b.String(), "${path.module}", inQuotes(cmp.Or(c.dir, ".")))), w.m
	}
	for _, item := range f.Items {
		copied(item.Range.Start)
		w.from = item.Range
		switch {
		case item.Circuit != nil:
			c.circuit(w, item.Circuit)
		case item.Move != nil:
			w.from = item.Move.Range
			c.moves.write(w, item.Move)
		default:
			w.splice(*item.Passed, c.edits(*item.Passed, nil))
		}
		at, start = item.Range.End.Byte, item.Range.End
	}
	copied(language.Pos{Byte: len(f.Text)})
	return []byte(w.b.String()), w.m
}

// local returns the name of a local value of a circuit. Names are unique, because the name of a circuit
// cannot contain "__".
func local(c *language.Circuit, what string) string { return "conn3x_" + c.Name + "__" + what }

func afterStep(c *language.Circuit, s *language.Step) string { return local(c, "after_"+s.Name) }

// inQuotes escapes a string for the quotes of an HCL template.
func inQuotes(s string) string {
	return literal(strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`, "\r", `\r`, "\t", `\t`).Replace(s))
}

func quoted(s string) string { return `"` + inQuotes(s) + `"` }

// attribute writes "NAME = VALUE" into a block.
func (c *compiler) attribute(w *writer, name string, nameRange language.Range, e language.Expr, m *meaning) {
	from := w.from
	w.from = nameRange
	w.gen("  " + name + " = ")
	c.orUnknown(w, readsFile.MatchString(e.Src), func() { w.splice(e, c.edits(e, m)) })
	w.gen("\n")
	w.from = from
}

var readsFile = regexp.MustCompile(`file\w*\s*\(`)

// orUnknown writes an expression. With MayLackFiles, one that may read a file is unknown if it fails.
func (c *compiler) orUnknown(w *writer, mayRead bool, write func()) {
	if !c.options.MayLackFiles || !mayRead {
		write()
		return
	}
	w.gen("try(")
	write()
	w.gen("\n, jsondecode(timestamp()))")
}

// operand writes an expression with parentheses if an operator can follow.
func (c *compiler) operand(w *writer, e language.Expr, m *meaning) {
	if e.Atom {
		w.splice(e, c.edits(e, m))
		return
	}
	w.gen("(")
	w.splice(e, c.edits(e, m))
	if e.Heredoc { // a new line must follow it
		w.gen("\n")
	}
	w.gen(")")
}

func (c *compiler) circuit(w *writer, k *language.Circuit) {
	w.from = k.Range
	w.gen("locals {\n")
	c.hostLocals(w, k)
	c.stepLocals(w, k)
	c.filterLocals(w, k)
	w.gen("}")
	late := c.lateSources(k)
	for _, l := range late {
		w.gen("\n\ndata \"conn3x_logins\" " + quoted(l.name) + " {\n  logins = ")
		c.loginsOf(w, k, l.checked)
		w.gen("\n}")
	}
	for i, s := range k.Steps {
		var before *language.Step
		if i > 0 {
			before = k.Steps[i-1]
		}
		w.from = s.Range
		w.gen("\n\n")
		c.step(w, k, s, before, late)
	}
	for _, p := range k.Probes {
		w.from = p.Range
		w.gen("\n\n")
		c.probe(w, k, p)
	}
	for _, h := range k.Handlers {
		w.from = h.Range
		w.gen("\n\n")
		c.handler(w, k, h)
	}
}

// probe writes the data source of a probe. It depends on the resources of the steps before it, and not on a local value
// for them, so that OpenTofu reads it in the plan if none of them has changes.
func (c *compiler) probe(w *writer, k *language.Circuit, p *language.Probe) {
	w.gen("data \"conn3x_command\" " + quoted(language.ResourceName(k.Name, p.Name)) + " {\n  for_each = local." + local(k, "keys") + "\n\n")
	c.attribute(w, "command", p.Command.Range, p.Command.Value, onHost(k))
	ssh(w, k, "each.key")
	var before []string
	for _, s := range k.Steps[:p.After] {
		before = append(before, k.Address(s))
	}
	if c.awaitsMachine(k) && !c.options.Called { // the plan changes that node, so it does not read the probe
		before = append(before, "terraform_data.nixos")
	}
	if len(before) > 0 && !c.options.Unchained {
		w.gen("\n  depends_on = [" + strings.Join(before, ", ") + "]\n")
	}
	w.gen("}")
}

// overridable returns the settings that a host may override.
func overridable(k *language.Circuit) []string {
	settings := language.HostSettings()[1:]
	if !k.Known {
		return settings
	}
	return slices.DeleteFunc(settings, func(name string) bool {
		return !slices.ContainsFunc(k.HostKeys, func(h language.HostKey) bool {
			return h.OnNode() || slices.Contains(h.Settings, name)
		})
	})
}

// settings returns the settings for the ssh blocks, except for the host.
func settings(k *language.Circuit) []string {
	return slices.DeleteFunc(language.SSHSettings(), func(name string) bool {
		inBlock := slices.ContainsFunc(k.SSH, func(a language.Argument) bool { return a.Name == name })
		return !inBlock && !slices.Contains(overridable(k), name)
	})
}

// hostLocals writes the local values for the hosts of a circuit and their logins.
func (c *compiler) hostLocals(w *writer, k *language.Circuit) {
	w.gen("  " + local(k, "hosts") + " = ")
	w.splice(k.Hosts, c.edits(k.Hosts, nil))
	// OpenTofu evaluates for_each again for every instance, so it gets a small value.
	w.gen("\n\n  " + local(k, "keys") + " = { for conn3x_key, conn3x_host in local." + local(k, "hosts") + " : conn3x_key => true }")
	w.gen("\n\n  " + local(k, "host") + " = {\n    for conn3x_key, conn3x_host in local." + local(k, "hosts") + " : conn3x_key => {\n      key = conn3x_key\n      value = conn3x_host\n")
	onNodes, node := c.onNodes(k), "local."+nodesName+"[conn3x_host."+language.NodeSetting+"]"
	if onNodes {
		w.gen("      node = try(conn3x_host.node, null)\n      address = try(" + node + ".address, conn3x_host.address, conn3x_host)\n")
	} else {
		w.gen("      address = try(conn3x_host.address, conn3x_host)\n")
	}
	for _, name := range language.HostSettings()[1:] {
		set := "conn3x_host." + name
		if onNodes && ofNode(name) {
			w.gen("      " + name + " = try(" + set + ", null) != null ? " + set + " : try(" + node + "." + name + ", null)\n")
		} else {
			w.gen("      " + name + " = try(" + set + ", null)\n")
		}
	}
	w.gen("    }\n  }\n\n  " + local(k, "ssh") + " = {\n    for conn3x_key, host in local." + local(k, "host") + " : conn3x_key => {\n      host = host.address\n")
	over := overridable(k)
	for _, name := range settings(k) {
		i := slices.IndexFunc(k.SSH, func(a language.Argument) bool { return a.Name == name })
		w.gen("      " + name + " = ")
		switch {
		case i < 0:
			w.gen("host." + name)
		case slices.Contains(over, name):
			w.gen("host." + name + " != null ? host." + name + " : ")
			if onNodes && !ofNode(name) { // the login of a node does not come from the circuit
				w.gen("host.node != null ? null : ")
			}
			c.operand(w, k.SSH[i].Value, inLocal())
		default:
			w.splice(k.SSH[i].Value, c.edits(k.SSH[i].Value, inLocal()))
		}
		w.gen("\n")
	}
	w.gen("    }\n  }\n")
}

// stepLocals writes the items of steps, and a local value for each step that is known as soon as the step has finished on
// all hosts. A circuit that a step waits for gets such a value too.
func (c *compiler) stepLocals(w *writer, k *language.Circuit) {
	from := w.from
	for _, s := range k.Steps {
		if s.ForEach == nil {
			continue
		}
		w.from = s.Range
		w.gen("\n  " + local(k, "items_"+s.Name) + " = merge([for conn3x_key, host in local." + local(k, "host") + " : {\n    for conn3x_item, conn3x_value in ")
		c.forEach(w, *s.ForEach)
		w.gen(" : \"${conn3x_key}/${conn3x_item}\" => { host = conn3x_key, key = conn3x_item, value = conn3x_value }\n  }]...)\n")
	}
	if !c.options.Unchained && len(k.Steps) > 0 {
		w.gen("\n")
		for _, s := range k.Steps {
			w.from = s.Range
			w.gen("  " + afterStep(k, s) + " = length(" + k.Address(s) + ")\n")
		}
	}
	w.from = from
	if !c.options.Unchained && c.program.IsAwaited(k.Name) {
		w.gen("  " + local(k, "done") + " = 0")
		for _, address := range k.Addresses() {
			w.gen(" + length(" + address + ")")
		}
		w.gen("\n")
	}
}

// forEach writes a for_each as an object. The strings of a list, tuple or set are both keys and values. Only
// OpenTofu knows the type of an expression that is not written out.
func (c *compiler) forEach(w *writer, e language.Expr) {
	switch {
	case e.Object:
		c.operand(w, e, inLocal())
	case e.List:
		w.gen("{ for conn3x_text in ")
		c.operand(w, e, inLocal())
		w.gen(" : conn3x_text => conn3x_text }")
	default:
		w.gen("one([for conn3x_all in [")
		c.operand(w, e, inLocal())
		w.gen("] : try({ for conn3x_name in keys(conn3x_all) : conn3x_name => conn3x_all[conn3x_name] }, { for conn3x_text in conn3x_all : conn3x_text => conn3x_text })])")
	}
}

// ssh writes the ssh block of a resource. key is an expression for the name of the host.
func ssh(w *writer, k *language.Circuit, key string) {
	w.gen("\n  ssh {\n")
	for _, name := range append([]string{"host"}, settings(k)...) {
		w.gen("    " + name + " = local." + local(k, "ssh") + "[" + key + "]." + name + "\n")
	}
	w.gen("  }\n")
}

func (c *compiler) step(w *writer, k *language.Circuit, s, before *language.Step, late []lateSource) {
	key, m := "each.key", onHost(k)
	if s.ForEach != nil {
		key, m = "each.value.host", ofItem(k)
	}
	w.gen("resource " + quoted(s.Module.Resource) + " " + quoted(language.ResourceName(k.Name, s.Name)) + " {\n")
	stepFilter(k, s).forEach(w)
	if s.Module.Name == templateModule {
		c.template(w, s, m)
	} else {
		for _, a := range s.Args {
			c.attribute(w, a.Name, a.Range, located(s, a), m)
		}
	}
	if s.OnlyIf != nil {
		w.gen("  only_if = ")
		w.splice(*s.OnlyIf, c.edits(*s.OnlyIf, m))
		w.gen("\n")
	}
	ssh(w, k, key)
	c.dependsOn(w, k, s, before, late)
	if !k.Known && !slices.ContainsFunc(k.Steps[:slices.Index(k.Steps, s)], func(s *language.Step) bool { return !s.Filtered() }) {
		// Only OpenTofu knows the names of these hosts, and no earlier step checks all of them.
		w.gen("\n  lifecycle {\n    precondition {\n      condition = !strcontains(" + key + ", \"/\")\n" +
			"      error_message = \"circuit " + k.Name + ": the name of a host must not contain \\\"/\\\"\"\n    }\n")
		if c.onNodes(k) {
			of := "local." + local(k, "host") + "[" + key + "].node"
			w.gen("    precondition {\n      condition = " + of + " == null || contains(keys(local." + nodesName + "), coalesce(" + of + ", \"-\"))\n" +
				"      error_message = \"circuit " + k.Name + ": there is no node ${jsonencode(" + of + ")} in the setup\"\n    }\n")
		}
		w.gen("  }\n")
	}
	w.gen("}")
}

func (c *compiler) dependsOn(w *writer, k *language.Circuit, s, before *language.Step, late []lateSource) {
	type entry struct {
		text string
		raw  *language.Expr
	}
	var all []entry
	add := func(text string) {
		if !c.options.Unchained && !slices.ContainsFunc(all, func(e entry) bool { return e.text == text }) {
			all = append(all, entry{text: text})
		}
	}
	if before != nil {
		add("local." + afterStep(k, before))
	}
	for _, l := range late {
		if l.first == s {
			add("data.conn3x_logins." + l.name)
		}
	}
	for i := range s.DependsOn {
		d := &s.DependsOn[i]
		switch in := cmp.Or(c.program.Circuit(d.Circuit), k); {
		case d.Step != "":
			add("local." + afterStep(in, in.Step(d.Step)))
		case d.Circuit != "":
			add("local." + local(in, "done"))
		default:
			all = append(all, entry{text: d.Value.Src, raw: &d.Value})
		}
	}
	if len(all) == 0 {
		return
	}
	w.gen("\n  depends_on = [")
	for i, e := range all {
		if i > 0 {
			w.gen(", ")
		}
		if e.raw != nil {
			w.splice(*e.raw, nil)
		} else {
			w.gen(e.text)
		}
	}
	w.gen("]\n")
}

// located returns the value of an argument. If it is a relative path of a local file, it is marked, so
// that it starts at the directory of the circuit.
func located(s *language.Step, a language.Argument) language.Expr {
	if m, _ := s.Module.Argument(a.Name); m.LocalPath && a.Value.Relative && !slices.Contains(a.Value.Files, 1) {
		a.Value.Files = append([]int{1}, a.Value.Files...)
	}
	return a.Value
}

// templateModule is a module for files with a template, which OpenTofu renders.
const templateModule = "template"

func (c *compiler) template(w *writer, s *language.Step, m *meaning) {
	for _, a := range s.Args {
		switch a.Name {
		case "destination":
			c.attribute(w, "path", a.Range, a.Value, m)
		case "source":
			content := "content"
			if e := s.Arg("write_only"); e != nil && e.Value == true {
				content = "content_wo"
			}
			from := w.from
			w.from = a.Range
			w.gen("  " + content + " = ")
			c.orUnknown(w, true, func() {
				w.gen("templatefile(")
				c.operand(w, located(s, a), m)
				w.gen(",\n    ") // OpenTofu reports only the line of an error
				if vars := s.Arg("vars"); vars != nil {
					w.from = vars.Range
					c.operand(w, *vars, m)
				} else {
					w.gen("{}")
				}
				w.gen(")")
			})
			w.gen("\n")
			w.from = from
		case "vars", "write_only":
		default:
			c.attribute(w, a.Name, a.Range, a.Value, m)
		}
	}
}

func (c *compiler) handler(w *writer, k *language.Circuit, h *language.Handler) {
	w.gen("resource " + quoted(h.Module.Resource) + " " + quoted(language.ResourceName(k.Name, h.Name)) + " {\n")
	handlerFilter(k, h).forEach(w)
	m := onHost(k)
	for _, a := range h.Args {
		c.attribute(w, a.Name, a.Range, a.Value, m)
	}
	w.gen("  triggers = [")
	for _, s := range k.Notifiers(h.Name) { // Parse drops a handler that has none
		w.gen("\n    " + trigger(k, s) + ",")
	}
	w.gen("\n  ]\n")
	ssh(w, k, "each.key")
	if n := len(k.Steps); n > 0 && !c.options.Unchained {
		w.gen("\n  depends_on = [local." + afterStep(k, k.Steps[n-1]) + "]\n")
	}
	w.gen("}")
}

// trigger returns the trigger of a handler for a step that notifies it (spec 000). It contains only the
// revisions on the handler's own host. A step with when or run_once has the same trigger on the hosts that have it, so
// that a new condition runs no handler there.
func trigger(k *language.Circuit, s *language.Step) string {
	address := k.Address(s)
	switch {
	case s.ForEach != nil:
		return "{ for k, v in " + address + ` : k => v.revision if startswith(k, "${each.key}/") }`
	case s.Filtered():
		return "can(" + stepFilter(k, s).kept() + "[each.key]) ? " + address + `[each.key].revision : ""`
	}
	return address + "[each.key].revision"
}

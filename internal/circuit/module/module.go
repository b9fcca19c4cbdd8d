// Package module writes the OpenTofu configuration of circuits, because OpenTofu does not read
// circuits: for the root module, and for every module that it calls.
//
// A module with circuits is compiled into a directory of its own, so nothing is written beside the
// user's files. OpenTofu looks up the directory of each module in modules.json, which names the
// compiled one. OpenTofu keeps such an entry as long as its source equals that of the module block.
package module

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/tfgen"
)

// compiledDir has the compiled modules.
const compiledDir = "modules"

// Config configures Write. Dir, Private, Downloads and Steps are required.
type Config struct {
	// Root is the user's root module, or "". Dir is the directory in which OpenTofu runs: Root, a copy of it, or else Private.
	// Dir and Private must not contain links.
	Root, Dir string
	// Private is the directory for generated files. See GeneratedDir and DataDir.
	Private string
	// Downloads is the directory that has the downloaded modules below modules/, such as .terraform. It is absolute, or
	// relative to Dir.
	Downloads string
	// SetupDir is the directory of the setup, and CallerDir the one where relative names of files start.
	SetupDir, CallerDir string
	// Steps are the modules for steps and handlers.
	Steps language.Modules
	// Options are those for every module. Write sets Folder, InProject, Up, Root, Called, Nodes and Logins.
	Options tfgen.CircuitOptions
	// Nodes returns the nodes of the setup. It is called if hosts may refer to them.
	Nodes func() (map[string]tfgen.CircuitNode, error)
	// Instances returns the keys of a resource in the state. The module is "" or "module.NAME…", without keys.
	Instances func(module, resource string) []string
	// Upgrade downloads all modules again.
	Upgrade bool
	// Use is called before Downloads is used. It creates that directory, and keeps other runs from changing it.
	Use func() error
	// Install runs tofu.Runner.InitModules in Dir with this TF_DATA_DIR. Its error contains the output of OpenTofu.
	// If Install is nil, modules that are not in a local directory are left out.
	Install func(dataDir string) error
}

// GeneratedDir returns the directory of the files that are generated for the root module. OpenTofu must find them in Dir.
func (c *Config) GeneratedDir() string {
	if c.Root == "" {
		return c.Private
	}
	return filepath.Join(c.Private, language.GeneratedDir)
}

// DataDir returns the TF_DATA_DIR with which OpenTofu finds the compiled modules.
func (c *Config) DataDir() string { return filepath.Join(c.Private, "tofu") }

// compiled returns the directory of a compiled module as OpenTofu sees it.
func (c *Config) compiled(key string) string {
	if c.Root == "" {
		return path.Join(compiledDir, key)
	}
	return path.Join(c.Private, compiledDir, key)
}

// Tree is the configuration of a root module and of the modules below it.
type Tree struct {
	Config
	// Modules are those with circuits or circuit files. The root module is the first.
	Modules []tfgen.Module
	// Generated has the files of all modules. They have the names by which OpenTofu reads them.
	Generated []tfgen.Generated

	files   language.Program  // has the files of all modules
	folders map[string]string // the directories as OpenTofu sees them, by the directory in the names of files
	records manifest

	downloads downloads
}

// called is a module that is being compiled.
type called struct {
	program *language.Program
	// key is its name in modules.json: "dns.podman". It is "" for the root module.
	key string
	// name is the directory in the names of its files, and dir the real one. The root module has none.
	name, dir string
	// above are the directories of the modules that lead to it.
	above []string
	// foreign means that it is a part of a download, which the user cannot edit.
	foreign bool

	// block is the module block that calls it, and calls are the modules that it calls itself.
	block   language.Item
	calls   []*called
	options tfgen.CircuitOptions
}

// Files returns a program with the files of all modules, to look up their lines.
func (t *Tree) Files() *language.Program { return &t.files }

// Write compiles the circuits of the root module and of all modules that it calls. The error is a
// language.Diagnostics if a circuit is wrong.
func (t *Tree) Write(root *language.Program) error {
	t.Options.InProject = t.Root != ""
	t.downloads = downloads{Config: &t.Config, installed: manifest{}}
	for {
		t.Modules, t.Generated, t.records = nil, nil, manifest{"": {Dir: "."}}
		t.files, t.folders = language.Program{}, map[string]string{}
		t.downloads.missing = nil
		if err := t.locate(root); err != nil {
			return fmt.Errorf("writing the circuits: %w", err)
		}
		m := &called{program: root}
		if _, err := t.prepare(m); err != nil {
			return t.downloads.reject(err)
		}
		if err := t.compile(m); err != nil {
			return t.downloads.reject(err)
		}
		if err := t.save(); err != nil {
			return fmt.Errorf("writing the circuits: %w", err)
		}
		if t.Install == nil || len(t.downloads.missing) == 0 {
			return nil
		}
		if found, err := t.downloads.install(t.records); !found {
			return err
		}
	}
}

// prepare reads the modules that a module calls, and writes its login module. needs are the
// variables that the login module needs, or nil.
func (t *Tree) prepare(m *called) (needs []string, err error) {
	isRoot := m.key == ""
	t.files.Files = append(t.files.Files, m.program.Files...)
	if uses := m.program.WorkspaceUses(); len(uses) > 0 && !m.foreign {
		return nil, uses
	}
	if isRoot || hasCircuits(m.program) {
		t.Modules = append(t.Modules, tfgen.Module{Address: address(m.key), Program: m.program})
	}
	m.options = t.Options
	m.options.Folder, m.options.Called, m.options.Logins = t.Folder, !isRoot, map[string][]string{}
	if !isRoot {
		if m.options.Up, err = filepath.Rel(t.inDir(t.compiled(m.key)), t.Dir); err != nil {
			return nil, err
		}
		if m.options.Root = "."; t.Root == "" {
			m.options.Root = t.Folder(t.Modules[0].Program.Files[0].Name)
		}
	}
	for _, f := range m.program.Files {
		for _, item := range f.Items {
			if item.Type != "module" || len(item.Labels) != 1 || !f.IsOverride() && isOverridden(m.program, item.Labels[0]) {
				continue
			}
			if err := t.call(m, f, item); err != nil {
				return nil, err
			}
		}
	}
	if slices.ContainsFunc(m.program.Circuits, (*language.Circuit).OnNodes) && t.Nodes != nil {
		if m.options.Nodes, err = t.Nodes(); err != nil {
			return nil, err
		}
	}
	if t.Instances != nil {
		m.options.Instances = func(resource string) []string { return t.Instances(address(m.key), resource) }
	}
	if isRoot || t.Options.Unchained {
		return nil, nil
	}
	logins, needs := tfgen.Logins(m.program, m.options)
	if needs != nil {
		dir := path.Join(t.compiled(m.key), "logins")
		t.add(dir, logins)
		t.records[loginKey(m.key)] = record{Source: "./logins", Dir: dir}
	}
	return needs, nil
}

// isOverridden reports whether an override file has another source for a module block.
func isOverridden(p *language.Program, name string) bool {
	return slices.ContainsFunc(p.Files, func(f *language.File) bool {
		return f.IsOverride() && slices.ContainsFunc(f.Items, func(i language.Item) bool {
			return i.Type == "module" && slices.Equal(i.Labels, []string{name}) && i.Argument("source") != nil
		})
	})
}

// compile compiles the circuits of a module, and those of the modules that it calls.
func (t *Tree) compile(m *called) error {
	if m.key == "" || hasCircuits(m.program) {
		if problems := append(t.missingTemplates(m), t.backends(m)...); len(problems) > 0 {
			return problems
		}
		generated, err := tfgen.Circuits(m.program, m.options)
		if err != nil {
			return err
		}
		dir := ""
		if m.key != "" {
			dir = t.compiled(m.key)
		}
		t.add(dir, generated...)
	}
	for _, inner := range m.calls {
		inner.options.Late = m.options.Late || !tfgen.CallsLogins(m.program, m.options, inner.block)
		if err := t.compile(inner); err != nil {
			return err
		}
	}
	return nil
}

// backends reports where the root module configures a backend, because tf-hosts configures its own. OpenTofu's error
// points to a generated file.
func (t *Tree) backends(m *called) (problems language.Diagnostics) {
	if m.key != "" {
		return nil // OpenTofu ignores them
	}
	for _, f := range m.program.Files {
		for _, item := range f.Items {
			for _, at := range item.Backends {
				problems = append(problems, m.program.Diagnose(at, `for http, s3 and pg, the command "init" takes it over; otherwise save the state with "tofu state pull", remove this block, then use the command "state push", with "state" or http_backend in the setup file`, "tf-hosts decides where the state is stored"))
			}
		}
	}
	return problems
}

// missingTemplates reports templates that do not exist. OpenTofu's error also discusses files that a resource creates.
func (t *Tree) missingTemplates(m *called) (problems language.Diagnostics) {
	for _, c := range m.program.Circuits {
		for _, s := range c.Steps {
			argument := s.Arg("source")
			if s.Module.Name != "template" || argument == nil {
				continue
			}
			source, constant := argument.Value.(string)
			if !constant || strings.HasPrefix(source, "~") {
				continue
			}
			at := argument.Range
			name, file := source, source
			if !filepath.IsAbs(source) {
				dir := m.dir
				if m.key == "" {
					dir = t.absolute(filepath.Dir(at.File))
				}
				name, file = filepath.Join(filepath.Dir(at.File), source), filepath.Join(dir, source)
			}
			if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) && !t.Options.MayLackFiles {
				problems = append(problems, t.files.Diagnose(at, "", "reading the template %q: %v", name, errors.Unwrap(err)))
			}
		}
	}
	return problems
}

// add adds generated files of a directory.
func (t *Tree) add(dir string, files ...tfgen.Generated) {
	for _, g := range files {
		g.Name = path.Join(dir, g.Name)
		t.Generated = append(t.Generated, g)
	}
}

// hasCircuits reports whether a module has circuits or circuit files, which OpenTofu does not read.
func hasCircuits(p *language.Program) bool {
	return len(p.Circuits) > 0 || slices.ContainsFunc(p.Files, func(f *language.File) bool { return strings.HasSuffix(f.Name, language.Suffix) })
}

// address returns the address of a module by its key in modules.json.
func address(key string) string {
	if key == "" {
		return ""
	}
	return "module." + strings.ReplaceAll(key, ".", ".module.")
}

// loginKey returns the key of a module's login module, which is called by the login module of the caller.
func loginKey(key string) string {
	return tfgen.LoginModule + strings.ReplaceAll(key, ".", "."+tfgen.LoginModule)
}

// call prepares the module of a module block in a file of m.
func (t *Tree) call(m *called, f *language.File, item language.Item) (err error) {
	argument := item.Argument("source")
	if argument == nil {
		return nil // OpenTofu reports it
	}
	key := strings.TrimPrefix(m.key+"."+item.Labels[0], ".")
	source, constant := argument.Value.(string)
	problem := func(format string, args ...any) error {
		return language.Diagnostics{t.files.Diagnose(argument.Range, "", format, args...)}
	}
	inner := &called{key: key, block: item, above: append(slices.Clip(m.above), m.dir)}
	r := record{Source: source}
	if constant && isLocal(source) {
		r.Dir, r.Source = t.resolve(t.Options.Join(t.Folder(f.Name), source)), normal(source)
		inner.name, inner.dir = filepath.Join(filepath.Dir(f.Name), source), physical(t.inDir(r.Dir))
		if info, err := os.Stat(inner.dir); err != nil || !info.IsDir() {
			return problem("module %q: there is no directory %q", item.Labels[0], inner.name)
		}
	} else {
		var ok bool
		if r, ok = t.downloads.installed[key]; !ok {
			t.downloads.missing = append(t.downloads.missing, key)
			return nil
		}
		// The name has the directory within the package, so that "../beside" does not mean one of the user's directories.
		inner.name, inner.dir = address(key)+strings.TrimPrefix(r.Dir, filepath.Join(t.Downloads, "modules", key)), physical(t.inDir(r.Dir))
		if isLocal(r.Source) { // "./${var.kind}"
			// OpenTofu has followed the links of Dir, but states must not contain the directories of this machine.
			switch {
			case m.key == "":
				r.Dir = path.Clean(r.Source)
			case hasCircuits(m.program):
				if r.Dir, err = filepath.Rel(t.Dir, t.inDir(path.Join(t.compiled(m.key), r.Source))); err != nil {
					return err
				}
			default:
				r.Dir = t.Options.Join(t.Folder(f.Name), r.Source)
			}
			r.Dir = t.resolve(r.Dir)
			inner.name = t.SourcePath(r.Dir)
		}
	}
	if slices.Contains(inner.above, inner.dir) {
		return problem("module %q calls itself", item.Labels[0])
	}
	inner.foreign = m.foreign || !isLocal(r.Source) && !strings.HasPrefix(r.Source, "file://") // OpenTofu's form of an absolute path
	t.folders[inner.name] = r.Dir
	if inner.program, err = t.read(inner); err != nil {
		return err
	}
	if inner.program != nil {
		if m.options.Logins[item.Labels[0]], err = t.prepare(inner); err != nil {
			return err
		}
		m.calls = append(m.calls, inner)
		if hasCircuits(inner.program) {
			r.Dir = t.compiled(key)
		}
	}
	if version := item.Argument("version"); version != nil {
		r.constraint, _ = version.Value.(string)
	}
	t.records[key] = r
	return nil
}

// read reads the files of a module. It returns nil if there are none.
func (t *Tree) read(m *called) (*language.Program, error) {
	sources, err := language.Read(m.dir)
	if errors.Is(err, language.ErrNoFiles) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	for i, s := range sources {
		sources[i].Name = filepath.Join(m.name, filepath.Base(s.Name))
	}
	return language.Parse(sources, t.Steps)
}

// isLocal reports whether the source of a module is a path, as OpenTofu decides it.
func isLocal(source string) bool {
	return source == "." || source == ".." || strings.HasPrefix(source, "./") || strings.HasPrefix(source, "../")
}

// normal returns the form that a local source has in modules.json.
func normal(source string) string {
	if source = path.Clean(source); strings.HasPrefix(source, "../") {
		return source
	}
	return "./" + source
}

func (c *Config) inDir(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(c.Dir, name)
}

func (t *Tree) absolute(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(t.CallerDir, name)
}

// save writes the configuration, and the list of the modules.
func (t *Tree) save() error {
	for _, g := range t.Generated {
		file := g.Name
		if !filepath.IsAbs(file) {
			file = filepath.Join(t.GeneratedDir(), file)
		}
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			return err
		}
		if err := os.WriteFile(file, g.Text, 0o600); err != nil {
			return err
		}
	}
	return t.records.write(t.DataDir(), false)
}

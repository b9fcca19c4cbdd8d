package tofudir

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/module"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/internal/trust"
	"fediversity.eu/tf-hosts/tfgen"
)

// needsConfiguration reports whether OpenTofu needs the whole configuration for a verb. To show
// resources it needs the providers that the configuration names.
func needsConfiguration(verb tfhosts.Verb) bool {
	return verb.NeedsNodes || slices.Contains([]string{"validate", "graph", "show", "state-show"}, verb.Name)
}

// storedBlock matches the start of a block that can add resources to the state, in HCL or JSON.
var storedBlock = regexp.MustCompile(`(?m)^\s*(circuit|module|resource)(\s*"|\s+\w)|"(circuit|module|resource)"\s*:`)

// HasMoreThanNodes reports whether the user's files have circuits, modules or resources. They may have only outputs, or the encryption.
func (w *Dir) HasMoreThanNodes() bool { return w.mentions(storedBlock) }

// CircuitSources reads the circuits of a setup. Files below the caller's directory have a relative name.
func CircuitSources(s *tfhosts.Setup, callerDir string) ([]language.Source, error) {
	sources, err := language.ReadAny(s.Circuits...)
	if err != nil {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, `correct "circuits" or "root_module" in the setup file; they name *.circuit.hcl files, and directories with these or *.tf files`, err)
	}
	for i, source := range sources {
		if relative, err := filepath.Rel(callerDir, source.Name); err == nil && filepath.IsLocal(relative) {
			sources[i].Name = relative
		}
	}
	return sources, nil
}

// readCircuits reads and checks the user's files. It returns nil if the verb only works on the state, and that needs
// nothing from them. So such verbs work while they are broken.
func (w *Dir) readCircuits() (*language.Program, error) {
	if len(w.cfg.Setup.Circuits) == 0 {
		return nil, nil
	}
	sources, err := CircuitSources(w.cfg.Setup, w.cfg.CallerDir)
	if !needsConfiguration(w.cfg.Verb) && !hasEncryptionBlock(sources) && !usesModule.MatchString(getenv(w.cfg.Environ, "TF_ENCRYPTION")) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	parsed, err := language.Parse(sources, steps.CircuitModules())
	if err != nil {
		return nil, err
	}
	parsed.Warn(w.cfg.Events)
	if len(sources) == 0 {
		w.cfg.Events.Warn("circuit", fmt.Sprintf("%v in %s", language.ErrNoFiles, strings.Join(w.cfg.Setup.Circuits, ", ")))
	}
	return parsed, nil
}

var (
	nodesVariable = regexp.MustCompile(`\bvar\s*\.\s*nodes\b`)
	identityField = regexp.MustCompile(`\bconfig_identity\b`)
	resourceBlock = regexp.MustCompile(`(?m)^\s*(resource|module)\b|"(resource|module)"`)
	fileWriter    = regexp.MustCompile(`"local(-exec|_file|_sensitive_file)"`)
	nodesResource = regexp.MustCompile(`\bterraform_data\W+nixos\b`)
)

// MayStoreNodes reports whether a plan for some nodes may store values of the others. OpenTofu updates an output if it
// depends on a target, so that needs both the variable and the resource of the nodes in the user's files.
func (w *Dir) MayStoreNodes() bool {
	return w.mentions(nodesVariable) && w.mentions(nodesResource)
}

// MayReadNodes reports whether the user's files may read the variable of the nodes.
func (w *Dir) MayReadNodes() bool { return w.mentions(nodesVariable) }

// MayReadSystems reports whether the user's files may read the config identities of nodes from their variable.
func (w *Dir) MayReadSystems() bool { return w.mentions(nodesVariable) && w.mentions(identityField) }

// MayHaveResources reports whether the user's files may have resources of their own.
func (w *Dir) MayHaveResources() bool { return w.mentions(resourceBlock) }

// MayWriteFiles reports whether resources of the root module may write files.
func (w *Dir) MayWriteFiles() bool { return w.mentions(fileWriter) }

func (w *Dir) mentions(pattern *regexp.Regexp) bool {
	return w.circuits != nil && slices.ContainsFunc(w.circuits.Files, func(f *language.File) bool { return pattern.Match(f.Text) })
}

// CircuitDir returns the directory of the setup's circuits, where relative paths in their ssh blocks start.
func CircuitDir(s *tfhosts.Setup) string {
	if len(s.Circuits) == 0 {
		return s.Dir
	}
	first := s.Circuits[0]
	if info, err := os.Stat(first); err == nil && info.IsDir() {
		return first
	}
	return filepath.Dir(first)
}

// writeCircuits compiles the circuits. upgrade downloads all modules again.
func (w *Dir) writeCircuits(ctx context.Context, g Graph, upgrade bool) (err error) {
	if w.circuits == nil {
		return nil
	}
	t := w.tree
	unlock := func() error { return nil }
	defer func() { err = errors.Join(err, unlock()) }()
	t.Config = module.Config{
		Root: t.Root, Dir: t.Dir, Private: t.Private, Downloads: w.downloads(), Upgrade: upgrade,
		SetupDir: w.cfg.Setup.Dir, CallerDir: w.cfg.CallerDir, Steps: steps.CircuitModules(), Nodes: nodes.Of(w.cfg.Setup).ForCircuits,
		Options: tfgen.CircuitOptions{Unchained: w.cfg.Verb.Name == "validate"}, // validate reports all errors at once
		Install: func(dataDir string) error { return w.downloadModules(ctx, dataDir) },
		Use: sync.OnceValue(func() (err error) {
			if err = w.prepareDownloads(ctx, upgrade); err == nil {
				unlock, err = lockDir(ctx, absolute(t.Dir, t.Downloads), true, w.cfg.Events)
			}
			return err
		}),
	}
	if w.cfg.Steps != nil {
		t.Options.Source = provider.Source
	}
	t.Options.MayLackFiles = g.MayLackFiles
	w.state = g.State
	t.Instances = instancesIn(g.State)
	if err := t.Write(w.circuits); err != nil {
		return err
	}
	if !w.initialized {
		t.Warn(ctx, w.cfg.Events)
	}
	return nil
}

// downloads returns module.Config.Downloads. In a root module, it is the data directory of plain tofu.
func (w *Dir) downloads() string {
	if w.tree.Root == "" {
		return "data"
	}
	return filepath.Clean(cmp.Or(getenv(w.cfg.Environ, "TF_DATA_DIR"), ".terraform"))
}

// prepareDownloads creates the directory for downloaded modules. Before an upgrade, it waits for the runs that use them.
func (w *Dir) prepareDownloads(ctx context.Context, upgrade bool) error {
	err := w.cfg.Dir.UseModules(ctx, upgrade, workdir.Options{Wait: w.cfg.LockTimeout, Notice: w.cfg.Events.Notice})
	dir := absolute(w.tree.Dir, w.downloads())
	if inside, _ := filepath.Rel(w.tree.Dir, dir); err == nil && !filepath.IsLocal(inside) { // whoever can write the project needs no module
		err = trust.Check(dir, filepath.Join(dir, "modules"))
	}
	switch {
	case err != nil || exists(dir):
		return err
	case w.tree.Root == "":
		shared := filepath.Join(workdir.Inits(w.cfg.Dir.Path), "downloads")
		return errors.Join(workdir.MakePrivate(shared), os.Symlink(shared, dir))
	}
	return errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, ".gitignore"), []byte("*\n"), 0o644))
}

// downloadModules lets OpenTofu install the modules, so that their circuits can be read.
func (w *Dir) downloadModules(ctx context.Context, dataDir string) error {
	w.cfg.Events.Step("get", "checking and downloading modules")
	var stderr bytes.Buffer
	err := w.run(ctx, "init", tofu.Call{Stderr: &stderr, Env: []string{"TF_DATA_DIR=" + dataDir}}, func(c tofu.Call) error { return w.runner.InitModules(ctx, c) })
	if err != nil {
		return fmt.Errorf("downloading modules: %s\n%w", bytes.TrimSpace(stderr.Bytes()), err)
	}
	return nil
}

// instancesIn returns a function that lists the instance keys of a resource in a state. The module
// has no keys.
func instancesIn(state []byte) func(module, resource string) []string {
	return func(module, resource string) []string {
		var keys []string
		for _, r := range gjson.GetBytes(state, "resources").Array() {
			if r.Get("mode").Str != "managed" || tofu.WithoutKeys(r.Get("module").Str) != module || r.Get("type").Str+"."+r.Get("name").Str != resource {
				continue
			}
			for _, i := range r.Get("instances").Array() {
				keys = append(keys, i.Get("index_key").String())
			}
		}
		return keys
	}
}

// HasCircuits reports whether the root module or a module that it calls has a circuit. Call it after Connect.
func (w *Dir) HasCircuits() bool {
	return w.steps != nil && slices.ContainsFunc(w.tree.Modules, func(m tfgen.Module) bool { return len(m.Program.Circuits) > 0 })
}

// Circuit returns a circuit of the module with this address, which has no keys. It returns nil if there is none.
func (w *Dir) Circuit(module, name string) *language.Circuit {
	for _, m := range w.tree.Modules {
		if m.Address == module {
			return m.Program.Circuit(name)
		}
	}
	return nil
}

const neverPlanned = "terraform_data.tf_hosts__held"

// holdOutputs makes the next limited plans leave these outputs as they are in the state. OpenTofu evaluates an output only if
// all resources that it reads are targets, so they now read one that never is.
func (w *Dir) holdOutputs(names []string) error {
	const source, override = "tf-hosts.held.tf", "tf-hosts.held_override.tf"
	if len(names) == 0 {
		return errors.Join(os.RemoveAll(filepath.Join(w.tree.GeneratedDir(), source)), os.RemoveAll(filepath.Join(w.tree.GeneratedDir(), override)))
	}
	var text []byte
	for _, name := range names {
		text = fmt.Appendf(text, "output %q {\n  value = %s\n}\n", name, neverPlanned)
	}
	return errors.Join(w.generate(source, []byte("resource \"terraform_data\" \"tf_hosts__held\" {\n  count = 0\n}\n")), w.generate(override, text))
}

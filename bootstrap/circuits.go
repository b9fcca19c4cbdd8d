package bootstrap

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/module"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit"
	"fediversity.eu/tf-hosts/internal/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/tfgen"
)

// readsCircuits reports whether OpenTofu needs the whole configuration for a verb. To show
// resources it needs the providers that the configuration names.
func readsCircuits(verb tfhosts.Verb) bool {
	return verb.NeedsNodes || slices.Contains([]string{"validate", "graph", "show", "state-show"}, verb.Name)
}

// CircuitSources reads the circuits of a setup. Files below the caller's directory have a relative name.
func CircuitSources(s *tfhosts.Setup, callerDir string) ([]circuit.Source, error) {
	sources, err := circuit.Read(s.Circuits...)
	if err != nil {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, `correct "circuits" in the setup file; it lists *.circuit.hcl files, and directories that contain them`, err)
	}
	for i, source := range sources {
		if relative, err := filepath.Rel(callerDir, source.Name); err == nil && filepath.IsLocal(relative) {
			sources[i].Name = relative
		}
	}
	return sources, nil
}

// readCircuits reads and checks the circuits of the setup.
func (c *Config) readCircuits() (*circuit.Program, error) {
	sources, err := CircuitSources(c.Setup, c.CallerDir)
	if err != nil {
		return nil, err
	}
	parsed, err := circuit.Parse(sources, steps.CircuitModules())
	if err != nil {
		return nil, err
	}
	parsed.Warn(c.Events)
	return parsed, nil
}

// warnOfVariables warns about a terraform.tfvars that a run does not read. Variables with a default would silently have
// the wrong value.
func (w *workspace) warnOfVariables() {
	if !w.Verb.NeedsNodes || w.args.savedPlan != "" { // a saved plan contains the variables
		return
	}
	for _, dir := range slices.Compact([]string{w.Setup.Dir, CircuitDir(w.Setup)}) {
		file := filepath.Join(dir, "terraform.tfvars")
		if _, err := os.Stat(file); err == nil && !slices.Contains(w.args.flags, "-var-file="+file) {
			w.Events.Warn("circuit", fmt.Sprintf("%s is ignored; to use it, add -var-file=%[1]s", file))
		}
	}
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

// writeCircuits compiles the circuits into the workspace. shape is the part that determines the
// result of "tofu init".
func (w *workspace) writeCircuits(ctx context.Context, state []byte) (shape []byte, err error) {
	if w.circuits == nil {
		return nil, nil
	}
	w.tree = &module.Tree{Config: module.Config{
		Dir: w.dir.RunPath, DataDir: dataDir, SetupDir: w.Setup.Dir, CallerDir: w.CallerDir, Steps: steps.CircuitModules(),
		Options: tfgen.CircuitOptions{Source: w.stepSource(), Unchained: w.Verb.Name == "validate"}, // validate reports all errors at once
		Nodes:   nodes.Of(w.Setup).ForCircuits,
		Cache:   workdir.Inits(w.dir.Path), Upgrade: w.upgrade,
		Use: func() error {
			return w.dir.UseModules(ctx, w.upgrade, workdir.Options{Wait: w.args.wait, Notice: w.Events.Notice})
		},
		Install: func(args ...string) error { return w.downloadModules(ctx, args) },
	}}
	if !gjson.GetBytes(state, "encrypted_data").Exists() {
		w.tree.Instances = instancesIn(state)
	}
	if err := w.tree.Write(w.circuits); err != nil {
		return nil, err
	}
	for _, m := range w.tree.Modules[1:] { // readCircuits has sent the warnings of the root module
		m.Program.Warn(w.Events)
	}
	shape = append(shape, w.stepSource()...)
	for _, f := range w.circuits.Files {
		if strings.HasSuffix(f.Name, ".json") {
			shape = append(append(shape, 0), f.Text...)
		}
		for _, item := range f.Items {
			if item.Passed != nil {
				shape = append(shape, "\x00"+item.Passed.Src...)
			}
		}
	}
	return shape, nil
}

// downloadModules runs the command of OpenTofu that downloads modules.
func (w *workspace) downloadModules(ctx context.Context, args []string) error {
	w.Events.Step("get", "downloading modules")
	var stderr bytes.Buffer
	code, err := w.run(ctx, command{args: append(args, w.args.variables()...), stdout: io.Discard, stderr: &stderr})
	if err = cmp.Or(err, interrupted(ctx, "while downloading modules")); err != nil || code == 0 {
		return err
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, "", fmt.Errorf("downloading modules: %w: %s", &tofuError{args[0], code}, bytes.TrimSpace(stderr.Bytes())))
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

// usesModules reports whether the files of the circuits use modules of OpenTofu.
func (w *workspace) usesModules() bool {
	return w.circuits != nil && slices.ContainsFunc(w.circuits.Files, func(f *circuit.File) bool {
		return slices.ContainsFunc(f.Items, func(i circuit.Item) bool {
			return i.Type == "module"
		})
	})
}

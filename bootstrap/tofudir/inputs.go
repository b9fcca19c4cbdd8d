package tofudir

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Spool saves what can be read only once in a private file, which is removed at the end of the run.
func (w *Dir) Spool(r io.Reader, suffix string) (string, error) {
	file := filepath.Join(w.File(workdir.Spool), rand.Text()+suffix)
	text, err := io.ReadAll(r)
	return file, errors.Join(err, os.WriteFile(file, text, 0o600))
}

const varFileFlag = "-var-file="

// spoolVariables replaces variable files such as <(sops -d secrets.tfvars). They would be empty for the second command.
func (w *Dir) spoolVariables() error {
	w.cfg.Variables = slices.Clone(w.cfg.Variables)
	for i, flag := range w.cfg.Variables {
		file, ok := strings.CutPrefix(flag, varFileFlag)
		if !ok || IsFile(file) && file != "/dev/stdin" && !strings.HasPrefix(file, "/dev/fd/") {
			continue
		}
		text, err := os.ReadFile(file)
		if err == nil {
			file, err = w.Spool(bytes.NewReader(text), filepath.Ext(file))
		}
		if err != nil {
			return fmt.Errorf("reading a -var-file: %w", err)
		}
		w.cfg.Variables[i] = varFileFlag + file
	}
	return nil
}

// The files that OpenTofu reads in its directory without being asked.
var (
	variableFile = regexp.MustCompile(`(^terraform|\.auto)\.tfvars(\.json)?$`)
	ownFile      = regexp.MustCompile(`^[^.].*\.(tf|tofu)(\.json)?$`)
)

// filesIn returns the paths of the files in dir whose names match.
func filesIn(dir string, names *regexp.Regexp) (paths []string) {
	entries, _ := os.ReadDir(dir) // whoever needs the directory reports the error
	for _, e := range entries {
		if !e.IsDir() && names.MatchString(e.Name()) && !language.IsGenerated(dir, e) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}

// checkInputs refuses what would mean something else than under tofu.
func (w *Dir) checkInputs() error {
	if !needsConfiguration(w.cfg.Verb) {
		return nil
	}
	errs := []error{w.checkReserved(), w.checkUnread()}
	if w.tree.Root != "" {
		file := filepath.Join(absolute(w.tree.Root, w.downloads()), "environment")
		selected, _ := os.ReadFile(file) // most projects have none
		if name := cmp.Or(getenv(w.cfg.Environ, "TF_WORKSPACE"), strings.TrimSpace(string(selected)), "default"); name != "default" {
			hint := tfhosts.Say(language.SetupPerEnvironment).
				Advise(`unless this setup has the state of that workspace, save it with "tofu state pull >FILE", and move it in`, tfhosts.Cmd("state push", "FILE")).
				Say("only then remove " + file)
			errs = append(errs, tfhosts.WithExit(tfhosts.ExitUsage, hint,
				fmt.Errorf("%s selects the workspace %q, but tf-hosts has no workspaces", file, name)))
		}
	}
	return errors.Join(errs...)
}

// checkReserved refuses the names of the graph (spec 004) in the user's files and variables.
func (w *Dir) checkReserved() error {
	var problems language.Diagnostics
	for _, f := range cmp.Or(w.circuits, &language.Program{}).Files {
		for _, item := range f.Items {
			name := strings.Join(item.Labels, ".")
			if !f.IsOverride() && slices.Contains([]string{"variable nodes", "output nodes", "resource terraform_data.nixos"}, item.Type+" "+name) {
				problems = append(problems, w.circuits.Diagnose(item.Range, "rename it", "the %s %q is reserved for the nodes of the setup", item.Type, name))
			}
		}
	}
	if len(problems) > 0 {
		return problems
	}
	if source := w.sourceOf("nodes"); source != "" {
		return tfhosts.WithExit(tfhosts.ExitUsage, "rename your variable", fmt.Errorf(`%s sets the variable "nodes", which is reserved for the nodes of the setup`, source))
	}
	return nil
}

// checkUnread looks for files that only have an effect in the root module. Beside circuits it refuses them, because a
// variable would silently get its default. Beside the setup they may belong to something else, so it warns.
func (w *Dir) checkUnread() error {
	read := map[string]bool{}
	for _, f := range cmp.Or(w.circuits, &language.Program{}).Files {
		file := absolute(w.cfg.CallerDir, f.Name)
		read[file] = true
		read[filepath.Dir(file)] = true
	}
	unread := func(dir string, names *regexp.Regexp) []string {
		return slices.DeleteFunc(filesIn(dir, names), func(file string) bool {
			return w.isRoot(dir) || read[file] || sameFile(file, w.pinnedPath()) ||
				slices.ContainsFunc(w.cfg.Variables, func(flag string) bool { return sameFile(file, strings.TrimPrefix(flag, varFileFlag)) })
		})
	}
	inputs := regexp.MustCompile(variableFile.String() + "|^" + regexp.QuoteMeta(lockFile) + "$")
	var ignored []string
	for _, path := range slices.Sorted(maps.Keys(read)) {
		ignored = append(ignored, unread(path, inputs)...)
	}
	if len(ignored) > 0 && w.cfg.Verb.NeedsNodes {
		return tfhosts.WithExit(tfhosts.ExitUsage, `set "root_module" in the setup file to that directory, move the files to the root module, or name variable files with -var-file`,
			fmt.Errorf("OpenTofu reads variable files and lock files only in the root module, and would ignore %s", strings.Join(ignored, ", ")))
	}
	dir := w.cfg.Setup.Dir
	if dir == nix.DefaultStore {
		return nil
	}
	ignored = unread(dir, inputs)
	if !slices.Contains(w.cfg.Setup.Circuits, dir) {
		ignored = append(ignored, unread(dir, ownFile)...)
	}
	if len(ignored) > 0 {
		w.cfg.Events.Warn("circuit", fmt.Sprintf(`ignoring %s: OpenTofu reads only what "root_module" and "circuits" name in the setup file`, strings.Join(ignored, ", ")))
	}
	return nil
}

// checkOwnState refuses to plan while plain tofu has left a state in the root module that is not part of the current one.
// Its resources would be created a second time.
func (w *Dir) checkOwnState(current []byte) error {
	if w.tree.Root == "" || !w.cfg.Verb.NeedsNodes {
		return nil
	}
	// A verb that only reads may see the file of an apply that is running.
	if file := filepath.Join(w.tree.Dir, workdir.ErroredState); w.cfg.Verb.Writes && exists(file) {
		return tfhosts.WithExit(tfhosts.ExitSalvage, tfhosts.Advise("if it belongs to this setup, store it, then remove the file", tfhosts.Cmd("state push", file)),
			fmt.Errorf("%s has a state that OpenTofu could not store", file))
	}
	if err := checkWorkspaceStates(w.tree.Root); err != nil {
		return err
	}
	file := filepath.Join(w.tree.Root, stateFile)
	left, _ := os.ReadFile(file) // most projects have none
	// "state push" does not keep the lineage, so only the resources show that a state comes from that file.
	theirs := resourcesOf(left)
	ours := resourcesOf(current)
	unrelated := len(ours) > 0 && !slices.ContainsFunc(theirs, func(r string) bool { return slices.Contains(ours, r) })
	if current == nil && isEncrypted(left) || len(theirs) > 0 && (current == nil || unrelated) {
		return tfhosts.WithExit(tfhosts.ExitLostState, tfhosts.Advise("if that file is out of date, rename it; otherwise take it over", tfhosts.Cmd("state push", file)),
			fmt.Errorf("%s has a state that tf-hosts does not have, so its resources would be created again", file))
	}
	if len(theirs) > 0 || isEncrypted(left) {
		w.cfg.Events.Warn("state", "ignoring "+file+" and whatever plain tofu has applied since you moved it in; rename that file")
	}
	record := filepath.Join(absolute(w.tree.Root, w.downloads()), stateFile)
	text, _ := os.ReadFile(record)
	if backend := gjson.GetBytes(text, "backend.type").Str; current == nil && backend != "" {
		return tfhosts.WithExit(tfhosts.ExitLostState,
			tfhosts.Advise(`to start without that state, remove the file; otherwise put the backend block back for "tofu state pull >FILE", then`, tfhosts.Cmd("state push", "FILE")),
			fmt.Errorf("tf-hosts has no state yet, but %s shows that this project has one on a %q backend", record, backend))
	}
	return nil
}

// checkWorkspaceStates refuses the local states of workspaces in a root module, even if the setup has a state. All workspaces have the
// same resources, so nothing shows which of them was moved in.
func checkWorkspaceStates(root string) error {
	dir := filepath.Join(root, "terraform.tfstate.d")
	entries, _ := os.ReadDir(dir) // most projects have none
	var names []string
	for _, e := range entries {
		state, err := os.ReadFile(filepath.Join(dir, e.Name(), stateFile)) // a new workspace has none
		if len(resourcesOf(state)) > 0 || isEncrypted(state) || errors.Is(err, os.ErrPermission) {
			names = append(names, e.Name())
		}
	}
	if len(names) == 0 {
		return nil
	}
	hint := tfhosts.Say(language.SetupPerEnvironment).
		Advise("move each state into its own setup", tfhosts.Cmd("state push", filepath.Join(dir, "WORKSPACE", stateFile))).
		Say("then move that directory out of the root module")
	return tfhosts.WithExit(tfhosts.ExitLostState, hint,
		fmt.Errorf("%s has states of workspaces (%s), which tf-hosts does not read, so their resources could be created again", dir, strings.Join(names, ", ")))
}

// resourcesOf returns a name for each resource of a state.
func resourcesOf(state []byte) (names []string) {
	for _, r := range gjson.GetBytes(state, "resources.#.[module,mode,type,name]").Array() {
		names = append(names, r.Raw)
	}
	return names
}

package tofudir

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Answer asks the user for a value.
type Answer func(ctx context.Context, question string, isSecret bool) (string, error)

// askForVariables asks for each required variable without a value, as tofu does. OpenTofu itself must not ask, because a run starts it
// several times. The answers go into its environment, where other users cannot see them.
func (w *Dir) askForVariables(ctx context.Context) error {
	if w.cfg.Answer == nil || w.circuits == nil || !w.cfg.Verb.NeedsNodes {
		return nil
	}
	required := requiredVariables(w.circuits)
	for _, name := range tfhosts.SortedNames(required) {
		if w.hasValue(name) {
			continue
		}
		value, err := w.cfg.Answer(ctx, required[name].question(name), required[name].isSecret())
		if err != nil {
			return fmt.Errorf("asking for var.%s: %w", name, err)
		}
		w.cfg.Environ = append(slices.Clip(w.cfg.Environ), "TF_VAR_"+name+"="+value)
	}
	return nil
}

// variable has the values of the arguments of a variable block, and of those that override it.
type variable map[string]any

func (v variable) isSecret() bool { return v["sensitive"] == true || v["ephemeral"] == true }

func (v variable) question(name string) string {
	if description, _ := v["description"].(string); description != "" {
		name += " (" + strings.TrimSpace(description) + ")"
	}
	return "enter a value for var." + name + ":"
}

// requiredVariables returns the variables without a default, by name.
func requiredVariables(program *language.Program) map[string]variable {
	all := map[string]variable{}
	for _, f := range program.Files {
		for _, item := range f.Items {
			if item.Type != "variable" || len(item.Labels) != 1 {
				continue
			}
			name := item.Labels[0]
			if all[name] == nil {
				all[name] = variable{}
			}
			for _, a := range item.Arguments {
				all[name][a.Name] = a.Value.Value
			}
		}
	}
	maps.DeleteFunc(all, func(_ string, v variable) bool {
		_, hasDefault := v["default"]
		return hasDefault
	})
	return all
}

// hasValue reports whether the environment, a flag or a file sets a variable.
func (w *Dir) hasValue(name string) bool {
	isSet := func(kv string) bool { return strings.HasPrefix(kv, "TF_VAR_"+name+"=") }
	return slices.ContainsFunc(w.cfg.Environ, isSet) || w.sourceOf(name) != ""
}

// sourceOf returns the first file that sets a variable, or "-var" for that flag, or "".
func (w *Dir) sourceOf(name string) string {
	for _, source := range slices.Concat(filesIn(w.tree.Root, variableFile), w.cfg.Variables) {
		if strings.HasPrefix(source, "-var="+name+"=") {
			return "-var"
		}
		file := strings.TrimPrefix(source, varFileFlag)
		text, _ := os.ReadFile(file) // OpenTofu reports that
		if language.SetsVariable(language.Source{Name: file, Text: text}, name) {
			return file
		}
	}
	return ""
}

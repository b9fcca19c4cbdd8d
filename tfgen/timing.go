package tfgen

import (
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
)

// timing decides what OpenTofu can evaluate before any step, when it configures the provider.
type timing struct {
	program *language.Program
	// late means that OpenTofu cannot evaluate anything of this module in time.
	late bool
	// inLogins means that the expressions are written into a login module.
	inLogins bool
	// readsData means that expressions can use all data sources.
	readsData bool
}

// hasLogin reports whether the login of a circuit is known before any step.
func (t timing) hasLogin(k *language.Circuit) bool {
	return !t.late && t.isEarly(k.Hosts) && !slices.ContainsFunc(k.SSH, func(a language.Argument) bool { return !t.isEarly(a.Value) })
}

// hasCheck reports whether the checks of a step are known before any step.
func (t timing) hasCheck(s *language.Step) bool {
	args := inCheck(s)
	return len(args) > 0 &&
		!slices.ContainsFunc([]*language.Expr{s.ForEach, s.When, s.On}, func(e *language.Expr) bool { return e != nil && !t.isEarly(*e) }) &&
		!slices.ContainsFunc(args, func(a language.Argument) bool { return !t.isEarly(a.Value) })
}

// inCheck returns the arguments that decide what a refresh of the step runs on its host.
func inCheck(s *language.Step) []language.Argument {
	var all []language.Argument
	for _, a := range s.Args {
		if m, _ := s.Module.Argument(a.Name); m.InCheck != "" && s.Arg(m.InCheck) != nil {
			all = append(all, a)
		}
	}
	return all
}

// loginArguments returns the arguments for the login module of the module that a module block calls. ok is false without
// a login module, or if OpenTofu knows an argument too late. logins has the variables of each login module.
func (t timing) loginArguments(call language.Item, logins map[string][]string) (args []language.Argument, ok bool) {
	needs := logins[call.Labels[0]]
	if needs == nil {
		return nil, false
	}
	for _, a := range call.Arguments {
		if a.Name != "for_each" && a.Name != "count" && !slices.Contains(needs, a.Name) {
			continue
		}
		if !t.isEarly(a.Value) {
			return nil, false
		}
		args = append(args, a)
	}
	return args, true
}

// isEarly reports whether OpenTofu can evaluate an expression before any step.
func (t timing) isEarly(e language.Expr) bool { return t.isEarlyWith(e, map[string]bool{}) }

// isEarlyWith is isEarly for an expression inside others. seen has the blocks and local values that
// were already followed; they are not checked again.
func (t timing) isEarlyWith(e language.Expr, seen map[string]bool) bool {
	return !slices.ContainsFunc(e.Refs, func(ref language.Ref) bool {
		names := ref.Names
		switch root := ref.Root(); root {
		case "host", "item", "each", "path", "terraform", "tofu", "self", "count":
			return false
		case "module":
			return true
		case "local":
		case "var":
			if len(names) > 1 {
				seen["variable."+names[1]] = true
			}
			return false
		case "data":
			// A login module would read the data source twice. Data sources of this provider are read only after the
			// provider is configured.
			if !t.readsData && (t.inLogins || len(names) < 2 || strings.HasPrefix(names[1], "conn3x_")) {
				return true
			}
		default:
			if t.inLogins || strings.HasPrefix(root, "conn3x_") {
				return true
			}
			names = append([]string{"resource"}, names...)
		}
		length := 3
		if names[0] == "local" {
			length = 2
		}
		if len(names) < length {
			return true // all of them, such as "local"
		}
		name := strings.Join(names[:length], ".")
		if seen[name] {
			return false
		}
		seen[name] = true
		defined, ok := t.defined(name)
		if !ok { // for example the nodes of the setup, which need no step
			return names[0] != "resource"
		}
		return !t.isEarlyWith(defined, seen)
	})
}

// defined returns the definition of "local.NAME", "resource.TYPE.NAME" or "data.TYPE.NAME".
func (t timing) defined(name string) (language.Expr, bool) {
	for _, f := range t.program.Files {
		for _, item := range f.Items {
			for _, a := range item.Locals {
				if name == "local."+a.Name {
					return a.Value, true
				}
			}
			if item.Passed != nil && name == strings.Join(append([]string{item.Type}, item.Labels...), ".") {
				return *item.Passed, true
			}
		}
	}
	return language.Expr{}, false
}

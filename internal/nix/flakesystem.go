package nix

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// systemSets are the attributes of a flake that contain systems. The second is that of colmena.
var systemSets = []string{"nixosConfigurations", "colmenaHive.nodes"}

// flakeAttr is a system in a flake, such as ".#nixosConfigurations.web".
type flakeAttr struct {
	flake string   // "."
	set   string   // "nixosConfigurations"
	name  []string // "web"
}

func parseFlakeAttr(conf string) (flakeAttr, error) {
	flake, attr, _ := strings.Cut(conf, "#")
	for _, set := range systemSets {
		if name, ok := strings.CutPrefix(attr, set+"."); ok && name != "" && flake != "" {
			return flakeAttr{flake: flake, set: set, name: attrPath(name)}, nil
		}
	}
	return flakeAttr{}, fmt.Errorf("%w: it must have the form FLAKE#nixosConfigurations.NAME or FLAKE#colmenaHive.nodes.NAME", ErrNotSystem)
}

// attrPath splits an attribute path as the commands of Nix do: names with dots are quoted.
func attrPath(text string) []string {
	var names []string
	var name strings.Builder
	quoted := false
	for _, r := range text {
		switch {
		case r == '"':
			quoted = !quoted
		case r == '.' && !quoted:
			names = append(names, name.String())
			name.Reset()
		default:
			name.WriteRune(r)
		}
	}
	return append(names, name.String())
}

// identitiesExpr evaluates several systems of a flake, one after the other. It prints the identity of each
// as a trace, so that nothing is lost if a later one fails. Before the first one, it prints whether the
// evaluation is pure.
const identitiesExpr = `systems:
let
  names = %s;
  pure = if builtins ? currentSystem || builtins.getEnv "PATH" != "" then "impure" else "pure";
  find = builtins.foldl' (set: name: set.${name} or (throw "the flake has no '%s.${name}'")) systems;
  identity = name: (find name).config.system.build.toplevel.drvPath
    or (throw "it is not a NixOS system, because it has no config.system.build.toplevel");
in
builtins.trace "tf-hosts: ${pure}" (
  builtins.foldl' (n: name: builtins.trace "tf-hosts: ${identity name}" (n + 1)) 0 names
)`

// traced finds what identitiesExpr prints.
var traced = regexp.MustCompile(`^trace: tf-hosts: (.*)$`)

func (c *Client) flakeArgv(systems []*evaluation) []string {
	names := make([]string, len(systems))
	for i, e := range systems {
		names[i] = nixList(e.attr.name)
	}
	a := systems[0].attr
	return c.argv("nix", "eval", "--json", a.flake+"#"+a.set,
		"--apply", fmt.Sprintf(identitiesExpr, "[ "+strings.Join(names, " ")+" ]", a.set))
}

// nixList returns a list of strings in the Nix language.
func nixList(words []string) string {
	list := "["
	for _, word := range words {
		list += ` "` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, `${`, `\${`).Replace(word) + `"`
	}
	return list + " ]"
}

// evaluateFlake evaluates systems of the same set of a flake, with as few processes as the memory allows.
func (r *identification) evaluateFlake(ctx context.Context, systems []*evaluation) {
	var running sync.WaitGroup
	for len(systems) > 0 {
		n, err := r.evaluations.begin(ctx, len(systems))
		if err != nil {
			failAll(systems, err)
			break
		}
		together := systems[:n]
		systems = systems[n:]
		running.Go(func() {
			r.evaluations.end(n, r.evaluateTogether(ctx, together))
			r.protect(ctx, together)
		})
	}
	running.Wait()
}

func failAll(systems []*evaluation, err error) {
	for _, e := range systems {
		e.err = err
	}
}

// evaluateTogether evaluates systems in one process. After one that fails, another process evaluates the
// rest. It returns the most memory that a system needed, on average of its process, or 0.
func (r *identification) evaluateTogether(ctx context.Context, systems []*evaluation) (peakKiB int) {
	most := len(systems)
	for len(systems) > 0 {
		now := systems[:min(most, len(systems))]
		settled, usedKiB, err := r.evaluateOnce(ctx, now)
		peakKiB = max(peakKiB, usedKiB/len(now))
		if died(err) && len(now) > 1 {
			most = 1 // perhaps they did not fit into the memory
		} else if err != nil && settled < len(now) {
			now[settled].err = err
			settled++
			r.reportProgress()
		}
		systems = systems[settled:]
	}
	return peakKiB
}

// died reports whether a tool ended without an error of the evaluation, for example because the system
// killed it.
func died(err error) bool {
	var ended *commandError
	return errors.As(err, &ended) && (!strings.Contains("\n"+ended.stderr, "\nerror:") || strings.Contains(ended.stderr, "error: out of memory"))
}

// evaluateOnce evaluates systems in one process. It returns how many of them are settled. The error is
// that of the next one.
func (r *identification) evaluateOnce(ctx context.Context, systems []*evaluation) (settled, peakKiB int, err error) {
	begun, impure := false, false
	var messages strings.Builder // of the current system
	res, err := r.runIn(ctx, r.dir, r.flakeArgv(systems), func(line string) {
		m := traced.FindStringSubmatch(line)
		switch {
		case m == nil || settled == len(systems):
			messages.WriteString(line + "\n")
		case !begun:
			begun, impure = true, m[1] != "pure"
		default:
			e := systems[settled]
			e.identity, e.err = oneDerivation(m[1])
			e.impure, e.warnings = impure, nixosWarnings(messages.String())
			e.announce()
			messages.Reset()
			settled++
			r.reportProgress()
		}
	})
	switch {
	case err == nil && settled < len(systems):
		err = fmt.Errorf("%w: nix printed no identity", ErrNotSystem)
	case err == nil:
		return settled, res.peakKiB, nil
	}
	err = explainUntracked(r.dir, systems[0].attr.flake, err)
	if !begun && !died(err) || ctx.Err() != nil { // this is not about one of the systems
		failAll(systems[settled:], err)
		settled = len(systems)
	}
	return settled, 0, err
}

// protect protects the identities of systems from the garbage collector.
func (r *identification) protect(ctx context.Context, systems []*evaluation) {
	systems = slices.DeleteFunc(slices.Clone(systems), func(e *evaluation) bool { return e.err != nil })
	var found []string
	for _, e := range systems {
		found = append(found, e.identity)
	}
	if err := r.addRoots(ctx, found...); err != nil {
		failAll(systems, err)
	}
}

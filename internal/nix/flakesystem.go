package nix

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
)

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

// identitiesExpr evaluates several members of a set, one after the other; see setArgv. It prints the identity or the
// settings of each as a trace, so that nothing is lost if a later one fails. Before the first one, it prints whether the
// evaluation is pure. It copies each source that the settings name to the store, once for all members.
const identitiesExpr = `let
  pure = if builtins ? currentSystem || builtins.getEnv "PATH" != "" then "impure" else "pure";
  identity = name: set.identity (builtins.foldl' (all: name: all.${name} or (throw "there is no '%s${name}'")) set.nodes name);
  describe = name: builtins.toJSON (
    if name == [ ] then set.whole else if set.nodes ? ${builtins.head name} then set.describe set.nodes.${builtins.head name} else null
  );
  print = earlier: result:
    let copies = sources.copiesFor result // earlier;
    in builtins.trace "tf-hosts: ${sources.withCopies copies result}" copies;
in
builtins.trace "tf-hosts: ${pure}" (
  builtins.foldl' print { } [ %s ]
)`

// traced finds what identitiesExpr prints.
var traced = regexp.MustCompile(`^trace: tf-hosts: (.*)$`)

func (r *identification) flakeArgv(ctx context.Context, systems []*evaluation) ([]string, error) {
	calls := make([]string, len(systems))
	for i, e := range systems {
		calls[i] = "(identity " + nixList(e.attr.name) + ")"
		if e.describes {
			calls[i] = "(describe " + nixList(e.attr.name) + ")"
		}
	}
	a := systems[0].attr
	return r.setArgv(ctx, r.dir, a, "--json", fmt.Sprintf(identitiesExpr, strings.TrimPrefix(a.attribute+".", "."), strings.Join(calls, " ")))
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
		var together []*evaluation
		for _, e := range systems[:n] {
			if together = append(together, e); e.then != nil {
				together = append(together, e.then)
			}
		}
		systems = systems[n:]
		running.Go(func() {
			peakKiB := r.evaluateTogether(ctx, together)
			if together[0].describes { // which says nothing about the memory of a system
				r.evaluations.end(n, 0)
				return
			}
			r.evaluations.end(n, peakKiB)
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
			failed := now[settled]
			failed.err = err
			if settled++; failed.then != nil { // which is next, and would fail in the same way
				failed.then.err = err
				settled++
			}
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
	argv, err := r.flakeArgv(ctx, systems)
	if err != nil {
		failAll(systems, err)
		return len(systems), 0, nil
	}
	res, err := r.forSystems().runIn(ctx, r.dir, argv, func(line string) {
		m := traced.FindStringSubmatch(line)
		switch {
		case m == nil || settled == len(systems):
			messages.WriteString(line + "\n")
		case !begun:
			begun, impure = true, m[1] != "pure"
		default:
			e := systems[settled]
			if reason, isOther := strings.CutPrefix(m[1], "!"); isOther {
				e.err = fmt.Errorf("%w: %s", ErrNotSystem, reason)
			} else if e.describes {
				e.description = json.RawMessage(m[1])
			} else {
				e.identity, e.err = oneDerivation(m[1])
			}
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
	err = r.explainUntracked(ctx, r.dir, systems[0].attr.flake, err)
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

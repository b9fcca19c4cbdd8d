package rollback

import (
	"context"
	"fmt"
	"regexp"
	"strconv"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

var generationNumber = regexp.MustCompile(`^[1-9][0-9]*$`)

// CheckTo refuses a value of --to, with the exit code 64, unless it is "" or names a system of a single node.
func CheckTo(to string, names []string) error {
	switch {
	case to == "":
	case len(names) != 1:
		return tfhosts.WithExit(tfhosts.ExitUsage, "select one node, or remove --to",
			fmt.Errorf("--to is for one node, because each host has its own generations, but %d are selected", len(names)))
	case !nix.IsStorePath(to) && !generationNumber.MatchString(to):
		return tfhosts.WithExit(tfhosts.ExitUsage, listGenerations(names[0]), fmt.Errorf("invalid system %q: must be the number of a generation, or a store path", to))
	}
	return nil
}

// Previous returns a target for each host that has answered: to, which is a generation or a store path, or by default the system that it ran before.
// If there is only one node, the error explains why it has no target. Otherwise its verdict does, and the others go on.
func (r Rollback) Previous(ctx context.Context, answers map[string]tfhosts.Observed, to string) (targets []Target, _ error) {
	names := tfhosts.SortedNames(answers)
	systems := make([]string, len(names))
	errs := make([]error, len(names))
	tfhosts.All(len(names), func(i int) {
		req, _ := r.Nodes[names[i]].Request() // it has answered
		switch {
		case to == "":
			systems[i], errs[i] = systemBefore(ctx, r.Hosts, req, answers[names[i]])
		case generationNumber.MatchString(to):
			systems[i], errs[i] = systemOfGeneration(ctx, r.Hosts, req, to)
		default:
			systems[i] = to
		}
	})
	for i, name := range names {
		switch {
		case errs[i] == nil:
			targets = append(targets, Target{Node: name, From: answers[name].Running, To: systems[i]})
		case len(r.Nodes) == 1:
			return nil, errs[i]
		default:
			r.refuse(name, tfhosts.CheckRefused, errs[i].Error(), chooseGeneration(name))
		}
	}
	return targets, nil
}

// listGenerations returns a hint that lists the generations of a node.
func listGenerations(node string) tfhosts.Hint {
	return tfhosts.Advise("list the generations of the host", tfhosts.Cmd("history", node))
}

func chooseGeneration(node string) tfhosts.Hint {
	return listGenerations(node).Advise("then choose one for each node", tfhosts.Cmd("rollback", "NODE", "--to", "GENERATION"))
}

// systemOfGeneration returns the system of a generation on the host of a node.
func systemOfGeneration(ctx context.Context, driver Hosts, req runner.Request, number string) (string, error) {
	all, err := driver.Generations(ctx, req)
	n, _ := strconv.Atoi(number) // no host has a number that is too large
	system := all.System(n)
	switch {
	case err != nil:
		return "", fmt.Errorf("looking for generation %s of %q: %w", number, req.Name, err)
	case !nix.IsStorePath(system):
		return "", tfhosts.WithExit(tfhosts.ExitFailed, listGenerations(req.Name), fmt.Errorf("%q has no generation %s; nothing was changed", req.Name, number))
	}
	return system, nil
}

// systemBefore returns the system that a node ran before the last deploy that changed it. If another tool has changed the
// host since, or the host has no history, that is its previous generation. It never returns a system whose last deploy
// failed, such as the one that an earlier rollback left.
func systemBefore(ctx context.Context, driver Hosts, req runner.Request, seen tfhosts.Observed) (string, error) {
	before := decide.SystemBefore(seen)
	if before == "" {
		all, err := driver.Generations(ctx, req)
		if err != nil {
			return "", fmt.Errorf("looking for an earlier system of %q: %w", req.Name, err)
		}
		before = all.Earlier()
	}
	switch {
	case decide.IsBadSystem(seen.History, before):
		return "", tfhosts.WithExit(tfhosts.ExitFailed, chooseGeneration(req.Name),
			fmt.Errorf("the system before the current one is %s, whose last deploy failed; nothing was changed", before))
	case nix.IsStorePath(before):
		return before, nil
	}
	return "", tfhosts.WithExit(tfhosts.ExitFailed, "change the setup and apply it", fmt.Errorf("%q has no earlier system", req.Name))
}

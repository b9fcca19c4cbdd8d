package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

var generationNumber = regexp.MustCompile(`^[1-9][0-9]*$`)

// Rollback activates another system that is on the host of a node: to, which is a generation or a store path, or by default the one that ran
// before the last deploy. It needs only SSH: no state, no lock but that of the host, and no OpenTofu. The history of the host records it, which
// keeps every later apply from deploying the same release again.
//
// Of cfg, it uses Setup, Driver, Origin, StateDir, Display, Stderr, Events and Fault.
func Rollback(ctx context.Context, cfg Config, name, to string) error {
	if to != "" && !nix.IsStorePath(to) && !generationNumber.MatchString(to) {
		return tfhosts.WithExit(tfhosts.ExitUsage, listGenerations(name), fmt.Errorf("invalid system %q: must be the number of a generation, or a store path", to))
	}
	node, err := NodeNamed(cfg.Setup, name)
	if err != nil {
		return err
	}
	req, err := node.Request()
	switch {
	case err != nil:
	case to == "":
		to, err = systemBefore(ctx, cfg.Driver, req)
	case generationNumber.MatchString(to):
		to, err = systemOfGeneration(ctx, cfg.Driver, req, to)
	}
	if err != nil {
		return err
	}
	req.Settings.Goal = "switch"
	req.Built = to
	req.Origin = cfg.Origin
	if len(node.Keys) > 0 && decide.RebootMode(node.Settings) == decide.RebootIfNeeded { // the reboot may remove them
		req.Keys = cfg.Driver.ReadKeys(ctx, node)
	}

	v := cfg.Driver.Rollback(ctx, req)
	if v.Failed() {
		code := tfhosts.ExitNodesFailed
		if v.Status == tfhosts.NotStarted {
			code = tfhosts.ExitInterrupted
		}
		err = tfhosts.WithExit(code, "", fmt.Errorf("the rollback of %q failed", name))
	}
	cfg.Events.WarnOf("verdict", recordRollback(cfg, v, tfhosts.ExitCodeOf(err)))
	err = errors.Join(err, cfg.Display.Verdicts(cfg.Stderr, map[string]tfhosts.Verdict{name: v}, nil))
	if slices.Contains([]tfhosts.Status{tfhosts.Deployed, tfhosts.RebootPending, tfhosts.Degraded}, v.Status) {
		const message = "it keeps this system until you change its configuration, or name it in --redeploy"
		cfg.Events.Send(tfhosts.Event{Kind: tfhosts.EventWarning, Node: name, Op: "rollback", Message: message})
	}
	return err
}

// recordRollback adds a verdict to verdict.json. It does not wait for the lock of the working directory, so an apply that ends at the same moment may
// drop the verdict again.
func recordRollback(cfg Config, v tfhosts.Verdict, code int) error {
	path := workdir.Path(cfg.StateDir, cfg.Setup.Backend.Address)
	if err := workdir.MakePrivate(path); err != nil {
		return err
	}
	return workdir.UpdateRecord(path, cfg.Events, cfg.Fault, func(record *workdir.Record) {
		record.Run = workdir.NewRunID(v.Started)
		record.Verb = "rollback"
		record.ExitCode = code
		record.Started = v.Started
		record.Nodes[v.Node] = workdir.NodeRecord{Run: record.Run, Verdict: v}
	})
}

// listGenerations returns a hint that lists the generations of a node.
func listGenerations(node string) tfhosts.Hint {
	return tfhosts.Advise("list the generations of the host", tfhosts.Cmd("history", node))
}

// systemOfGeneration returns the system of a generation on the host of a node.
func systemOfGeneration(ctx context.Context, driver Driver, req runner.Request, number string) (string, error) {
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
func systemBefore(ctx context.Context, driver Driver, req runner.Request) (before string, err error) {
	node := req.Name
	seen := driver.Observe(ctx, req)
	before = decide.SystemBefore(seen)
	switch {
	case seen.Status != "":
		err = tfhosts.WithExit(tfhosts.ExitNodesFailed, tfhosts.Advise("", tfhosts.Shell(seen.Hint)), errors.New(seen.Error))
	case before == "":
		var all tfhosts.Generations
		all, err = driver.Generations(ctx, req)
		before = all.Earlier()
	}
	if err != nil {
		return "", fmt.Errorf("looking for an earlier system of %q: %w", node, err)
	}
	switch {
	case decide.IsBadSystem(seen.History, before):
		return "", tfhosts.WithExit(tfhosts.ExitFailed,
			listGenerations(node).Advise("then choose one", tfhosts.Cmd("rollback", node, "--to", "GENERATION")),
			fmt.Errorf("the system before the current one is %s, whose last deploy failed; nothing was changed", before))
	case nix.IsStorePath(before):
		return before, nil
	}
	return "", tfhosts.WithExit(tfhosts.ExitFailed, "change the setup and apply it", fmt.Errorf("%q has no earlier system", node))
}

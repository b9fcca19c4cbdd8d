package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// VerbRollback is the verb "rollback": it taints the resource of a node.
func VerbRollback() tfhosts.Verb {
	return tfhosts.Verb{Name: "rollback", Tofu: []string{"taint"}, Operands: "NODE", Writes: true, Addresses: 1}
}

var generationNumber = regexp.MustCompile(`^[1-9][0-9]*$`)

// Rollback activates another system that is on the host of a node: to, which is a generation or a store path,
// or by default the one that ran before the last deploy. It taints the resource right before the host changes, so that the
// state is correct even if the run is killed. If the host refuses before that, nothing is tainted.
func Rollback(ctx context.Context, cfg Config, node, to string) (err error) {
	// Another tool or a colleague with another state may have deployed the node. The next apply then deploys it anyway.
	cfg.Verb, cfg.Args = VerbRollback(), append(slices.Clip(cfg.Args), "-allow-missing", node)
	if to != "" && !nix.IsStorePath(to) && !generationNumber.MatchString(to) {
		return tfhosts.WithExit(tfhosts.ExitUsage, listGenerations(node), fmt.Errorf("invalid system %q: must be the number of a generation, or a store path", to))
	}
	r, err := prepare(ctx, &cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.close()) }()
	req, err := nodes.Of(r.Setup)[node].Request()
	if err != nil {
		return err
	}
	switch {
	case to == "":
		to, err = systemBefore(ctx, r.Hosts, req)
	case generationNumber.MatchString(to):
		to, err = systemOfGeneration(ctx, r.Hosts, req, to)
	}
	if err != nil {
		return err
	}
	if r.state, err = state.Open(ctx, r.dir, r.stateConfig()); err != nil {
		return err
	}
	if r.state.Place != state.OnBackend {
		return errNotOnBackend()
	}
	if err := r.connect(ctx); err != nil {
		return err
	}
	return r.rollback(ctx, req, to)
}

func errNotOnBackend() error {
	return tfhosts.WithExit(tfhosts.ExitLostState, tfhosts.Advise("deploy the backend first", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")), errors.New("the state is not on the backend"))
}

// listGenerations returns a hint that lists the generations of a node.
func listGenerations(node string) tfhosts.Hint {
	return tfhosts.Advise("list the generations of the host", tfhosts.Cmd("history", node))
}

// systemOfGeneration returns the system of a generation on the host of a node.
func systemOfGeneration(ctx context.Context, hosts Hosts, req runner.Request, number string) (string, error) {
	all, err := hosts.Generations(ctx, req)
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
func systemBefore(ctx context.Context, hosts Hosts, req runner.Request) (before string, err error) {
	node, seen := req.Name, hosts.Observe(ctx, req)
	last := tfhosts.LastEntry(seen.History, func(e tfhosts.HistoryEntry) bool { return e.Before != "" && e.Before != e.System && !e.Undone() })
	switch {
	case seen.Status != "":
		err = tfhosts.WithExit(tfhosts.ExitNodesFailed, tfhosts.Advise("", tfhosts.Shell(seen.Hint)), errors.New(seen.Error))
	case last != nil && (seen.Running == last.System || last.Verdict == tfhosts.RebootPending && seen.Running == last.Before):
		before = last.Before
	default:
		var all tfhosts.Generations
		all, err = hosts.Generations(ctx, req)
		before = all.Earlier()
	}
	if err != nil {
		return "", fmt.Errorf("looking for an earlier system of %q: %w", node, err)
	}
	its := tfhosts.LastEntry(seen.History, func(e tfhosts.HistoryEntry) bool { return e.System == before && !e.OnlyKeys && !e.Undone() })
	switch {
	case its != nil && its.Verdict == tfhosts.Degraded && !its.Tolerated:
		return "", tfhosts.WithExit(tfhosts.ExitFailed,
			listGenerations(node).Advise("then choose one", tfhosts.Cmd("rollback", node, "--to", "GENERATION")),
			fmt.Errorf("the system before the current one is %s, whose last deploy failed; nothing was changed", before))
	case nix.IsStorePath(before):
		return before, nil
	}
	return "", tfhosts.WithExit(tfhosts.ExitFailed, "change the setup and apply it", fmt.Errorf("%q has no earlier system", node))
}

// rollback activates a system that is on the host of a node.
func (r *run) rollback(ctx context.Context, req runner.Request, to string) error {
	node := req.Name
	req.Settings.Goal, req.Built, req.Origin = "switch", to, r.Origin
	stored, _ := r.storedNodes(ctx) // if it is unreadable, the history takes the identity of the last deploy
	req.Node.ConfigIdentity = stored[node].Triggers.ConfigIdentity
	if n, reboots := nodes.Of(r.Setup)[node], req.Settings.RebootIfNeeded; len(n.Keys) > 0 && reboots != nil && *reboots {
		req.Keys = r.Hosts.ReadKeys(ctx, n)
	}
	var tainted bool
	var refused error
	verdict := r.Hosts.Rollback(ctx, req, func(ctx context.Context) error {
		if refused = r.state.Hold(ctx, state.Hold{Wait: r.args.wait}); refused == nil {
			refused = r.runCommand(ctx, r.args.scope)
		}
		tainted = refused == nil
		return refused
	})
	err := errors.Join(r.state.Release(ctx), refused)
	r.report.AddNode(verdict)
	if refused == nil && verdict.Failed() {
		code := tfhosts.ExitNodesFailed
		if verdict.Status == tfhosts.NotStarted {
			code = tfhosts.ExitInterrupted
		}
		err = errors.Join(err, tfhosts.WithExit(code, "", fmt.Errorf("the rollback of %q failed", node)))
	}
	err = errors.Join(err, r.record(tfhosts.ExitCodeOf(err)), r.Display.Verdicts(r.Stderr, r.report.Nodes(), nil))
	if tainted {
		message := "the next apply will deploy the system of your setup again"
		if !verdict.Failed() {
			message = "it keeps this system until you change its configuration, or name it in --redeploy"
		}
		r.Events.Send(tfhosts.Event{Kind: tfhosts.EventWarning, Node: node, Op: "rollback", Message: message})
	}
	return err
}

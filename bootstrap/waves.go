package bootstrap

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// wave is one of the waves of the setup.
type wave struct {
	title string // "wave 1"
	nodes map[string]bool
}

// readWaves returns the waves for an apply or a reboot. It returns nil for other verbs, for a saved plan and
// with --no-waves.
func (c *Config) readWaves(args *arguments) ([]wave, error) {
	if c.Verb.Name != "apply" && c.Verb.Name != "reboot" || args.savedPlan != "" || c.NoWaves {
		return nil, nil
	}
	var waves []wave
	var errs []error
	for i, patterns := range c.Setup.Runner.Waves {
		// The tags of nodes that were not read are unknown, but these nodes are not deployed.
		if _, err := tfhosts.Select(c.Setup.Nodes, patterns); err != nil && !c.Setup.HasUnread() {
			errs = append(errs, fmt.Errorf("runner.waves[%d]: %w", i, err))
			continue
		}
		w := wave{title: fmt.Sprintf("wave %d", i+1), nodes: map[string]bool{}}
		for _, name := range tfhosts.Matching(c.Setup.Nodes, patterns) {
			w.nodes[name] = true
		}
		waves = append(waves, w)
	}
	return waves, errors.Join(errs...)
}

// stage is a part of a plan that is applied at once: the changes of a wave, or in the last stage
// everything else.
type stage struct {
	title string
	nodes []string // those that change
}

func (p stage) String() string {
	return strings.TrimSuffix(p.title+" ("+strings.Join(p.nodes, ", ")+")", " ()")
}

// stages returns the stages of a plan and its jobs. Steps do not wait for nodes, so they get a stage of their own after
// a new machine: an installation would erase what they have done, and they may need the users and programs of its system.
func (s *session) stages(planned *tofu.Planned, jobs []tofu.NodeChange) []stage {
	all := stagesOf(s.waves, slices.Concat(planned.Nodes, jobs))
	if len(all) == 0 || s.args.savedPlan != "" || !s.stepsFollow(planned, all[len(all)-1].nodes) {
		return all
	}
	if len(s.waves) == 0 {
		all[0].title = "nodes"
	}
	return append(all, stage{title: "steps"})
}

// stepsFollow reports whether a plan has steps, and deploys one of the given nodes to a new machine or with --install.
func (s *session) stepsFollow(planned *tofu.Planned, names []string) bool {
	return slices.ContainsFunc(planned.Others, isStep) && slices.ContainsFunc(planned.Nodes, func(c tofu.NodeChange) bool {
		_, isNew := s.notes.New[c.Name]
		return c.Deploys && (isNew || slices.Contains(s.fleet.installs, c.Name)) && slices.Contains(names, c.Name)
	})
}

// stagesOf splits the changes of a plan. A node that is in two waves belongs to the first. Nodes that
// leave the graph, and all other resources, belong to the last stage.
func stagesOf(waves []wave, changes []tofu.NodeChange) []stage {
	var all []stage
	placed := map[string]bool{}
	for _, w := range waves {
		part := stage{title: w.title}
		for _, c := range changes {
			if c.Deploys && w.nodes[c.Name] && !placed[c.Name] {
				placed[c.Name] = true
				part.nodes = append(part.nodes, c.Name)
			}
		}
		if len(part.nodes) > 0 {
			all = append(all, part)
		}
	}
	rest := stage{title: "last wave"}
	for _, c := range changes {
		if !placed[c.Name] {
			rest.nodes = append(rest.nodes, c.Name)
		}
	}
	if len(rest.nodes) > 0 {
		all = append(all, rest)
	}
	return all
}

// flagsFor returns the flags to plan only some nodes, from those of the whole plan. The nodes replace the user's limits.
func flagsFor(nodes, flags []string) []string {
	return append(targets(nodes), slices.DeleteFunc(slices.Clone(flags), func(flag string) bool {
		node, replaces := replacedBy(flag)
		return narrows(flag) || replaces && !slices.Contains(nodes, node)
	})...)
}

// replacedBy returns the node that a -replace flag names, or the address of another resource.
func replacedBy(flag string) (node string, replaces bool) {
	address, replaces := strings.CutPrefix(flag, "-replace=")
	return tfhosts.NodeOf(address), replaces
}

// targets returns the -target flags of nodes.
func targets(names []string) []string {
	flags := make([]string, len(names))
	for i, name := range names {
		flags[i] = "-target=" + tfhosts.NodeAddress(name)
	}
	return flags
}

// applyStages applies the stages of a reviewed plan, one after the other, until a node fails. flags
// are those of the plan.
func (s *session) applyStages(ctx context.Context, stages []stage, reviewed *tofu.Planned, flags []string) (applied, error) {
	done := applied{Planned: tofu.Planned{Others: reviewed.Others}}
	if len(reviewed.Moved()) > 0 {
		if err := s.storeMoves(ctx); err != nil {
			return done, err
		}
	}
	for _, address := range reviewed.Triggered() { // their trigger may be a node of an earlier stage
		flags = append(slices.Clip(flags), "-replace="+address)
	}
	for i, part := range stages {
		after, own := stages[i+1:], flags
		if len(after) > 0 {
			own = flagsFor(part.nodes, flags)
		}
		changes, err := s.applyStage(ctx, part, reviewed, own)
		isLater := func(c tofu.NodeChange) bool { return !slices.Contains(part.nodes, c.Name) }
		done.Nodes = slices.Concat(done.Nodes, changes, s.deployKeys(ctx, slices.DeleteFunc(s.fleet.keysOnly(reviewed), isLater), err))
		err = s.reboot(ctx, &done, err, namesOf(slices.DeleteFunc(s.fleet.onlyReboots(reviewed), isLater)))
		if err != nil && ctx.Err() != nil {
			for _, c := range without(reviewed.Nodes, done.Nodes) {
				if c.Deploys { // finish adds a verdict for it
					done.Nodes = append(done.Nodes, c)
				}
			}
			return done, err
		}
		if err != nil || s.fleet.anyFailed(done.Nodes) {
			var titles []string
			for _, next := range after {
				titles = append(titles, next.String())
				done.notBegun = append(done.notBegun, next.nodes...)
			}
			slices.Sort(done.notBegun)
			if len(after) > 0 {
				s.Events.Warn("wave.begin", fmt.Sprintf("%s failed; not started: %s", part.title, strings.Join(titles, ", ")))
			}
			return done, err
		}
		flags = slices.DeleteFunc(slices.Clone(flags), func(flag string) bool { // replace each node only once
			node, replaces := replacedBy(flag)
			return replaces && slices.Contains(part.nodes, node)
		})
	}
	return done, nil
}

// storeMoves applies the moved blocks and nothing else. Until then, OpenTofu refuses to plan only some nodes.
func (s *session) storeMoves(ctx context.Context) error {
	flags := []string{"-refresh-only"}
	if slices.ContainsFunc(s.args.flags, narrows) { // outputs must not see nodes that were not evaluated
		flags = append(flags, targets(s.selected)...)
	}
	plan, _, err := s.makePlan(ctx, flags, nil)
	if err != nil {
		return err
	}
	return s.runApply(ctx, plan)
}

// applyStage plans and applies one stage. The review has shown its changes.
func (s *session) applyStage(ctx context.Context, part stage, reviewed *tofu.Planned, flags []string) ([]tofu.NodeChange, error) {
	if err := tfhosts.Interrupted(ctx, "before "+part.title); err != nil {
		return nil, err
	}
	if err := s.Fault.At("wave.begin"); err != nil {
		return nil, err
	}
	s.Events.Phase(part.title, cmp.Or(strings.Join(part.nodes, ", "), "the rest of the plan"))
	for range 2 {
		var text bytes.Buffer
		plan, changed, err := s.makePlan(ctx, flags, &text)
		if err != nil {
			_, unprinted := text.WriteTo(s.Stderr)
			return nil, errors.Join(err, unprinted)
		}
		if !changed {
			return nil, nil
		}
		planned, err := s.readPlan(ctx, plan)
		if err != nil {
			return nil, err
		}
		if more := planned.Beyond(reviewed); len(more) > 0 {
			if _, err := text.WriteTo(s.Stderr); err != nil {
				return nil, err
			}
			if _, err := s.review(ctx, plan, flags); err != nil {
				return nil, err
			}
			if err := s.confirmStage(ctx, part, more, differsHint); err != nil {
				return nil, err
			}
		}
		if err := s.runApply(ctx, plan); !errors.Is(err, errStale) {
			return planned.Nodes, err
		}
		s.Events.Notice(planAgain)
	}
	return nil, tfhosts.WithExit(tfhosts.ExitFailed, staleHint, fmt.Errorf("the state changed again during %s", part.title))
}

const differsHint = "the earlier waves are deployed; to plan the rest, run the same command again; " +
	"if a value differs in every plan, as plantimestamp() does, use ignore_changes or --no-waves"

// confirmStage asks whether to apply changes that the first plan did not show. It refuses them if there is nobody to ask.
func (s *session) confirmStage(ctx context.Context, part stage, more []string, hint string) error {
	difference := fmt.Sprintf("%s now differs from the first plan in %s", part.title, listResources(more))
	if ask := s.asker(); ask != nil {
		ok, err := ask(difference + "; continue?")
		if err = cmp.Or(tfhosts.Interrupted(ctx, "before "+part.title), err); ok || err != nil {
			return err
		}
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, errors.New(difference))
}

// without returns the changes of nodes that are not in others.
func without(changes, others []tofu.NodeChange) []tofu.NodeChange {
	return slices.DeleteFunc(slices.Clone(changes), func(c tofu.NodeChange) bool {
		return slices.ContainsFunc(others, func(o tofu.NodeChange) bool { return o.Name == c.Name })
	})
}

package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// stage is a wave or a batch: what is applied at once.
type stage struct {
	title string
	// hosts are nodes and hosts of circuits. A host that is not healthy can be here without a part, only to be checked.
	hosts []string
	parts []*part
	// series is equal for the stages whose failures count together, and maxFailures is their limit.
	series      int
	maxFailures int
}

func (st stage) String() string {
	return strings.TrimSuffix(st.title+" ("+strings.Join(st.hosts, ", ")+")", " ()")
}

// nodesUnit is the unit of all nodes.
const nodesUnit = "terraform_data.nixos"

// wavesOf returns the number of the wave of each host that is in one, from 0. A host that is in two waves belongs to the first.
func (s *session) wavesOf(set *hostSet) (map[string]int, error) {
	waves := map[string]int{}
	var errs []error
	for i, patterns := range s.waves {
		// A selection has other hosts in its own list. The tags of nodes that were not read are unknown.
		if _, err := cmp.Or(s.listed, set).selectFrom(s.Setup, patterns); err != nil && s.Verb.Name == "apply" && !s.Setup.HasUnread() &&
			(s.listed != nil || !slices.ContainsFunc(s.args.flags, narrows) && !s.fleet.inFirstCycle) {
			errs = append(errs, fmt.Errorf("runner.waves[%d]: %w", i, err))
		}
		for _, name := range slices.Concat(tfhosts.Matching(s.Setup.Nodes, patterns), set.choices().Matching(patterns)) {
			if _, placed := waves[name]; !placed {
				waves[name] = i
			}
		}
	}
	return waves, errors.Join(errs...)
}

// waveOf returns the wave of a host in a result of wavesOf. Hosts that are in no wave come last.
func (s *session) waveOf(waves map[string]int, host string) int {
	if wave, ok := waves[host]; ok {
		return wave
	}
	return len(s.waves)
}

// readWaves returns the selectors of the waves for an apply or a reboot. It returns nil for other verbs, for a saved plan and
// with --no-waves. If the setup has circuits, only wavesOf can check them.
func (c *Config) readWaves(args *arguments) ([][]string, error) {
	if c.Verb.Name != "apply" && c.Verb.Name != "reboot" || args.savedPlan != "" || c.NoWaves {
		return nil, nil
	}
	var errs []error
	for i, patterns := range c.Setup.Runner.Waves {
		if _, err := tfhosts.Select(c.Setup.Nodes, patterns); err != nil && !c.Setup.HasUnread() && len(c.Setup.Circuits) == 0 {
			errs = append(errs, fmt.Errorf("runner.waves[%d]: %w", i, err))
		}
	}
	return c.Setup.Runner.Waves, errors.Join(errs...)
}

// settingsOf returns the settings for a part. The flags override those of its circuit, and --batch-size makes hosts independent.
func (r *rollout) settingsOf(p *part) tfhosts.Rollout {
	var own tfhosts.Rollout
	if p.circuit != nil {
		own = p.circuit.Rollout
	}
	flags := r.s.Rollout
	if flags.BatchSize != "" {
		own = tfhosts.Rollout{Strategy: tfhosts.PerHost}
	}
	return tfhosts.Rollout{
		Strategy: cmp.Or(flags.Strategy, own.Strategy), BatchSize: cmp.Or(flags.BatchSize, own.BatchSize), MaxFailures: cmp.Or(flags.MaxFailures, own.MaxFailures),
	}
}

// hasOwnBatches reports whether the batches of a part come from its circuit.
func (r *rollout) hasOwnBatches(p *part) bool {
	return r.s.Rollout.BatchSize == "" && r.settingsOf(p).BatchSize != ""
}

// schedule sets the stages. Most plans have one.
func (r *rollout) schedule(ctx context.Context) (err error) {
	s := r.s
	if r.waves, err = s.wavesOf(r.set); err != nil {
		return err
	}
	if s.Rollout.MaxFailures != "" && s.Rollout.BatchSize == "" && len(s.waves) == 0 && !slices.ContainsFunc(r.set.parts, r.hasOwnBatches) {
		return tfhosts.WithExit(tfhosts.ExitUsage, "add --batch-size; to let the other hosts finish when one fails, use --strategy per_host",
			errors.New("--max-failures needs batches or waves"))
	}
	if s.HealthCheck != "" && len(r.set.hosts) == 0 {
		return tfhosts.WithExit(tfhosts.ExitUsage, "for nodes, set health in the setup file", errors.New("--health-check is for hosts of circuits, and this run has none"))
	}
	r.split()
	hasSteps := func(st stage) bool { return slices.ContainsFunc(st.parts, (*part).hasSteps) }
	isBatched := slices.ContainsFunc(r.parts, func(p *part) bool { return r.settingsOf(p).BatchSize != "" })
	r.checksHealth = isBatched || s.HealthCheck != "" || slices.ContainsFunc(r.stages[:len(r.stages)-1], hasSteps)
	if !r.checksHealth {
		return nil
	}
	if slices.ContainsFunc(r.parts, (*part).hasSteps) && (isBatched || len(r.stages) > 1) {
		if err := r.readGraph(ctx); err != nil {
			return err
		}
	}
	if isBatched || len(s.waves) > 0 || s.HealthCheck != "" {
		if err := r.findFailed(ctx); err != nil {
			return err
		}
	}
	r.split()
	return r.checkRunOnce()
}

// split divides the parts into stages: first by their dependencies, then by waves, then into batches. Circuits with batches of
// their own come after the others, each in its own series.
func (r *rollout) split() {
	type seriesKey struct {
		level int
		unit  string
	}
	series, levels := map[seriesKey][]*part{}, r.levels()
	var rest []*part // other resources, and nodes that leave
	for _, p := range r.parts {
		key := seriesKey{level: levels[p.unit]}
		if r.hasOwnBatches(p) {
			key.unit = p.unit
		}
		if p.host == "" || p.unit == nodesUnit && r.leaving[p.host] {
			rest = append(rest, p)
		} else {
			series[key] = append(series[key], p)
		}
	}
	r.stages = nil
	for i, key := range slices.SortedFunc(maps.Keys(series), func(a, b seriesKey) int { return cmp.Or(a.level-b.level, strings.Compare(a.unit, b.unit)) }) {
		stages := r.splitSeries(series[key])
		for j := range stages {
			st := &stages[j]
			if st.series = i; len(series) > 1 && (key.level > 0 || key.unit != "" || st.title == "") {
				st.title = strings.TrimSuffix(describeUnits(series[key])+", "+st.title, ", ")
			}
		}
		r.stages = append(r.stages, stages...)
	}
	n := len(r.stages)
	leaves := slices.ContainsFunc(rest, func(p *part) bool { return p.host != "" })
	if n == 0 || len(rest) > 0 && r.checksHealth && n > 1 || leaves && len(r.s.waves) > 0 && r.stages[n-1].title != lastWave {
		last := stage{title: "the rest", maxFailures: math.MaxInt}
		if n > 0 {
			last.series = r.stages[n-1].series
		}
		if len(r.s.waves) > 0 && n > 0 && !r.checksHealth {
			last.title = lastWave
		}
		r.stages, n = append(r.stages, last), n+1
	}
	last := &r.stages[n-1]
	if r.s.HealthCheck != "" && !slices.ContainsFunc(r.parts, (*part).hasSteps) { // the last host of an earlier rollout may still be down
		last.hosts = slices.Compact(slices.Sorted(slices.Values(slices.Concat(last.hosts, tfhosts.SortedNames(r.set.hosts)))))
	}
	for _, p := range rest {
		if last.parts = append(last.parts, p); p.host != "" && !slices.Contains(last.hosts, p.host) {
			last.hosts = append(last.hosts, p.host)
		}
	}
}

const lastWave = "last wave"

// describeUnits returns a title for the stages of some parts.
func describeUnits(parts []*part) string {
	switch {
	case slices.ContainsFunc(parts, func(p *part) bool { return p.unit != parts[0].unit && p.hasSteps() != parts[0].hasSteps() }):
		return "nodes and steps"
	case parts[0].unit == nodesUnit:
		return "nodes"
	case parts[0].circuit == nil || slices.ContainsFunc(parts, func(p *part) bool { return p.unit != parts[0].unit }):
		return "steps"
	}
	return "circuit " + parts[0].circuit.Name
}

// splitSeries divides parts with the same settings into waves, and these into batches. As in Conn3x, percentages count the hosts
// that change: the size is rounded up, and the limit down.
func (r *rollout) splitSeries(parts []*part) (all []stage) {
	byHost, units := map[string][]*part{}, map[string]bool{}
	for _, p := range parts {
		byHost[p.host], units[p.unit] = append(byHost[p.host], p), true
	}
	settings, changed := r.settingsOf(parts[0]), len(byHost)
	for _, p := range r.set.parts { // a bad version must not reach one more host with each apply
		if _, has := byHost[p.host]; !has && units[p.unit] && r.unhealthy[p.host] {
			byHost[p.host] = nil
		}
	}
	rank := func(host string) int {
		switch {
		case slices.ContainsFunc(byHost[host], r.runsOnce):
			return 0
		case r.unhealthy[host]:
			return 1
		case r.failedBefore[host]:
			return 2
		}
		return 3
	}
	byWave := make([][]string, len(r.s.waves)+1)
	for _, host := range slices.SortedFunc(maps.Keys(byHost), func(a, b string) int { return cmp.Or(rank(a)-rank(b), tfhosts.CompareNatural(a, b)) }) {
		wave := r.s.waveOf(r.waves, host)
		byWave[wave] = append(byWave[wave], host)
	}
	for wave, hosts := range byWave {
		batches := slices.Collect(slices.Chunk(hosts, cmp.Or(settings.BatchSize.Of(changed, math.Ceil), math.MaxInt/2)))
		for i, batch := range batches {
			var title []string
			if wave < len(r.s.waves) {
				title = append(title, fmt.Sprintf("wave %d", wave+1))
			} else if wave > 0 {
				title = append(title, lastWave)
			}
			if settings.BatchSize != "" {
				title = append(title, fmt.Sprintf("batch %d/%d", i+1, len(batches)))
			}
			st := stage{title: strings.Join(title, ", "), hosts: batch, maxFailures: settings.MaxFailures.Of(changed, math.Floor)}
			for _, host := range batch {
				st.parts = append(st.parts, byHost[host]...)
			}
			all = append(all, st)
		}
	}
	return all
}

// levels returns for each unit how many series must be complete before it starts. A circuit waits for everything that it depends on,
// but circuits with the same hosts go together, so that one can check the service that another restarts.
//
// Steps do not depend on nodes, but they wait for a new machine: an installation would erase what they have done, and they may need the
// users and programs of its system.
func (r *rollout) levels() map[string]int {
	s, levels, units := r.s, map[string]int{}, map[string]*part{}
	afterNodes := s.args.savedPlan == "" && slices.ContainsFunc(r.reviewed.Nodes, func(c tofu.NodeChange) bool {
		_, isNew := s.notes.New[c.Name]
		return c.Deploys && (isNew || slices.Contains(s.fleet.installs, c.Name))
	})
	for _, p := range r.parts {
		if p.host != "" {
			units[p.unit] = p
		}
		if afterNodes && p.hasSteps() {
			levels[p.unit] = 1
		}
	}
	for range units {
		for _, p := range units {
			for _, q := range units {
				if !r.needs[p.unit][q.unit] || r.needs[q.unit][p.unit] {
					continue
				}
				after := levels[q.unit]
				if !r.sameHosts(p.unit, q.unit) || r.hasOwnBatches(p) || r.hasOwnBatches(q) {
					after++
				}
				levels[p.unit] = max(levels[p.unit], after)
			}
		}
	}
	return levels
}

// sameHosts reports whether two units are circuits with the same hosts. Hosts that only lose their steps do not count.
func (r *rollout) sameHosts(a, b string) bool {
	return len(r.hostsOf[a]) > 0 && maps.Equal(r.hostsOf[a], r.hostsOf[b])
}

// readGraph asks OpenTofu which units depend on which others.
func (r *rollout) readGraph(ctx context.Context) error {
	if r.needs != nil || !slices.ContainsFunc(r.parts, func(p *part) bool { return p.unit != r.parts[0].unit }) {
		return nil
	}
	if err := r.preparePlans(ctx); err != nil {
		return err
	}
	graph, err := r.s.tofu.Graph(ctx)
	if err != nil {
		return r.s.explain(ctx, err)
	}
	resources := map[string]map[string]bool{nodesUnit: {nodesUnit: true}} // by unit
	for _, p := range slices.Concat(r.set.parts, r.parts) {
		if resources[p.unit] == nil {
			resources[p.unit] = map[string]bool{}
		}
		for _, c := range p.instances {
			resources[p.unit][tofu.WithoutKeys(resourceOf(c))] = true
		}
	}
	r.needs = map[string]map[string]bool{}
	for unit, own := range resources {
		needed := graph.Needs(tfhosts.SortedNames(own)...)
		r.needs[unit] = map[string]bool{}
		for other, theirs := range resources {
			for resource := range theirs {
				r.needs[unit][other] = r.needs[unit][other] || other != unit && needed[resource]
			}
		}
	}
	return nil
}

// findFailed finds the hosts that go first, so that no healthy host is restarted while they are down. The plan and the hosts show
// most of them, also on a machine that has never seen a verdict.
func (r *rollout) findFailed(ctx context.Context) error {
	s := r.s
	if record, err := workdir.ReadRecord(s.dir.Path); err == nil { // fleet.record warns about a damaged one
		for name, last := range record.Nodes {
			r.failedBefore[name] = last.Failed()
		}
		for name, last := range record.Hosts {
			r.failedBefore[name] = r.failedBefore[name] || last.Failed() && last.Status != tfhosts.Incomplete // another host has stopped it
		}
	}
	for _, c := range r.reviewed.Nodes {
		r.failedBefore[c.Name] = r.failedBefore[c.Name] || c.Reason == "tainted"
	}
	changing, checked := map[string]bool{}, map[string]bool{}
	for _, p := range r.parts {
		changing[p.unit] = true
	}
	for _, p := range r.set.parts {
		h := r.set.hosts[p.host]
		r.unhealthy[h.name] = r.unhealthy[h.name] || r.silent[h.address]
		if due := r.pending(p); len(due) > 0 && !slices.ContainsFunc(due, func(c tofu.Change) bool { return !p.isHandler(c) }) {
			r.failedBefore[h.name] = true // its steps are done, but a handler is not
		}
		for _, c := range p.instances {
			switch {
			case c.Before == nil || c.After == nil:
			case isOfType(c, "wait_for") && c.Before["satisfied"] == false:
				r.unhealthy[h.name] = true
			case isOfType(c, "service") && c.Before["state"] != c.After["state"]:
				r.failedBefore[h.name] = true
			case changing[p.unit] && !r.silent[h.address]:
				checked[h.machine] = true
			}
		}
	}
	if s.HealthCheck == "" || len(checked) == 0 {
		return nil
	}
	s.Events.Step("health", "checking the health of the hosts")
	failures := s.Steps.CheckOnce(ctx, checked, s.healthCheck())
	for name, h := range r.set.hosts {
		r.unhealthy[name] = r.unhealthy[name] || failures[h.machine].Sentence != ""
	}
	return tfhosts.Interrupted(ctx, "while checking the hosts; nothing was changed")
}

// isOfType reports whether an instance is a step of a type, such as "file".
func isOfType(c tofu.Change, name string) bool {
	return strings.HasPrefix(c.Resource, steps.ResourcePrefix+name+".")
}

// checkRunOnce refuses stages that would change a host before a step with run_once, such as a migration, has run on another.
func (r *rollout) checkRunOnce() error {
	begun := map[string]string{} // by unit: a host
	for _, st := range r.stages {
		for _, p := range st.parts {
			if first := begun[p.unit]; first != "" && r.runsOnce(p) {
				return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("put that host into the first wave, or begin with it", tfhosts.Cmd("apply", "--on", p.host)),
					fmt.Errorf("circuit %s has a step with run_once on %s, but %s would come first", p.circuit.Name, p.host, first))
			}
		}
		for _, p := range st.parts {
			begun[p.unit] = cmp.Or(begun[p.unit], p.host)
		}
	}
	return nil
}

package schedule

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const lastWave = "last wave"

// settingsOf returns the settings for a component. The flags override those of its circuit, and --batch-size makes hosts independent.
func (policy Policy) settingsOf(p *proposal.Proposal, component string) tfhosts.Rollout {
	own := p.Circuits[component].Rollout
	flags := policy.Rollout
	if flags.BatchSize != "" {
		own = tfhosts.Rollout{Strategy: tfhosts.PerHost}
	}
	return tfhosts.Rollout{
		Strategy: cmp.Or(flags.Strategy, own.Strategy), BatchSize: cmp.Or(flags.BatchSize, own.BatchSize), MaxFailures: cmp.Or(flags.MaxFailures, own.MaxFailures),
	}
}

// hasOwnBatches reports whether the batches of a component come from its circuit.
func (policy Policy) hasOwnBatches(p *proposal.Proposal, component string) bool {
	return policy.Rollout.BatchSize == "" && p.Circuits[component].Rollout.BatchSize != ""
}

func (policy Policy) isBatched(p *proposal.Proposal, changes []proposal.Change) bool {
	return slices.ContainsFunc(changes, func(c proposal.Change) bool { return policy.settingsOf(p, c.Component).BatchSize != "" })
}

// rollOut divides changes into stages: first by their dependencies, then by waves, then into batches. Circuits with batches of their
// own come after the others, each in its own series. It returns at least one stage.
func rollOut(p *proposal.Proposal, changes []proposal.Change, policy Policy) (stages []Stage) {
	type seriesKey struct {
		level     int
		component string
	}
	rest, onHosts := split(changes, func(c proposal.Change) bool { return c.Host == "" || c.Leaves() })
	local, onHosts := split(onHosts, func(c proposal.Change) bool { return c.Host == policy.Local && c.Component == proposal.NodesComponent })
	if len(proposal.Where(onHosts, func(c proposal.Change) bool { return c.Host != policy.Local })) == 0 {
		local, onHosts = nil, append(local, onHosts...)
	}
	series := map[seriesKey][]proposal.Change{}
	levels := levelsOf(p, onHosts, policy)
	for _, c := range onHosts {
		key := seriesKey{level: levels[c.Component]}
		if policy.hasOwnBatches(p, c.Component) {
			key.component = c.Component
		}
		series[key] = append(series[key], c)
	}
	inOrder := func(a, b seriesKey) int { return cmp.Or(a.level-b.level, strings.Compare(a.component, b.component)) }
	for i, key := range slices.SortedFunc(maps.Keys(series), inOrder) {
		for _, st := range splitSeries(p, series[key], policy) {
			isPlainWave := key == (seriesKey{}) && st.Title != ""
			if len(series) > 1 && !isPlainWave {
				st.Title = strings.TrimSuffix(describeComponents(p, series[key])+", "+st.Title, ", ")
			}
			st.Series = i
			stages = append(stages, st)
		}
	}

	stepsComeFirst := slices.ContainsFunc(stages[:max(len(stages)-1, 0)], func(st Stage) bool { return slices.ContainsFunc(st.Changes, hasSteps) })
	checksHealth := policy.isBatched(p, changes) || policy.HasHealthCheck || stepsComeFirst
	stages = withRest(withLocal(p, stages, local, policy), rest, checksHealth, policy)
	if policy.HasHealthCheck && !slices.ContainsFunc(changes, hasSteps) { // the last host of an earlier rollout may still be down
		last := &stages[len(stages)-1]
		for _, h := range p.Hosts.WithSteps() {
			last.Hosts = append(last.Hosts, h.Name)
		}
		last.Hosts = tfhosts.Sorted(last.Hosts)
	}
	for i := range stages {
		stages[i].ChecksHealth = checksHealth
	}
	if len(stages) == 1 {
		stages[0].Title = ""
	}
	return stages
}

// withLocal adds the node of this machine after the other hosts, because its new system may cut their connections. Only steps that
// depend on the nodes come later.
func withLocal(p *proposal.Proposal, stages []Stage, local []proposal.Change, policy Policy) []Stage {
	if len(local) == 0 {
		return stages
	}
	if len(stages) == 1 && stages[0].Title == "" { // without waves or batches, a step that fails stops no node
		stages[0].Title = "other hosts"
		stages[0].MaxFailures = math.MaxInt
	}
	needsNodes := func(c proposal.Change) bool {
		return hasSteps(c) && p.Dependencies[c.Component][proposal.NodesComponent]
	}
	at := slices.IndexFunc(stages, func(st Stage) bool { return slices.ContainsFunc(st.Changes, needsNodes) })
	if at < 0 {
		at = len(stages)
	}
	before := stages[max(at-1, 0)]
	return slices.Insert(stages, at, Stage{
		Title: "this machine", Hosts: proposal.HostsOf(local), Changes: local, Series: before.Series, MaxFailures: before.MaxFailures, Wave: len(policy.Waves),
	})
}

// withRest adds the user's resources and the nodes that leave to the last stage. They get a stage of their own if they should only
// change after all hosts have proved to be well.
func withRest(stages []Stage, rest []proposal.Change, checksHealth bool, policy Policy) []Stage {
	n := len(stages)
	hasWaves := len(policy.Waves) > 0
	leaving := proposal.HostsOf(rest)
	switch {
	case n == 0:
		stages = []Stage{{MaxFailures: math.MaxInt}}
	case len(rest) > 0 && checksHealth && n > 1, len(leaving) > 0 && hasWaves && stages[n-1].Title != lastWave:
		title := "the rest"
		if hasWaves && !checksHealth {
			title = lastWave
		}
		stages = append(stages, Stage{Title: title, Wave: len(policy.Waves), Series: stages[n-1].Series, MaxFailures: math.MaxInt})
	}
	last := &stages[len(stages)-1]
	last.Changes = append(last.Changes, rest...)
	for _, host := range leaving {
		if !slices.Contains(last.Hosts, host) {
			last.Hosts = append(last.Hosts, host)
		}
	}
	return stages
}

// describeComponents returns a title for the stages of some changes.
func describeComponents(p *proposal.Proposal, changes []proposal.Change) string {
	steps, ofNodes := split(changes, hasSteps)
	switch {
	case len(steps) == 0:
		return "nodes"
	case len(ofNodes) > 0:
		return "nodes and steps"
	case HasSeveralComponents(steps) || p.Circuits[steps[0].Component].Name == "":
		return "steps"
	}
	return "circuit " + p.Circuits[steps[0].Component].Name
}

// splitSeries divides changes with the same settings into waves, and these into batches. As in Conn3x, percentages count the hosts
// that change: the size is rounded up, and the limit down.
func splitSeries(p *proposal.Proposal, changes []proposal.Change, policy Policy) (stages []Stage) {
	byHost := map[string][]proposal.Change{}
	components := map[string]bool{}
	for _, c := range changes {
		byHost[c.Host] = append(byHost[c.Host], c)
		components[c.Component] = true
	}
	settings := policy.settingsOf(p, changes[0].Component)
	changed := len(byHost)
	for component := range components {
		for host := range p.Circuits[component].Hosts { // a bad version must not reach one more host with each apply
			if byHost[host] == nil && p.Hosts[host].Unhealthy {
				byHost[host] = []proposal.Change{}
			}
		}
	}
	rankOf := func(host string) rank { return rankOfHost(p, host, byHost[host]) }
	hosts := slices.SortedFunc(maps.Keys(byHost), func(a, b string) int {
		return cmp.Or(cmp.Compare(rankOf(a), rankOf(b)), newestFailureFirst(p, a, b), tfhosts.CompareNatural(a, b))
	})
	for wave, members := range policy.inWaves(p, hosts) {
		batches := inBatches(members, settings.BatchSize.Of(changed, math.Ceil), rankOf)
		for i, batch := range batches {
			title := policy.waveTitle(wave)
			if settings.BatchSize != "" {
				title = strings.TrimPrefix(fmt.Sprintf("%s, batch %d/%d", title, i+1, len(batches)), ", ")
			}
			st := Stage{Title: title, Wave: wave, Hosts: slices.Clone(batch), MaxFailures: settings.MaxFailures.Of(changed, math.Floor)}
			for _, host := range batch {
				st.Changes = append(st.Changes, byHost[host]...)
			}
			stages = append(stages, st)
		}
	}
	return stages
}

// rank orders the hosts of a wave, so that no healthy host is restarted while another is down.
type rank int

const (
	rankOnceAndDown rank = iota
	rankOnce             // it has a step such as a migration, which the others need
	rankDown             // in all circuits that change there
	rankUnhealthy
	rankFailed
	rankWell
)

func rankOfHost(p *proposal.Proposal, host string, changes []proposal.Change) rank {
	h := cmp.Or(p.Hosts[host], &fleet.Host{})
	down := h.Unhealthy && !slices.ContainsFunc(changes, func(c proposal.Change) bool { return !slices.Contains(h.Down, c.Component) })
	once := slices.ContainsFunc(changes, func(c proposal.Change) bool { return c.Role.RunsOnce })
	switch failure := p.Decisions[host].GoesFirst; {
	case once && down:
		return rankOnceAndDown
	case once:
		return rankOnce
	case down:
		return rankDown
	case h.Unhealthy, failure.IsKept():
		return rankUnhealthy
	case h.FailedBefore, failure != nil:
		return rankFailed
	}
	return rankWell
}

// inBatches divides ranked hosts into batches of a size, or into one if that is 0. Hosts that are down get one batch of their own, however many
// they are: a healthy host must wait for their result, and the members of a cluster may only start together.
func inBatches(hosts []string, size int, rankOf func(string) rank) (batches [][]string) {
	if size == 0 {
		return slices.Collect(slices.Chunk(hosts, max(1, len(hosts))))
	}
	wasDown := false
	for i, host := range hosts {
		down := rankOf(host) == rankDown || rankOf(host) == rankOnceAndDown
		hasRoom := i > 0 && (down || len(batches[len(batches)-1]) < size)
		if !hasRoom || down != wasDown {
			batches = append(batches, nil)
		}
		batches[len(batches)-1] = append(batches[len(batches)-1], host)
		wasDown = down
	}
	return batches
}

// inWaves divides hosts into the waves, and one more for those that are in none. A host that is in two waves belongs to the first.
func (policy Policy) inWaves(p *proposal.Proposal, hosts []string) [][]string {
	waveOf := map[string]int{}
	for i, patterns := range slices.Backward(policy.Waves) {
		for _, name := range p.Hosts.Matching(patterns) {
			waveOf[name] = i
		}
	}
	waves := make([][]string, len(policy.Waves)+1)
	for _, host := range hosts {
		wave, isInWave := waveOf[host]
		if !isInWave {
			wave = len(policy.Waves)
		}
		waves[wave] = append(waves[wave], host)
	}
	return waves
}

func (policy Policy) waveTitle(wave int) string {
	switch {
	case wave < len(policy.Waves):
		return fmt.Sprintf("wave %d", wave+1)
	case wave > 0:
		return lastWave
	}
	return ""
}

// levelsOf returns for each component how many series must be complete before it starts. A circuit waits for everything that it depends on,
// but circuits with the same hosts go together, so that one can check the service that another restarts.
//
// Steps do not depend on nodes, but they wait for a new machine: an installation would erase what they have done, and they may need the
// users and programs of its system.
func levelsOf(p *proposal.Proposal, changes []proposal.Change, policy Policy) map[string]int {
	afterNodes := slices.ContainsFunc(changes, func(c proposal.Change) bool { return c.Deploys() && slices.Contains(policy.Bare, c.Host) })
	levels := map[string]int{}
	for _, c := range changes {
		levels[c.Component] = 0
		if afterNodes && hasSteps(c) {
			levels[c.Component] = 1
		}
	}
	components := tfhosts.SortedNames(levels)
	mustGetReady := p.MustGetReady()
	for range components {
		for _, component := range components {
			for _, needed := range components {
				if !p.Dependencies[component][needed] || p.Dependencies[needed][component] {
					continue
				}
				after := levels[needed]
				hasOwnBatches := policy.hasOwnBatches(p, component) || policy.hasOwnBatches(p, needed)
				if !p.SameHosts(component, needed) || hasOwnBatches || mustGetReady[needed] {
					after++
				}
				levels[component] = max(levels[component], after)
			}
		}
	}
	return levels
}

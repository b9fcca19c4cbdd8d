package bootstrap

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// mayBeOff reports whether a run can do without the host of a node.
func (c *Config) mayBeOff(name string) bool { return c.Setup.MayBeOff(name, c.On) }

// isOff reports whether nothing answers at the address of such a host. After any other error, it is treated like every host.
func (c *Config) isOff(name string, seen tfhosts.Observed) bool {
	return c.mayBeOff(name) && seen.NoAnswer
}

// hasHostsOff asks the optional nodes of a scope, and reports whether one of them is off.
func (s *survey) hasHostsOff(ctx context.Context, scope fleet.Scope) (bool, error) {
	names, _ := scope.Nodes(tfhosts.SortedNames(s.nodes))
	names = slices.DeleteFunc(names, func(name string) bool { return !s.mayBeOff(name) })
	if len(names) == 0 || scope.HasUserLimits() || !scope.Updates() { // a scope without the host would replace those limits
		return false, nil
	}
	if err := s.askHosts(ctx, names); err != nil {
		return false, err
	}
	return slices.ContainsFunc(names, func(name string) bool { return s.isOff(name, s.answers[name]) }), nil
}

// skipUnreachable adds the hosts that the run leaves out to its report: the nodes of a scope that are off, and with --skip-unreachable
// also its other nodes and some hosts of a listing if their logins fail. A host whose machine is going to change stays in the run, because
// its old one does not matter.
func (r *run) skipUnreachable(ctx context.Context, listed *proposal.Proposal, scope fleet.Scope, names []string) error {
	staying, err := r.hostsOnChangingMachines(listed, scope)
	if err != nil {
		return err
	}
	stays := func(name string) bool {
		return slices.Contains(staying, name) || !r.SkipUnreachable && !r.mayBeOff(name)
	}
	nodes, _ := scope.Nodes(tfhosts.SortedNames(r.nodes))
	nodes, names = slices.DeleteFunc(nodes, stays), slices.DeleteFunc(slices.Clone(names), stays)
	if !r.SkipUnreachable {
		names = nil
	}
	started := time.Now()
	r.survey.ask(ctx, nodes)
	dead := connectAll(ctx, r.graph, listed.Hosts, names)
	if err := r.survey.askHosts(ctx, nodes); err != nil {
		return err
	}
	skipped := map[string]bool{}
	for _, name := range nodes {
		seen := r.survey.answers[name]
		switch {
		case r.isOff(name, seen):
			skipOff(r.Config, r.report, name, seen.Error)
			delete(dead, name)
		case r.SkipUnreachable && slices.Contains([]tfhosts.Status{tfhosts.Unreachable, tfhosts.Timeout, tfhosts.HostKeyChanged}, seen.Status):
			r.Events.Warn("skip", tfhosts.Printable(fmt.Sprintf("skipping host %s: %s", name, seen.Error)))
			r.report.AddNode(verdictNow(name, seen.Status, "", ""))
		default:
			continue
		}
		skipped[name] = true
	}
	for _, name := range tfhosts.SortedNames(dead) {
		r.Events.Warn("skip", fmt.Sprintf("skipping host %s %v", name, dead[name]))
		if skipped[name] = true; r.Verb.Name == "apply" {
			r.addHostVerdict(name, tfhosts.Verdict{Status: tfhosts.Unreachable, Started: started, Ended: time.Now()})
		}
	}
	r.report.Skipped = tfhosts.SortedNames(skipped)
	return nil
}

// skipOff reports that the run leaves out a node whose host is off.
func skipOff(c *Config, report *schedule.Report, name, reason string) {
	c.Events.Notice(Skipping(c.Setup, name, reason))
	report.AddOff(name)
}

// Skipping returns the notice about a node whose host may be off, and is.
func Skipping(s *tfhosts.Setup, name, reason string) string {
	if tfhosts.IsNoAddress(s.Nodes[name].Host) {
		return fmt.Sprintf("skipping %s: %v", name, tfhosts.ErrElsewhere)
	}
	return "skipping " + name + ": it is optional, and does not answer: " + tfhosts.Printable(reason)
}

// hostsOnChangingMachines returns the hosts of a listing whose machines are new or change, or that the run installs.
func (r *run) hostsOnChangingMachines(listed *proposal.Proposal, scope fleet.Scope) ([]string, error) {
	changes := machines.Changes{}
	if r.machines.mayChange(scope) {
		var err error
		if changes, err = r.machines.known().Compare(listed.Plan); err != nil {
			return nil, err
		}
	}
	names := slices.Concat(tfhosts.SortedNames(changes), r.machines.newOnes())
	onMachine := proposal.Where(listed.Changes, func(c proposal.Change) bool {
		return slices.ContainsFunc(names, func(name string) bool {
			isAtNewAddress := c.Part().HasSteps() && changes[name].Host != "" && listed.Hosts[c.Host].Address == changes[name].Host
			return c.IsOn(r.Setup, name) || isAtNewAddress
		})
	})
	return slices.Concat(names, r.Install, proposal.HostsOf(onMachine)), nil
}

// connectAll tries the logins of the steps on some hosts, and returns an error for each host on which one fails.
func connectAll(ctx context.Context, g *graph, hosts fleet.Hosts, names []string) map[string]error {
	logins, hostOf := map[string]any{}, map[string][]string{}
	count := 0
	for _, name := range names {
		for _, c := range hosts[name].Steps {
			if key, block := loginOf(c); key != "" {
				logins[key], hostOf[key] = block, append(hostOf[key], name)
			}
		}
		count += min(1, len(hosts[name].Steps))
	}
	if count > 0 {
		g.Events.Step("connect", "connecting to "+english.Plural(count, "host of a circuit", "hosts of circuits"))
	}
	keys := tfhosts.SortedNames(logins)
	errs := make([]error, len(keys))
	tfhosts.Each(len(keys), connectsAtOnce, func(i int) {
		if address, err := g.Steps.Removals.Connect(ctx, logins[keys[i]]); err != nil {
			errs[i] = fmt.Errorf("(%s): %w", address, err)
		}
	})
	dead := map[string]error{}
	for i, key := range keys {
		for _, name := range hostOf[key] {
			if errs[i] != nil {
				dead[name] = errs[i]
			}
		}
	}
	return dead
}

// loginOf returns the ssh block of a host step, and a key for its connection. The key is "" for other
// resources, if the login is only known after the apply, and if OpenTofu does not connect, as for a
// step that is only forgotten.
func loginOf(c tofu.Change) (key string, block any) {
	if !fleet.IsStep(c) {
		return "", nil
	}
	values := c.After
	if values == nil {
		values = c.Before
		if onRemove, _ := values["on_remove"].(string); onRemove == "" || onRemove == "forget" {
			return "", nil
		}
	}
	ssh, _ := values["ssh"].(map[string]any)
	if host, _ := ssh["host"].(string); host == "" {
		return "", nil
	}
	text, err := json.Marshal(ssh)
	if err != nil {
		return "", nil
	}
	return string(text), ssh
}

// connectsAtOnce is the number of hosts to connect to at the same time.
const connectsAtOnce = 32

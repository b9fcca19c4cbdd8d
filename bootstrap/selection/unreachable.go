package selection

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// hasHostsOff asks the optional nodes of a scope, and reports whether one of them is off.
func (s Selector) hasHostsOff(ctx context.Context, scope fleet.Scope) (bool, error) {
	names, _ := scope.Nodes(tfhosts.SortedNames(s.Nodes))
	names = slices.DeleteFunc(names, func(name string) bool { return !s.Setup.MayBeOff(name, s.Request.On) })
	if len(names) == 0 || scope.HasUserLimits() || !scope.Updates() { // a scope without the host would replace those limits
		return false, nil
	}
	decisions, err := s.Gatherer.Ask(ctx, names, func(string) decide.Request { return decide.Request{MayBeOff: true} })
	return slices.ContainsFunc(names, func(name string) bool { return decisions[name].Off }), err
}

// skipUnreachable adds the hosts that the run leaves out to its report: the nodes of a scope that are off, and with --skip-unreachable
// also its other nodes and some hosts of a listing if their logins fail. A host whose machine is going to change stays in the run, because
// its old one does not matter.
func (s Selector) skipUnreachable(ctx context.Context, listed *proposal.Proposal, scope fleet.Scope, names []string) error {
	staying, err := s.hostsOnChangingMachines(listed, scope)
	if err != nil {
		return err
	}
	request := func(name string) decide.Request {
		return decide.Request{MayBeOff: s.Setup.MayBeOff(name, s.Request.On), SkipUnreachable: s.Request.SkipUnreachable, NewMachine: slices.Contains(staying, name)}
	}
	asked, _ := scope.Nodes(tfhosts.SortedNames(s.Nodes))
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(staying, name) })
	if !s.Request.SkipUnreachable {
		asked = slices.DeleteFunc(asked, func(name string) bool { return !request(name).MayBeOff })
		names = nil
	}
	started := time.Now()
	s.Survey.Begin(ctx, s.Nodes.Only(asked))
	dead := s.connectAll(ctx, listed.Hosts, names)
	decisions, err := s.Gatherer.Ask(ctx, asked, request)
	if err != nil {
		return err
	}
	skipped := map[string]bool{}
	for _, name := range asked {
		switch d := decisions[name]; {
		case d.Off:
			s.Gatherer.SkipOff(name, d.Error)
			delete(dead, name)
		case d.Action == decide.Skip:
			s.warnOfSkip(name, ": "+d.Error)
			s.Report.AddNode(tfhosts.Untouched(name, d.Status, "", nil))
		default:
			continue
		}
		skipped[name] = true
	}
	for _, name := range tfhosts.SortedNames(dead) {
		s.warnOfSkip(name, " "+dead[name].Error())
		skipped[name] = true
		if s.Request.Verb == "apply" {
			v := tfhosts.Verdict{Status: tfhosts.Unreachable, Started: started, Ended: time.Now()}
			s.Events.Send(s.Report.AddHost(name, listed.Hosts[name].IsNode, v))
		}
	}
	s.Report.Skipped = tfhosts.SortedNames(skipped)
	return nil
}

// hostsOnChangingMachines returns the hosts of a listing whose machines are new or change, or that the run installs.
func (s Selector) hostsOnChangingMachines(listed *proposal.Proposal, scope fleet.Scope) ([]string, error) {
	changes := machines.Changes{}
	if s.Machines.MayChange(scope) {
		var err error
		if changes, err = s.Machines.Known().Compare(listed.Plan); err != nil {
			return nil, err
		}
	}
	names := slices.Concat(tfhosts.SortedNames(changes), s.Machines.NewOnes())
	onMachine := proposal.Where(listed.Changes, func(c proposal.Change) bool {
		return slices.ContainsFunc(names, func(name string) bool {
			isAtNewAddress := c.Part().HasSteps() && changes[name].Host != "" && listed.Hosts[c.Host].Address == changes[name].Host
			return c.IsOn(s.Setup, name) || isAtNewAddress
		})
	})
	return slices.Concat(names, s.Request.Install, proposal.HostsOf(onMachine)), nil
}

// connectAll tries the logins of the steps on some hosts, and returns an error for each host on which one fails.
func (s Selector) connectAll(ctx context.Context, hosts fleet.Hosts, names []string) map[string]error {
	logins := map[string]any{}
	hostOf := map[string][]string{}
	count := 0
	for _, name := range names {
		for _, c := range hosts[name].Steps {
			if key, block := fleet.LoginOf(c); key != "" {
				logins[key] = block
				hostOf[key] = append(hostOf[key], name)
			}
		}
		count += min(1, len(hosts[name].Steps))
	}
	if count > 0 {
		s.Events.Step("connect", "connecting to "+english.Plural(count, "host of a circuit", "hosts of circuits"))
	}
	keys := tfhosts.SortedNames(logins)
	errs := make([]error, len(keys))
	tfhosts.All(len(keys), func(i int) {
		if address, err := s.Steps.Removals.Connect(ctx, logins[keys[i]]); err != nil {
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

func (s Selector) warnOfSkip(name, why string) {
	s.Events.Send(tfhosts.Event{Kind: tfhosts.EventWarning, Op: "skip", Node: name, Message: tfhosts.Printable("skipped" + why)})
}

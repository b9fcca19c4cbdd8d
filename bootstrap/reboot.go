package bootstrap

import (
	"context"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// VerbReboot is the verb "reboot". It taints the nodes whose reboot has failed.
func VerbReboot() tfhosts.Verb {
	return tfhosts.Verb{Name: "reboot", Tofu: []string{"taint"}, Writes: true, Selects: true}
}

// proposeReboots is the proposal of the verb "reboot". It has no plan, and needs nothing from the state.
func (r *run) proposeReboots(ctx context.Context, scope fleet.Scope) (*proposal.Proposal, error) {
	covered, _ := scope.Nodes(tfhosts.SortedNames(r.nodes))
	r.env.Events.Step("ask", "asking the hosts whether they need a reboot")
	if err := r.askHosts(ctx, covered); err != nil {
		return nil, err
	}
	p := r.session.ProposalOf(scope, &tofu.Planned{Covers: covered})
	p.Decisions = map[string]decide.Decision{}
	for _, name := range covered {
		wanted := decide.Wanted{Name: name, Settings: r.nodes[name].Settings}
		d := decide.Host(wanted, decide.Stored{Unknown: true}, r.survey.Facts(name), decide.Request{MayBeOff: r.loaded.Setup.MayBeOff(name, r.req.On)})
		p.Decisions[name] = d
		if d.Off {
			r.skipOff(name, d.Error)
			r.report.Skipped = append(r.report.Skipped, name)
		}
		r.addReboot(p, name)
	}
	return p, nil
}

// addReboot adds the reboot of a node to a proposal, if its decision has one.
func (r *run) addReboot(p *proposal.Proposal, name string) {
	settings := r.nodes[name].Settings
	isVerb := r.req.Verb.Name == "reboot"
	switch mode := decide.RebootMode(settings); {
	case p.Decisions[name].Reboot == "":
	case !settings.Local:
		p.AddReboot(name, mode, !isVerb)
	case isVerb, mode == decide.RebootAlways: // if only a setting finds that it needs one, status and the verdict say so
		r.report.OwnReboot = name
	}
}

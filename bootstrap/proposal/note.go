package proposal

import (
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Note is the part of a proposal that OpenTofu's plan does not have. A saved plan carries it, without encryption.
type Note struct {
	// Version is the version of tf-hosts that has made the plan.
	Version string      `json:"version"`
	Scope   fleet.Scope `json:"scope"`
	// State is the lineage and serial of the state, and Sources a hash of the files from which the systems are built.
	State   string  `json:"state"`
	Sources string  `json:"sources,omitempty"`
	Changes []Noted `json:"changes,omitempty"`
	// LacksHosts is set if the plan only writes the files without which the hosts cannot be planned.
	LacksHosts bool `json:"lacks_hosts,omitempty"`
	// Skipped are the hosts that are not in the scope because they did not answer, and Off the optional nodes among them.
	Skipped []string `json:"skipped,omitempty"`
	Off     []string `json:"off,omitempty"`
	// Goal, Rollout and NoWaves are the flags of the plan that decide how it is applied.
	Goal    string          `json:"goal,omitempty"`
	Rollout tfhosts.Rollout `json:"rollout,omitzero"`
	NoWaves bool            `json:"no_waves,omitempty"`
}

// Noted is a change outside the graph.
type Noted struct {
	Kind    Kind   `json:"kind"`
	Host    string `json:"host"`
	Address string `json:"address"`
	Action  string `json:"action,omitempty"`
	Digest  string `json:"digest,omitempty"`
}

// The actions of keys.
const (
	KeyDiffers   = "update"
	KeyMissing   = "create"
	KeyUnchecked = "check" // the host has not answered, or the last deploy of the key has failed
)

// Note returns the note for a saved plan.
func (p *Proposal) Note() Note {
	n := Note{Scope: p.Scope, State: p.State, Sources: p.Sources.Digest()}
	for _, c := range p.Changes {
		if !c.InGraph() && c.Kind != Contact { // only one working directory knows which machines are new
			n.Changes = append(n.Changes, Noted{Kind: c.Kind, Host: c.Host, Address: c.Address, Action: c.Action, Digest: c.Digest})
		}
	}
	return n
}

// CheckVersion refuses a plan of another version, which would ignore the fields that it does not know, such as a goal. A plan that was
// written to a pipe has no note.
func (n Note) CheckVersion(version string) error {
	if n.Version == "" || n.Version == version {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, "apply it with that version, or make a new plan",
		fmt.Errorf("the plan was saved by version %.40q of tf-hosts, but this is version %q; nothing was changed", n.Version, version))
}

// Digests returns the digest of each noted change of a kind, by host.
func (n Note) Digests(kind Kind) map[string]string {
	all := map[string]string{}
	for _, c := range n.Changes {
		if c.Kind == kind {
			all[c.Host] = c.Digest
		}
	}
	return all
}

// Check returns the changes outside the graph in which a proposal differs from the saved one. The state does not show that a colleague
// has rotated a key, and the plan would undo it. A key that a host has only lost is brought back.
func (n Note) Check(now *Proposal) (differing []Noted) {
	shown := map[string]Noted{}
	for _, c := range n.Changes {
		shown[c.Address] = c
	}
	for _, c := range now.Note().Changes {
		if was, wasShown := shown[c.Address]; !wasShown || !c.isWithin(was) {
			differing = append(differing, c)
		}
		delete(shown, c.Address)
	}
	for _, was := range n.Changes {
		_, isOmitted := shown[was.Address]
		isPromised := was.Kind == Machine || was.Kind == Key && was.Action != "" && slices.Contains(now.Plan.Covers, was.Host)
		if isOmitted && isPromised {
			differing = append(differing, was)
		}
	}
	return differing
}

func (c Noted) isWithin(shown Noted) bool {
	switch c.Kind {
	case Key: // the digest is "" if the source has failed
		sameContent := c.Digest == shown.Digest || c.Digest == "" || shown.Digest == ""
		return sameContent && (c.Action != KeyDiffers || shown.Action != "")
	case Reboot:
		return c.Digest == shown.Digest || shown.Digest == decide.RebootAlways
	}
	return c.Digest == shown.Digest
}

package state

import (
	"fmt"
	"path/filepath"
	"slices"

	"al.essio.dev/pkg/shellescape"
	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Place is where the state is when a verb begins.
type Place int

// The places of a state.
const (
	// OnBackend is the usual place.
	OnBackend Place = iota
	// NoBackend means that no backend exists yet. The first cycle of a bootstrap works on the local
	// file.
	NoBackend
	// Unmoved means that the state is in the local file, and the backend is ready for it.
	Unmoved
	// InFile means that the verb works on the local file, usually because the state was moved off the backend.
	InFile
)

// situation has the facts that decide where a verb works, and whether it is refused: what this
// machine knows, and what the backend returned.
type situation struct {
	bootstrap bool // BOOTSTRAP=1, state-migrate or state-restore
	ledger    *Ledger
	// local is the state in terraform.tfstate.
	local *api.Meta
	// marker is set if a local state was moved to the backend.
	marker bool
	// reachable is set if a state server answered, and backend is its state, if it has one.
	reachable bool
	backend   *api.Meta
	// ofLocal is how the local state relates to the one on the backend.
	ofLocal standing
	// wentBack is set if the state on the backend does not follow the one that this machine last saw there.
	wentBack bool
	// conflict refuses the verb, if the state of this machine and the one on the backend have diverged or are unrelated.
	conflict decision
	// gone is set if the server reports that it lost the state (410).
	gone bool
	// movedTo is where the state on the backend was moved to, if it is an old copy.
	movedTo string
	// nodes are in the state on the backend. They are nil if it could not be decrypted.
	nodes map[string]Node
	// unrelated is set if the state has nodes, but none of them are in the setup.
	unrelated bool
	// backendErr explains why no server answered.
	backendErr error
	// unsure is set if a state may exist although no server answered: tf-hosts could not ask the
	// node that would serve it, or the node serves a state at another address.
	unsure bool
}

// withBackend adds what the backend returned to a situation. ours are the nodes of the setup.
func (sit situation) withBackend(b *server, ours map[string]tfhosts.SetupNode) situation {
	sit.reachable = true
	sit.gone = b.gone
	sit.backend = nil
	sit.movedTo = b.movedTo()
	if meta, err := api.ParseMeta(b.body); err == nil { // there is one
		sit.backend = &meta
	}
	return sit.withNodes(b.body, ours)
}

// withNodes adds the nodes of the state on the backend to a situation.
func (sit situation) withNodes(body []byte, ours map[string]tfhosts.SetupNode) situation {
	sit.nodes, _ = Nodes(body) // it may be encrypted
	isOurs := func(name string) bool { _, ok := ours[name]; return ok }
	sit.unrelated = len(sit.nodes) > 0 && !slices.ContainsFunc(tfhosts.SortedNames(sit.nodes), isOurs)
	return sit
}

// Coverage is whether a state has the hosts of a run when the verb begins. If it does not have them, the address may be
// mistyped, and only their histories can tell.
type Coverage int

// The kinds of coverage.
const (
	// HasHosts is also for a state that was destroyed, or cannot be read.
	HasHosts Coverage = iota
	// LacksNodes means that the state has resources, but none of the nodes at their addresses.
	LacksNodes
	// IsNew means that there is no state yet.
	IsNew
)

func (sit situation) coverageOf(ours map[string]tfhosts.Node) Coverage {
	switch {
	case sit.local != nil:
		return HasHosts
	case sit.backend == nil && !sit.ledger.known():
		return IsNew
	case sit.backend == nil, sit.nodes == nil, len(sit.nodes) == 0 && sit.backend.Resources == 0:
		return HasHosts
	}
	for name, stored := range sit.nodes {
		if n, ok := ours[name]; ok && Endpoint(n) == Endpoint(stored.Triggers) {
			return HasHosts
		}
	}
	return LacksNodes
}

// IsUnused reports whether there is still no state, and no apply from this working directory has begun to change hosts.
func (s *State) IsUnused() bool {
	hasState := s.Coverage != IsNew || s.records.known() || s.Served() != nil
	return !hasState && !s.records.FirstApply
}

// hasLineage reports whether a lineage is that of the state here.
func (sit situation) hasLineage(lineage string) bool {
	return lineage != "" && (lineage == sit.ledger.State.Lineage || sit.backend != nil && lineage == sit.backend.Lineage)
}

// isInFile reports whether terraform.tfstate is the state, and not a copy of the one on the backend.
func (sit situation) isInFile() bool {
	switch {
	case sit.local == nil:
		// Cycle 1 was killed before it stored anything.
		run := sit.ledger.Run
		return !sit.marker && !sit.reachable && run != nil && run.Upstream == upstreamFile
	case sit.ledger.Mode == ModeDetached:
		return true
	case sit.marker:
		return false
	}
	return sit.ofLocal != included
}

// decision is where a verb works, or why it is refused.
type decision struct {
	place Place
	// notice is shown before the verb begins.
	notice string
	// lost is why a writing verb is refused with exit code 3. A reading verb shows it as a warning.
	lost string
	// hint says what to do about lost or unreachable. If it is empty, refuse chooses one.
	hint tfhosts.Hint
	// elsewhere is set if the state is not lost but at another address. Then reading verbs are refused, too.
	elsewhere bool
	// unreachable is set if the verb needs the backend, which does not answer (exit code 5).
	unreachable bool
}

// alreadyMoved is the decision for a local state that the backend has, too: it was moved there
// by a run that ended before it recorded this.
const alreadyMoved Place = -1

// decide is the table of all situations.
func decide(s situation) decision {
	switch {
	case s.movedTo != "":
		return decideMoved(s.movedTo)
	case s.ledger.MovedTo != "":
		return decideMoved(s.ledger.MovedTo)
	case s.ledger.Mode == ModeDetached:
		return decideDetached(s)
	case s.ledger.Sent != nil && !s.reachable: // the backend may have it: another first cycle would fork it
		return decision{unreachable: true}
	case s.local != nil && !s.marker:
		return decideLocal(s)
	case !s.reachable:
		if s.bootstrap && !s.unsure && !s.marker && !s.ledger.known() {
			return decision{place: NoBackend}
		}
		return decision{unreachable: true}
	}
	return decideBackend(s)
}

// carryOut returns the place of a decision, or the error that refuses the verb.
func (s *State) carryOut(sit situation, d decision) (Place, error) {
	if d.notice != "" {
		s.Events.Notice(d.notice)
	}
	switch {
	case d.lost != "" && s.Verb.Name == push && s.backend != nil: // one of the ways to fix it
		s.Events.Warn("state", d.lost)
		return OnBackend, nil
	case d.lost != "" && s.runsOnLostState(sit, d):
		s.isLost = true
		s.Events.Warn("state", d.lost)
		if sit.gone || sit.backend == nil && !sit.reachable {
			return 0, s.refuse(d)
		}
		return OnBackend, nil
	case d.lost != "" && s.AllowLost:
		if err := s.records.archive(s.dir.Run.RunID); err != nil {
			return 0, err
		}
		s.Events.Notice("continuing without the lost state: " + d.lost)
		switch {
		case s.backend != nil:
			return OnBackend, nil
		case s.Bootstrap:
			return NoBackend, nil
		}
		return 0, s.unreachableError(sit.backendErr, s.records.known())
	case d.lost != "":
		return 0, s.refuse(d)
	case d.unreachable && !s.Verb.Writes && sit.local != nil:
		s.Events.Notice("the backend does not answer; reading the local state")
		return InFile, nil
	case d.unreachable && d.hint != nil:
		return 0, tfhosts.WithExit(tfhosts.ExitUnreachable, d.hint, sit.backendErr)
	case d.unreachable:
		return 0, s.unreachableError(sit.backendErr, s.records.known())
	case d.place != alreadyMoved:
		return d.place, nil
	case s.Verb.Writes:
		return OnBackend, s.FinishMove()
	}
	return OnBackend, nil
}

// refuse returns the error of a lost state, with exit code 3.
func (s *State) refuse(d decision) error {
	return tfhosts.WithExit(tfhosts.ExitLostState, s.records.lostHint(d, s.backend.state()), fmt.Errorf("refusing to run %s: %s", s.Verb.Command(), d.lost))
}

// decideMoved refuses to use the old copy of a state that was moved away.
func decideMoved(to string) decision {
	hint := tfhosts.Say(SetupAdvice(to)).Advise("or move the state back", tfhosts.Cmd("state migrate", "--from", tfhosts.PlainAddress(to))).
		Advise("or, to use the old copy, apply once with", tfhosts.Variable("BOOTSTRAP_ALLOW_LOST_STATE"))
	if to == tfhosts.LocalState {
		to = "the machine of the person who moved it"
	}
	if filepath.IsAbs(to) {
		hint = tfhosts.Advise("use that setup file, or move the state here", tfhosts.Cmd("state migrate"))
	}
	return decision{elsewhere: true, lost: "the state was moved to " + to, hint: hint}
}

// decideLocal decides about a local state that was not moved to the backend yet.
func decideLocal(s situation) decision {
	switch {
	case !s.reachable && s.bootstrap:
		return decision{place: NoBackend, notice: "continuing cycle 1 with the local state"}
	case !s.reachable:
		return decision{unreachable: true}
	case s.gone:
		return decision{lost: "the backend lost its state, and this machine has a local one"}
	case s.backend == nil && s.bootstrap:
		return decision{place: Unmoved}
	case s.backend == nil:
		return decision{hint: migrateHint(), lost: fmt.Sprintf("the backend has no state, and this machine has a local one with serial %d that was never moved there", s.local.Serial)}
	}
	switch s.ofLocal {
	case included:
		return decision{place: alreadyMoved, notice: "the local state was already moved to the backend"}
	case ahead:
		if s.bootstrap {
			return decision{place: Unmoved}
		}
		return decision{hint: migrateHint(), lost: fmt.Sprintf("the state on the backend has serial %d, but the local one, which was never moved there, has %d", s.backend.Serial, s.local.Serial)}
	}
	return s.conflict
}

func migrateHint() tfhosts.Hint {
	return tfhosts.Advise("move it there", tfhosts.Cmd("state migrate"))
}

// decideBackend decides about a backend that answers, if no local state has to be moved to it.
func decideBackend(s situation) decision {
	last := s.ledger.State
	known := s.marker || s.ledger.known()
	switch {
	case s.gone:
		return decision{lost: "the backend lost its state (status 410)"}
	case s.backend == nil && known:
		return decision{lost: fmt.Sprintf("the backend has no state, but this machine last saw one there with serial %d and %s", last.Serial, english.Plural(last.Resources, "resource", ""))}
	case s.backend == nil:
		return decision{}
	case !known && s.unrelated:
		return decision{lost: "the state on the backend contains other nodes, but none from this setup"}
	case !known && s.bootstrap:
		return decision{notice: "another run has deployed this backend; using its state"}
	case !known || last.Lineage == "":
		return decision{}
	}
	switch {
	case s.backend.Lineage != last.Lineage:
		return decision{lost: fmt.Sprintf("the state on the backend has the lineage %s, but this machine last saw %s there", s.backend.Lineage, last.Lineage)}
	case s.wentBack:
		return s.conflict
	case s.backend.Resources == 0 && !s.backend.Encrypted && last.Resources > 0:
		return decision{notice: "the state on the backend has no resources any more: somebody destroyed them"}
	}
	return decision{}
}

// decideWentBack refuses a backend whose state does not follow the last known one, for example after a backup was restored. differences
// has the lines of comparison.differences.
func decideWentBack(stored, last api.Meta, differences string) decision {
	why := fmt.Sprintf("the backend has lost the state with serial %d that this machine last saw there, and now has another one with serial %d", last.Serial, stored.Serial)
	if stored.Serial < last.Serial {
		why = fmt.Sprintf("the state on the backend went back to serial %d, but this machine last saw %d there", stored.Serial, last.Serial)
	}
	return decision{
		lost: why + differences,
		hint: tfhosts.Advise("to add what the backend has lost", tfhosts.Cmd("state restore")).
			Advise("if nothing that you need is missing, apply once with", tfhosts.Variable("BOOTSTRAP_ALLOW_LOST_STATE")),
	}
}

// decideDetached decides about a state that was moved off the backend, which may still have an old
// copy.
func decideDetached(s situation) decision {
	switch {
	case s.ofLocal == diverged, s.ofLocal == unrelated:
		return s.conflict
	case s.ofLocal == included: // a destroy was killed before it did anything
		return decision{place: alreadyMoved, notice: "the backend has everything that was moved to this machine; using the backend again"}
	case !s.bootstrap:
		return decision{place: InFile}
	case s.local == nil:
		return decision{lost: "the state was moved from the backend to this machine, but the local copy is missing"}
	case !s.reachable:
		return decision{place: NoBackend, notice: "deploying the backend again, with the state that was moved to this machine"}
	case s.gone, s.backend == nil:
		return decision{place: Unmoved}
	}
	return decision{place: Unmoved, notice: "replacing the old copy of the state on the backend"}
}

// runsOnLostState reports whether the verb may run although the state is lost. Verbs that only read
// may, and also verbs that change a state where there is none (spec 004, edge cases). An apply would
// start a new state and hide the loss, and a script would take the exit code 2 of a plan as a reason
// to deploy everything again.
func (c Config) runsOnLostState(sit situation, d decision) bool {
	if d.elsewhere {
		return c.Verb.Name == forceUnlock
	}
	switch c.Verb.Name {
	case "plan":
		return !c.ExitCodeMatters || c.AllowLost
	case "drift": // it would compare nothing, and succeed
		return c.AllowLost
	case forceUnlock: // writes no state
		return true
	case "apply", "import", "refresh", "reboot", migrate:
		return false
	}
	return !c.Verb.Writes || !c.AllowLost && sit.reachable && !sit.gone && sit.backend == nil
}

// lostHint returns what to do about a lost state, if the backend has the state stored.
func (r *records) lostHint(d decision, stored []byte) tfhosts.Hint {
	if d.hint != nil {
		return d.hint
	}
	if stored == nil {
		return PasswordHint(r.Address).Advise("restore the last known state", tfhosts.Cmd("state restore")).
			Advise("or, to start with a new state, apply once with", tfhosts.Variable("BOOTSTRAP_ALLOW_LOST_STATE"))
	}
	if !r.known() {
		return tfhosts.Advise("check the address (http_backend, TF_HTTP_ADDRESS); to use that state, apply once with", tfhosts.Variable("BOOTSTRAP_ALLOW_LOST_STATE"))
	}
	path := r.journal.dir
	if last, err := r.lastKnown(); err == nil {
		path = last.path
	}
	hint := tfhosts.Advise("compare "+shellescape.Quote(path)+" with the output of", tfhosts.Cmd("state pull"))
	return hint.Advise("to continue with the one on the backend, apply once with", tfhosts.Variable("BOOTSTRAP_ALLOW_LOST_STATE"))
}

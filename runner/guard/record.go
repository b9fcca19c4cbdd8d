package guard

import (
	"context"
	_ "embed" // the script
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// record describes an activation on the host, which may still be running.
type record struct {
	name   string
	state  string // see Outcome
	phase  string
	action string
	system string
}

// RecordFile returns the path of a record on the disk of its host, for a hint.
func RecordFile(name string) string { return "/nix/var/tf-hosts-run." + tfhosts.PlainOr(name, "NAME") }

// SavedLog is the log of the last activation that has ended; see release.sh.
const SavedLog = "/var/log/tf-hosts/activation.log"

// LogFile returns the path of the log that belongs to a record, for a hint.
func LogFile(name string) string {
	return "/run/tf-hosts-run." + tfhosts.PlainOr(name, "NAME") + "/log"
}

func parseRecords(lines []string) []record {
	var all []record
	for _, line := range lines {
		if f := strings.Fields(line); len(f) == 5 {
			all = append(all, record{name: f[0], state: f[1], phase: f[2], action: f[3], system: f[4]})
		}
	}
	return all
}

// ending reports whether an activation without a result changes the host until it ends, and no
// longer waits for a confirmation.
func (r record) ending() bool {
	return r.state == "gone" || r.state == "booted" || r.state == "alive" && slices.Contains([]string{"set", "boot", "committed", "back", "back-boot"}, r.phase)
}

// tries reports whether the host has booted the wanted system on trial, and waits for a deployer.
func (r record) tries(want system.Wanted) bool {
	return r.state == "booted" && r.system == want.Path && (want.Goal == system.Switch || want.Goal == system.Boot)
}

// underWay returns the record of an activation of the same system that is waiting for a
// confirmation, or has not reached that point yet.
func underWay(a Activation) string {
	for _, r := range parseRecords(a.Earlier) {
		if r.tries(a.Wanted) || r.state == "alive" && !r.ending() && a.Goal == system.Switch && r.action == a.Goal && r.system == a.Path {
			return r.name
		}
	}
	return ""
}

// FinishEarlier waits until the activations that earlier deploys left unfinished have ended, and
// reports how. It returns true if the host may have changed since the records were listed.
//
// It does not wait for an activation that needs a confirmation: Activate confirms it, or the
// host ends it before it begins the next one. A trial boot is rolled back, unless Activate can take it over.
func FinishEarlier(ctx context.Context, h *host.Host, want system.Wanted, earlier []string) (changed bool, err error) {
	unread := false
	for _, r := range parseRecords(earlier) {
		if r.state == "ended" {
			unread = true
		}
		if !r.ending() || r.tries(want) && len(h.Keys) == 0 {
			continue
		}
		changed = true
		unread = true
		o := Outcome{Record: r.name}
		limit := 4*h.Limits.Activate + 2*h.Limits.Connect + h.Limits.Command
		if err := o.await(ctx, h, "record.settle", limit, "", nil); err != nil {
			return true, err
		}
		if o.state == "gone" {
			h.Warn("record.settle", "an earlier activation was interrupted, and the host cannot finish it; to see its record, which you can then remove: "+
				h.SSHRoot("cat "+RecordFile(r.name)).String())
		}
	}
	if unread {
		err = h.Step(ctx, "record.read", h.Limits.Command, func(ctx context.Context) error {
			return release(ctx, h, "", Settled{})
		})
	}
	return changed, err
}

// Settled is what the deployer has found after an activation.
type Settled struct {
	// Rooted: the new system needs no garbage collector root, because the profile is one.
	Rooted bool
	// Judged ends the mark of the activation as unchecked. It may be nil.
	Judged *Judgement
}

//go:embed release.sh
var releaseBody string

// Release removes the record of an activation that has ended. If that fails, a later deploy
// removes it.
func Release(ctx context.Context, h *host.Host, record string, s Settled) {
	err := h.Step(ctx, "root.release", h.Limits.Command, func(ctx context.Context) error {
		return release(ctx, h, record, s)
	})
	if err != nil {
		h.Warn("root.release", "the record of the activation could not be removed from the host; a later deploy removes it: "+err.Error())
	}
}

// release removes the record and all others that nobody reads, and reports what the others say.
func release(ctx context.Context, h *host.Host, record string, s Settled) error {
	word := map[bool]string{true: "yes", false: "no"}
	args := []string{record, h.ID, word[s.Rooted]}
	if s.Judged != nil {
		args = append(args, s.Judged.args()...)
	}
	answer, err := h.Ask(ctx, system.RecordFunctions+"\n"+judgedFunctions+releaseBody, nil, args...)
	if err != nil {
		return err
	}
	facts, err := answer.Facts()
	for _, fact := range facts {
		switch fact.Key {
		case "unsaved":
			h.Warn("root.release", "the log of the activation could not be saved in "+fact.Value)
		case "superseded":
			h.Warn("record.read", "closed the record of the interrupted activation "+fact.Value)
		case "left":
			h.Notice("record.read", "the result of an earlier activation, which no run has read yet: "+fact.Value)
		}
	}
	return err
}

// IsActivating reports whether one of the records that system.Observe has found belongs to an activation that still runs.
func IsActivating(records []string) bool {
	return slices.ContainsFunc(parseRecords(records), func(r record) bool { return r.state == "alive" })
}

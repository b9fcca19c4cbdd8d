package tfhosts

import (
	"slices"
	"strconv"
	"strings"
	"time"
)

// Origin says where a run comes from. Each host that the run changes stores it in its history.
type Origin struct {
	// Run is the ID of the run, for "tf-hosts rollback --before". It is the time at which the run got its lock, so a later run has a greater one.
	Run string `json:"run,omitempty"`
	// Version is the version of tf-hosts, such as 0.1.0.
	Version string `json:"version,omitempty"`
	// Also describes the keys, steps and resources that the run was to change besides systems, or is "". A rollback cannot undo those.
	Also string `json:"also,omitempty"`
	// Who is USER@HOST, or the user who started a CI job. Link is the address of that job.
	Who  string `json:"who,omitempty"`
	Link string `json:"link,omitempty"`
	// Commit is HEAD of the Git repository of the setup, or "" if there is none. Dirty means that tracked files differed.
	Commit string `json:"commit,omitempty"`
	Dirty  bool   `json:"dirty,omitempty"`
	// Tree is the hash of the files of Commit, which a squash merge or a new message does not change.
	Tree string `json:"tree,omitempty"`
	// State is the address of a shared state without credentials, or "" for a local one.
	State string `json:"state,omitempty"`
	// Stateless means that the run has used no state at all, as "tf-hosts run" does.
	Stateless bool `json:"stateless,omitempty"`
	// Group is the group of "tf-hosts all", which has its own state next to that address.
	Group string `json:"group,omitempty"`
}

// IsSameCommit reports whether two runs come from one commit, both without uncommitted changes.
func (o Origin) IsSameCommit(other Origin) bool {
	areClean := !o.Dirty && !other.Dirty
	return areClean && o.Commit != "" && o.Commit == other.Commit
}

// NewRun returns the ID of a run that begins to change hosts now: the milliseconds since 1970 in base 36. It has eight characters until 2059.
func NewRun() string { return strconv.FormatInt(time.Now().UnixMilli(), 36) }

// TimeOfRun returns the time in the ID of a run, by the clock of its deployer. It returns false if id is not such an ID.
func TimeOfRun(id string) (time.Time, bool) {
	millis, err := strconv.ParseUint(id, 36, 63)
	return time.UnixMilli(int64(millis)).UTC(), err == nil && len(id) == 8 && id == strings.ToLower(id)
}

// EntryKind is what an entry of a history was to change. Later versions may write other kinds.
type EntryKind string

// The kinds of entries.
const (
	EntryDeploy   EntryKind = "deploy"   // a system from the setup, with its keys
	EntryRollback EntryKind = "rollback" // an earlier system, by "tf-hosts rollback"
	EntryKeys     EntryKind = "keys"     // only keys
	EntryReboot   EntryKind = "reboot"   // a boot into a system that the host already had
	EntryTest     EntryKind = "test"     // a system until the next boot
	EntrySteps    EntryKind = "steps"    // the steps of circuits
)

// HistoryEntry is an entry in the history of a host. The host may lie, so a history can inform or stop a run, but never
// chooses what is deployed.
type HistoryEntry struct {
	Origin
	// Time is when the change began, by the clock of the host.
	Time time.Time `json:"time,omitzero"`
	// Kind is deploy, rollback, keys, reboot, test or steps.
	Kind EntryKind `json:"kind,omitempty"`
	// System is the store path that was activated, and Before the one that ran until then. Identity is the config identity
	// of System; only a deploy has one. All are empty for the steps of circuits.
	System   string `json:"system,omitempty"`
	Before   string `json:"before,omitempty"`
	Identity string `json:"identity,omitempty"`
	// Keys are the paths of the keys that the node had in this run.
	Keys []string `json:"keys,omitempty"`
	// Verdict is the result as far as the host knows it, or "incomplete" for steps whose apply failed. A later deploy changes "degraded" to
	// "recovered" if it finds the units well.
	// It is empty while the change is running, or if it was cut off.
	Verdict Status `json:"verdict,omitempty"`
	// Tolerated means that a degraded node counted as a success because of on_degraded = "warn".
	Tolerated bool `json:"tolerated,omitempty"`
}

// Is reports whether the entry has one of some kinds.
func (e HistoryEntry) Is(kinds ...EntryKind) bool { return slices.Contains(kinds, e.Kind) }

// IsUnknown reports whether the entry has a kind or a verdict that this version does not write. Such an entry is never a failure, and is
// never rolled back.
func (e HistoryEntry) IsUnknown() bool {
	_, hasCode := statusCodes()[e.Verdict]
	knowsVerdict := hasCode || e.Verdict == "" || e.Verdict == Incomplete
	return !knowsVerdict || !e.Is(EntryDeploy, EntryRollback, EntryKeys, EntryReboot, EntryTest, EntrySteps)
}

// Undone reports whether a node was the same after the entry as before it. If a host of a circuit rolls back, it undoes only
// the steps that can break the login.
func (e HistoryEntry) Undone() bool {
	return e.System != "" && (e.Verdict == RolledBack || e.Verdict == CheckRefused || e.Verdict == Locked || e.Verdict == NotStarted)
}

// Explains reports whether the entry is about the systems that a node has. If it is not, something else has changed the node
// since, such as nixos-rebuild.
func (e HistoryEntry) Explains(running, profile string) bool {
	return e.System == running || e.Verdict == RebootPending && e.System == profile
}

// HostHistory is a host in the result of "tf-hosts history".
type HostHistory struct {
	// Host is the name of a node, or of a host in a circuit. Only the second has an Address.
	Host    string `json:"host"`
	Address string `json:"address,omitempty"`
	// Entries are sorted by time, oldest first.
	Entries []HistoryEntry `json:"entries"`
	// Generations has the profile of a node: running, current, and a list with the number, system and time of each generation.
	Generations Generations `json:"generations,omitzero"`
	// Error is why the host could not be asked.
	Error string `json:"error,omitempty"`
}

// LastEntry returns the newest entry of a history that matches, or nil.
func LastEntry(history []HistoryEntry, matches func(HistoryEntry) bool) *HistoryEntry {
	for i, e := range slices.Backward(history) {
		if matches(e) {
			return &history[i]
		}
	}
	return nil
}

// EntriesBefore returns the part of a history before one of its elements, or nil if e points elsewhere.
func EntriesBefore(history []HistoryEntry, e *HistoryEntry) []HistoryEntry {
	for i := range history {
		if &history[i] == e {
			return history[:i]
		}
	}
	return nil
}

// DeployOf returns the newest deploy of the system with a config identity that the host has not undone, or nil.
func (o Observed) DeployOf(identity string) *HistoryEntry {
	return LastEntry(o.History, func(e HistoryEntry) bool {
		return e.Identity == identity && identity != "" && e.System != "" && e.Is(EntryDeploy) && !e.Undone()
	})
}

// Runs reports whether a deploy of the system with a config identity has succeeded, and the host is still as that has left it.
func (o Observed) Runs(identity string) bool {
	e := o.DeployOf(identity)
	hasSucceeded := e != nil && (e.Verdict == Deployed || e.Verdict == Unchanged || e.Tolerated)
	isFinal := !o.OnTrial && !o.Unchecked
	return hasSucceeded && isFinal && e.System == o.Running && e.System == o.Profile
}

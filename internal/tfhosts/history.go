package tfhosts

import (
	"slices"
	"time"
)

// Origin says where a run comes from. Each host that the run changes stores it in its history.
type Origin struct {
	// Run is the same on all hosts of a run. It begins with the time of the deployer, so a later run has a greater one.
	Run string `json:"run,omitempty"`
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
	// Group is the group of "tf-hosts all", which has its own state next to that address.
	Group string `json:"group,omitempty"`
}

// HistoryEntry is an entry in the history of a host. The host may lie, so a history can inform or stop a run, but never
// chooses what is deployed.
type HistoryEntry struct {
	Origin
	// Time is when the change began, by the clock of the host.
	Time time.Time `json:"time,omitzero"`
	// Rollback means that "tf-hosts rollback" made the change.
	Rollback bool `json:"rollback,omitempty"`
	// OnlyKeys means that the run left the system alone, and deployed only keys. Test means that the system was activated
	// with the goal "test". Neither changes what the state has for the node, and neither has an Identity.
	OnlyKeys bool `json:"only_keys,omitempty"`
	Test     bool `json:"test,omitempty"`
	// OnlyReboot means that the run rebooted the host into a system that it already had. It has no Identity either.
	OnlyReboot bool `json:"only_reboot,omitempty"`
	// System is the store path that was activated, and Before the one that ran until then. Identity is the config identity
	// of System; a rollback has none. All are empty for the steps of circuits.
	System   string `json:"system,omitempty"`
	Before   string `json:"before,omitempty"`
	Identity string `json:"identity,omitempty"`
	// Keys are the paths of the keys that the node had in this run, one on each line.
	Keys string `json:"keys,omitempty"`
	// Verdict is the result as far as the host knows it, or "incomplete" for steps whose apply failed. A later deploy changes "degraded" to
	// "recovered" if it finds the units well.
	// It is empty while the change is running, or if it was cut off.
	Verdict Status `json:"verdict,omitempty"`
	// Tolerated means that a degraded node counted as a success because of on_degraded = "warn".
	Tolerated bool `json:"tolerated,omitempty"`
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

// LastChange returns the newest entry that the host has not undone, or the zero entry. A reboot is not a change.
func LastChange(history []HistoryEntry) HistoryEntry {
	if e := LastEntry(history, func(e HistoryEntry) bool { return !e.Undone() && !e.OnlyReboot }); e != nil {
		return *e
	}
	return HistoryEntry{}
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
	for _, e := range slices.Backward(history) {
		if matches(e) {
			return &e
		}
	}
	return nil
}

// DeployOf returns the newest deploy of the system with a config identity that the host has not undone, or nil.
func (o Observed) DeployOf(identity string) *HistoryEntry {
	return LastEntry(o.History, func(e HistoryEntry) bool {
		return e.Identity == identity && identity != "" && e.System != "" && !e.Rollback && !e.Undone()
	})
}

// Runs reports whether a deploy of the system with a config identity has succeeded, and the host is still as that has left it.
func (o Observed) Runs(identity string) bool {
	e := o.DeployOf(identity)
	hasSucceeded := e != nil && (e.Verdict == Deployed || e.Verdict == Unchanged || e.Tolerated)
	return hasSucceeded && e.System == o.Running && e.System == o.Profile && !o.OnTrial
}

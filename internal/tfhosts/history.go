package tfhosts

import "time"

// Origin says where a run comes from. Each host that the run changes stores it in its history.
type Origin struct {
	// Who is USER@HOST, or the user who started a CI job. Link is the address of that job.
	Who  string `json:"who,omitempty"`
	Link string `json:"link,omitempty"`
	// Commit is HEAD of the Git repository of the setup, or "" if there is none. Dirty means that tracked files differed.
	Commit string `json:"commit,omitempty"`
	Dirty  bool   `json:"dirty,omitempty"`
	// State is the address of a shared state without credentials, or "" for a local one.
	State string `json:"state,omitempty"`
}

// HistoryEntry is an entry in the history of a host. The host may lie, so a history can inform or stop a run, but never
// chooses what is deployed.
type HistoryEntry struct {
	Origin
	// Time is when the change began, by the clock of the host.
	Time time.Time `json:"time"`
	// Rollback means that "tf-hosts rollback" made the change.
	Rollback bool `json:"rollback,omitempty"`
	// System is the store path that was activated, and Before the one that ran until then. Identity is the config identity
	// of System. All are empty for the steps of circuits.
	System   string `json:"system,omitempty"`
	Before   string `json:"before,omitempty"`
	Identity string `json:"identity,omitempty"`
	// Verdict is the result as far as the host knows it. It is empty while the change is running, or if it was cut off.
	Verdict Status `json:"verdict,omitempty"`
}

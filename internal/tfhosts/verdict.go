package tfhosts

import (
	"fmt"
	"time"
)

// Status is the result of deploying a node.
type Status string

// The results of deploying a node. The first six are successes.
const (
	// Unchanged: the host already runs the system, so nothing was done.
	Unchanged Status = "unchanged"
	// Deployed: the host runs the new system.
	Deployed Status = "deployed"
	// Restored: "tf-hosts rollback" has activated an earlier system.
	Restored Status = "restored"
	// Installed: tf-hosts has erased the disks and installed NixOS, and the host runs the new system.
	Installed Status = "installed"
	// RebootPending: the new system starts with the next boot.
	RebootPending Status = "reboot_pending"
	// DryRun: tf-hosts only listed what an activation would do. Nothing was changed.
	DryRun Status = "dry_run"
	// Unreachable: tf-hosts could not connect to the host, or lost the connection.
	Unreachable Status = "unreachable"
	// AuthFailed: the host refused the login or the sudo command.
	AuthFailed Status = "auth_failed"
	// HostKeyChanged: the host key is not the one that was pinned or seen before.
	HostKeyChanged Status = "host_key_changed"
	// Locked: another activation is running on the host.
	Locked Status = "locked"
	// BuildFailed: the system could not be built.
	BuildFailed Status = "build_failed"
	// CopyFailed: the system could not be copied completely, for example because the disk
	// is full.
	CopyFailed Status = "copy_failed"
	// CheckRefused: a health check failed before the activation, a key could not be read, the new system has
	// another host name, the old one is unknown, the new one cannot be activated without a reboot, or the disks may not be erased. Nothing was changed.
	CheckRefused Status = "check_refused"
	// Timeout: a step exceeded its time limit.
	Timeout Status = "timeout"
	// Degraded: the new system runs, but a unit or a health check failed.
	Degraded Status = "degraded"
	// RolledBack: the activation failed, and the host returned to the system that ran before it.
	RolledBack Status = "rolled_back"
	// RollbackFailed: the host could not return to the system that ran before.
	RollbackFailed Status = "rollback_failed"
	// NotStarted: the run was interrupted or had stopped before the host's turn. Nothing was changed.
	NotStarted Status = "not_started"
	// InstallFailed: the installation of NixOS has begun, but the host has not booted the new system. Its disks may be erased.
	InstallFailed Status = "install_failed"
)

// The results that only hosts of circuits have. They can also be Deployed, Degraded, Unreachable, RolledBack or NotStarted.
const (
	// StepFailed: a step or a handler failed on the host.
	StepFailed Status = "failed"
	// Incomplete: some steps have run, but the apply failed elsewhere or was interrupted. Handlers may still be due.
	Incomplete Status = "incomplete"

	// Recovered: only in a history. It was degraded, but a later deploy has found its units well.
	Recovered Status = "recovered"
)

// StepCount has the changes that a plan had for a host of a circuit, and how many of them are done.
type StepCount struct {
	Steps        int `json:"steps"`
	StepsDone    int `json:"steps_done"`
	Handlers     int `json:"handlers"`
	HandlersDone int `json:"handlers_done"`
	// NotRun counts the commands among the done steps that have not run, because their conditions were met.
	NotRun int `json:"not_run,omitempty"`
}

// Add counts a step or a handler.
func (c *StepCount) Add(isHandler, isDone bool) {
	planned, done := &c.Steps, &c.StepsDone
	if isHandler {
		planned, done = &c.Handlers, &c.HandlersDone
	}
	if *planned++; isDone {
		*done++
	}
}

// statusCodes returns the exit codes of "tf-hosts run".
func statusCodes() map[Status]int {
	return map[Status]int{
		Unchanged: 0, Deployed: 0, Restored: 0, Installed: 0, RebootPending: 0, DryRun: 0, Recovered: 0,
		Unreachable: 10, AuthFailed: 11, HostKeyChanged: 12, Locked: 13,
		BuildFailed: 14, CopyFailed: 15, CheckRefused: 16, Timeout: 17,
		Degraded: 18, RolledBack: 19, RollbackFailed: 20, NotStarted: 21, InstallFailed: 22,
	}
}

// Statuses returns all results in the order of their exit codes.
func Statuses() []Status {
	return []Status{
		Unchanged, Deployed, Restored, Installed, RebootPending, DryRun, Unreachable, AuthFailed, HostKeyChanged, Locked,
		BuildFailed, CopyFailed, CheckRefused, Timeout, Degraded, RolledBack, RollbackFailed, NotStarted, InstallFailed,
	}
}

// ExitCode returns the exit code of "tf-hosts run": 0, or 10 to 22.
func (s Status) ExitCode() int {
	code, ok := statusCodes()[s]
	if !ok {
		return ExitFailed
	}
	return code
}

// Verdict describes what a run has done to a node, and what was checked on the host. It is
// an entry of verdict.json.
type Verdict struct {
	// Node is the name of the node, Status the result.
	Node   string `json:"node"`
	Status Status `json:"status"`
	// Code is the exit code of "tf-hosts run".
	Code int `json:"exit_code"`
	// Message describes what happened, and Hint what to do.
	Message string `json:"message,omitempty"`
	Hint    Hint   `json:"hint,omitempty"`
	// OldPath and NewPath are the systems that ran before and after the deploy. Generation is
	// the number of the profile.
	OldPath    string `json:"old_path,omitempty"`
	NewPath    string `json:"new_path,omitempty"`
	Generation int    `json:"generation,omitempty"`
	// Specialisation is the name of the specialisation of NewPath that the host runs, if it runs one.
	Specialisation string `json:"specialisation,omitempty"`
	// FailedUnits lists the units that failed because of this deploy.
	FailedUnits []string `json:"failed_units,omitempty"`
	// RestartedUnits lists the units that the activation has started, restarted or reloaded.
	RestartedUnits []string `json:"restarted_units,omitempty"`
	// Health has the results of the health checks.
	Health []HealthResult `json:"health,omitempty"`
	// Rollback means that "tf-hosts rollback" activated the system, not a deploy.
	Rollback bool `json:"rollback,omitempty"`
	// OnlyKeys means that the run has only updated the keys of the node.
	OnlyKeys bool `json:"only_keys,omitempty"`
	// OnlyReboot means that the run was to reboot the host, without deploying a system.
	OnlyReboot bool `json:"only_reboot,omitempty"`
	// Tolerated means that the node counts as a success because of on_degraded = "warn", or because it is optional and does not answer.
	Tolerated bool `json:"tolerated,omitempty"`
	// Steps is set only for a host of a circuit. It counts the planned steps and handlers, and how many are done.
	Steps *StepCount `json:"steps,omitempty"`
	// OfNode means that these steps are on a host that is also a node.
	OfNode bool `json:"-"`
	// Log has the last lines of the activation, or the complete output of a dry run.
	Log []string `json:"log,omitempty"`
	// Unit is the systemd unit that activated the system.
	Unit string `json:"unit,omitempty"`
	// Seconds has the duration of each step: build, connect, observe, copy, check, activate,
	// confirm, health, verify, reboot, install. watch is the wait for its services and jobs.
	Seconds map[string]float64 `json:"seconds,omitempty"`
	// BytesCopied is what this machine has sent of the system, after compression.
	BytesCopied int64 `json:"bytes_copied,omitempty"`
	// BytesArrived is the unpacked size of the store paths that the host has got, from this machine or from its binary caches.
	BytesArrived int64     `json:"bytes_arrived,omitempty"`
	Started      time.Time `json:"started,omitzero"`
	Ended        time.Time `json:"ended,omitzero"`
}

// IsError reports whether the node did not get what the run wanted, for any reason. Only some errors are failures; see IsFailure.
func (v Verdict) IsError() bool { return v.ExitCode() != 0 }

// IsActivated reports whether a deploy or a rollback has succeeded with a change.
func (v Verdict) IsActivated() bool { return v.Status == Deployed || v.Status == Restored }

// IsFailure reports whether the node has failed after its activation, reboot or installation began. Only such a failure is evidence against a
// release; a host that is down, or a system that does not build, is not.
func (v Verdict) IsFailure() bool {
	switch v.Status {
	case Degraded, RolledBack, RollbackFailed, InstallFailed:
		return v.IsError()
	case Unreachable, AuthFailed, HostKeyChanged, Timeout:
		return v.Unit+v.OldPath != "" && v.NewPath == "" // nobody knows what it runs now
	}
	return false
}

// ExitCode returns the exit code of "tf-hosts run".
func (v Verdict) ExitCode() int {
	if v.Tolerated {
		return ExitOK
	}
	return v.Status.ExitCode()
}

// Result returns the status for a person.
func (v Verdict) Result() string {
	if v.Tolerated && v.Status == Unreachable {
		return "skipped"
	}
	if v.OnlyKeys && v.Status == Deployed {
		return "keys deployed"
	}
	if v.OnlyReboot && v.Status == Deployed {
		return "rebooted"
	}
	return string(v.Status)
}

// Title returns the name of the host for a person. For the steps on a node, "deployed" must not look like a new system.
func (v Verdict) Title() string {
	if v.OfNode {
		return v.Node + " (steps)"
	}
	return v.Node
}

// String returns the verdict in one line.
func (v Verdict) String() string {
	if v.Message == "" {
		return fmt.Sprintf("%s: %s", v.Title(), v.Result())
	}
	return fmt.Sprintf("%s: %s: %s", v.Title(), v.Result(), v.Message)
}

// Untouched returns the verdict of a node on which nothing was done.
func Untouched(node string, status Status, message string, hint Hint) Verdict {
	now := time.Now()
	return Verdict{Node: node, Status: status, Code: status.ExitCode(), Message: message, Hint: hint, Started: now, Ended: now}
}

// Dropped is the verdict of a node whose deploy did not begin.
func Dropped(node string) Verdict {
	return Untouched(node, NotStarted, "interrupted before its deploy began", Say("run the same command again"))
}

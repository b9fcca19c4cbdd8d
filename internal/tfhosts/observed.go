package tfhosts

import (
	"fmt"
	"time"
)

// Observed is what the host of a node reports.
type Observed struct {
	Node string `json:"node"`
	// Running, Profile, Default and Booted are the store paths of the running system, the
	// profile, the boot default and the system that the host has booted. Default is empty if
	// there is no boot loader.
	Running    string `json:"running,omitempty"`
	Profile    string `json:"profile,omitempty"`
	Default    string `json:"default,omitempty"`
	Booted     string `json:"booted,omitempty"`
	Generation int    `json:"generation,omitempty"`
	// Specialisation is the name of the specialisation of Running that the host runs, if it runs one.
	Specialisation string `json:"specialisation,omitempty"`
	// HostNames are the names that the systems of the host declare.
	HostNames []string `json:"-"`
	// Foreign are the systems of the host that "replace_unknown": false protects.
	Foreign []string `json:"-"`
	// Since is when the running system was activated, BootedAt when the host started. Both
	// use the host's clock.
	Since    time.Time `json:"since,omitzero"`
	BootedAt time.Time `json:"booted_at,omitzero"`
	// NeedsReboot means that the host needs a reboot. RebootFor lists why: "staged system" if the profile waits for the next
	// boot, and the parts of the profile that differ from the booted system, such as kernel, initrd or kernel-params.
	NeedsReboot bool     `json:"needs_reboot,omitempty"`
	RebootFor   []string `json:"reboot_for,omitempty"`
	// OpenRecord means that an activation was interrupted. The next deploy completes it or rolls it back, unless somebody has switched the host since.
	OpenRecord bool `json:"open_record,omitempty"`
	// OnTrial means that the host has booted a system on trial, and returns to the old one unless tf-hosts confirms it.
	OnTrial     bool     `json:"on_trial,omitempty"`
	FailedUnits []string `json:"failed_units,omitempty"`
	// Keys are the keys that differ from the setup, or could not be checked.
	Keys []KeyChange `json:"keys,omitempty"`
	// BrokenUnits are those of FailedUnits that a deploy has broken, and that have not recovered since.
	BrokenUnits []string `json:"broken_units,omitempty"`
	// Unchecked means that no run has judged the units since the last change, because its deployer has died or is still at work. The next apply does.
	Unchecked bool `json:"unchecked,omitempty"`
	// Inhibitors is the text of the switch inhibitors of the running system, or "".
	Inhibitors string `json:"-"`
	// ScriptFailed means that the activation script of the running system has failed.
	ScriptFailed bool `json:"-"`
	// Last is the last change in the history of the host: who deployed which commit. It is empty if another tool has
	// changed the system since.
	Last HistoryEntry `json:"last,omitzero"`
	// History is the history of the host, oldest first.
	History []HistoryEntry `json:"-"`
	// Status is the reason why the host could not be checked: unreachable, auth_failed,
	// host_key_changed or timeout. It is empty if the check worked.
	Status Status `json:"error_kind,omitempty"`
	// NoAnswer means that nothing answers at the address of the host, whether it is optional or not.
	NoAnswer bool `json:"-"`
	// IsSilent is set if the login has ended with a time-out, so that a second attempt would cost as much time.
	IsSilent bool `json:"-"`
	// Error and Hint explain Status.
	Error string `json:"error,omitempty"`
	Hint  Hint   `json:"hint,omitempty"`
}

// Condition describes a node in one word. The help of "tf-hosts status" explains each.
type Condition string

// The conditions.
const (
	ConditionOK            Condition = "ok"
	ConditionPending       Condition = "pending"
	ConditionRebootPending Condition = "reboot_pending"
	ConditionDrifted       Condition = "drifted"
	ConditionDegraded      Condition = "degraded"
	ConditionFailed        Condition = "failed"
	ConditionRestored      Condition = "restored"
	ConditionTainted       Condition = "tainted"
	ConditionOnTrial       Condition = "on_trial"
	ConditionOff           Condition = "off"
	ConditionUnreachable   Condition = "unreachable"
	ConditionUnknown       Condition = "unknown"
)

// ExitCode returns the exit code of status and drift for a node: 0, 2 or 6.
func (o NodeStatus) ExitCode() int {
	if o.Condition == ConditionDegraded && o.Tolerated {
		return ExitOK
	}
	switch o.Condition {
	case ConditionOK, ConditionOff, ConditionPending, ConditionRebootPending:
		return ExitOK
	case ConditionUnreachable, ConditionUnknown:
		return ExitNodesFailed
	}
	return ExitChanges
}

// The values of NodeStatus.Reason and Diff.Reason.
const (
	ReasonFailed      = "failed"
	ReasonRolledBack  = "rolled_back"
	ReasonRestored    = "restored"
	ReasonInterrupted = "interrupted"
	ReasonTainted     = "tainted"
	ReasonRequested   = "requested"
	ReasonDrifted     = "drifted"
)

// NodeStatus is what a node runs, and how that differs from the last deploy. It is a row of "tf-hosts status".
type NodeStatus struct {
	Observed
	// Condition is the word in the column STATE.
	Condition Condition `json:"condition"`
	// Group is the group whose state has the node, if you deploy with "tf-hosts all".
	Group string `json:"group,omitempty"`
	// Deployed is the system that was deployed last, if the state contains it. Pending is the
	// system in the setup, if it is a different one: a store path or a derivation.
	Deployed string `json:"deployed,omitempty"`
	Pending  string `json:"pending,omitempty"`
	// Tainted means that the next apply deploys the node again: the last deploy failed, or
	// somebody tainted the node. New means that the node is not in the state.
	Tainted bool `json:"tainted,omitempty"`
	New     bool `json:"new,omitempty"`
	// Reason is why the next apply changes the node again: "failed" (a deploy, key, reboot or rollback), "rolled_back" (it
	// failed, and the host undid it), "restored" (by "tf-hosts rollback"), "interrupted", or "tainted" if
	// its deploy has ended before the activation, or somebody has tainted it.
	Reason string `json:"reason,omitempty"`
	// Tolerated means that the node has on_degraded = "warn", so that its failed units do not change the exit code.
	Tolerated bool `json:"tolerated,omitempty"`
	// Off means that the host of an optional node does not answer.
	Off bool `json:"off,omitempty"`
	// Paused means that the host is as a rollback has left it, and the setup wants another system. An apply needs "--allow resume".
	Paused bool `json:"paused,omitempty"`
	// RebootPending means that the last deploy left its system for the next boot, and the host has
	// not booted since.
	RebootPending bool `json:"reboot_pending,omitempty"`
	// Drift lists what has changed since the last deploy: running, profile, default, activation (its script has failed),
	// keys (one is missing).
	Drift []string `json:"drift,omitempty"`
}

// Unknown reports whether this machine does not know which system the last deploy left on the host.
func (o NodeStatus) Unknown() bool { return o.Deployed == "" && !o.New && o.Reason == "" }

// ObservedStep describes how a host step differs from the last apply.
type ObservedStep struct {
	// Address is the address of the resource, such as conn3x_file.web__motd["web1"].
	Address string `json:"address"`
	// Host is the address of the host, with the port if it is not 22.
	Host string `json:"host"`
	// Drift lists the attributes that have changed, or "exists" if the step's file, package
	// and so on is missing.
	Drift []string `json:"drift,omitempty"`
	// Summary describes the drift, such as "/etc/motd: content has changed".
	Summary string `json:"summary,omitempty"`
	// Unobservable lists the attributes that cannot be read on the host.
	Unobservable []string `json:"unobservable,omitempty"`
	// Error explains why the step could not be checked.
	Error string `json:"error,omitempty"`
}

// StatusResult is what the verbs status and drift have found.
type StatusResult struct {
	Nodes []NodeStatus `json:"nodes"`
	// Steps are the host steps of the state.
	Steps []ObservedStep `json:"steps,omitempty"`
	// LastApplies has the last entry in the history of each host of Steps, by address.
	LastApplies map[string]HistoryEntry `json:"last_applies,omitempty"`
	// FailedApplies has the entry of the open failure of each such host that has one.
	FailedApplies map[string]HistoryEntry `json:"failed_applies,omitempty"`
}

// Code returns the worst exit code of the nodes' conditions and of the steps: 6 if a step could not be checked, and 2 if it has drifted
// or its host has failed.
func (seen StatusResult) Code() int {
	var codes []int
	for _, o := range seen.Nodes {
		codes = append(codes, o.ExitCode())
	}
	for _, o := range seen.Steps {
		if _, hasFailed := seen.FailedApplies[o.Host]; o.Error != "" {
			codes = append(codes, ExitNodesFailed)
		} else if len(o.Drift) > 0 || hasFailed {
			codes = append(codes, ExitChanges)
		}
	}
	return WorstExit(codes...)
}

// ReportErrors reports why nodes and steps could not be checked. It reports the same error only
// once for all steps of a host.
func (seen StatusResult) ReportErrors(events func(Event)) {
	for _, o := range seen.Nodes {
		for _, c := range o.Keys {
			if c.Change == KeyUnchecked {
				events(Event{Kind: EventError, Node: o.Node, Message: Printable(c.String())})
			}
		}
		if o.Off {
			events(Event{Kind: EventNotice, Op: "skip", Node: o.Node, Message: Printable("off: " + o.Error)})
		}
		if o.Status == "" || o.Off {
			continue
		}
		events(Event{Kind: EventError, Node: o.Node, Message: Printable(fmt.Sprintf("%s: %s", o.Status, o.Error))})
		if o.Hint != nil {
			events(Event{Kind: EventHint, Node: o.Node, Hint: o.Hint})
		}
	}
	reported := map[string]bool{}
	var failed []ObservedStep
	for _, o := range seen.Steps {
		if o.Error != "" && !reported[o.Host+"\x00"+o.Error] {
			reported[o.Host+"\x00"+o.Error] = true
			failed = append(failed, o)
		}
	}
	for _, o := range failed {
		if len(failed) > SmallFleet { // without the address of a step, hosts with the same error can share a line
			events(Event{Kind: EventError, Node: Printable(o.Host), Message: Printable("steps not checked: " + o.Error)})
		} else {
			events(Event{Kind: EventError, Message: Printable(fmt.Sprintf("steps on %s: %s: %s", o.Host, o.Address, o.Error))})
		}
	}
}

// OpenRecordWarning is how the commands that change nothing report Observed.OpenRecord.
const OpenRecordWarning = "an interrupted activation has left its record on the host; the next deploy completes it or rolls it back, " +
	"unless somebody has switched the host since"

// OpenRecordHint returns how to close the open records of the nodes that on selects.
func OpenRecordHint(on string) Hint {
	return Advise("to close the record", Cmd("apply", "--on", on, "--redeploy", on))
}

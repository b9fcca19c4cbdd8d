// Package decide judges hosts. Host returns the condition of a node and what a run does with it, from four values: what the setup wants, what
// the state has, what the host reports, and what the user has asked for. Every verb calls it, and no file on the deployer is among its inputs,
// so all verbs on all machines agree.
//
// host.go answers why a node is skipped, paused or deployed again, and history.Read whether it has failed. The package does no I/O.
package decide

import (
	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Wanted is a node as the setup describes it.
type Wanted struct {
	Name string
	// Identity is the config identity of its system, or "" if the run has not evaluated it. System is its store path. It may be "" unless
	// Facts.NeedsPaths is true.
	Identity, System string
	Settings         tfhosts.NodeSettings
	Keys             map[string]tfhosts.Key
}

// Stored is a node as the state has it. The zero value is a node that is not in the state.
type Stored struct {
	// Unknown is set if the state could not be read.
	Unknown         bool
	Exists, Tainted bool
	// HasFailed is set if the taint is from a failure, and not from an error such as a host that was down.
	HasFailed bool
	// Identity and System are the config identity and the store path of the last deploy that OpenTofu has begun.
	Identity, System string
}

// Facts are what a host reports. The zero value is a host that was not asked. A host may lie, so its facts can stop or repeat a deploy, but
// never choose what is deployed.
type Facts struct {
	Asked bool
	tfhosts.Observed
}

// Answered reports whether the facts describe the host, and not only an error.
func (f Facts) Answered() bool { return f.Asked && f.Status == "" }

// NeedsPaths reports whether Host needs the store paths of the wanted and the stored system. They cost a start of Nix, and the history
// usually has them.
func (f Facts) NeedsPaths(stored Stored) bool {
	lacksStored := stored.Exists && !stored.Tainted && f.DeployOf(stored.Identity) == nil
	return f.Answered() && (lacksStored || restoredBy(history.Read(f.History), f.Observed) != nil)
}

// Request is what the user and OpenTofu ask for a node. The zero value only looks at it.
type Request struct {
	// Planned is set if OpenTofu creates or replaces its resource: a trigger has changed, it is tainted, or -replace names it.
	Planned bool
	// Redeploy is set if --redeploy, -replace or --install names it. RedeployDrifted is "--redeploy drifted" or its setting.
	Redeploy, RedeployDrifted bool
	// MayBeOff is set for an optional node that the user has not named. SkipUnreachable is --skip-unreachable.
	MayBeOff, SkipUnreachable bool
	// NewMachine is set if the run creates, replaces or installs its machine. The facts are then about the old one.
	NewMachine bool
}

// Action is what an apply does with a node.
type Action string

// The actions.
const (
	Nothing    Action = ""
	Skip       Action = "skip"
	Deploy     Action = "deploy" // its system, and its keys
	DeployKeys Action = "keys"
)

// How the settings of a node allow a reboot, in the words of a plan.
const (
	RebootAlways   = "as requested"
	RebootIfNeeded = "if needed"
)

// Decision is the judgement of a node.
type Decision struct {
	Standing
	Work
	Effect
}

// Standing is how a host stands.
type Standing struct {
	// NodeStatus has the facts and the condition, as "tf-hosts status" shows them.
	tfhosts.NodeStatus
	// Answered is false if the host was not asked, or could not be checked.
	Answered bool
	// Failure is the open failure, or nil. It has no entry if only the state knows about it.
	Failure *history.Failure
	// Rollback is the entry of "tf-hosts rollback" if the host is still as that has left it, or nil.
	Rollback *tfhosts.HistoryEntry
	// HadError is set if it has failed, or if its last deploy did not succeed for another reason. --on-failed selects it.
	HadError bool
	// IsDue is set if an apply should deploy it even if OpenTofu sees no change. With RetriesKeys, its keys are enough.
	IsDue, RetriesKeys bool

	runsOther bool             // it runs another system than the state has
	lastBoot  *history.Failure // see history.Past
}

// Work is what a run does with a host.
type Work struct {
	Action Action
	// Again is why a deploy is due even if the setup has not changed, in the words of tfhosts.Diff.Reason, or "".
	Again string
	// IsRelease is set if the action brings a system or a key that the host does not have.
	IsRelease bool
	// LacksKeys is set if the host has lost a key that it had, as in a reboot.
	LacksKeys bool
	// RunsOther is set if it is not deployed, although it runs another system than the state has.
	RunsOther bool
	// Reboot is why the host reboots, or "".
	Reboot string
}

// Effect is what a host means for the others, and for the user.
type Effect struct {
	// GoesFirst is the failure that puts it ahead of the canaries, or nil: the open one, or that of its last reboot if it reboots again.
	GoesFirst *history.Failure
	// Blocks is why later waves must not begin, or "". With BlocksAll, no other node may: it has failed, and this run does not try it again.
	Blocks    string
	BlocksAll bool
	// Warning is for a plan or an apply. It may be "", and may have text from the host.
	Warning string
}

// StaysFailed reports whether a node that had failed has not recovered with a new verdict. If it was only down or has refused, another node
// must not take its place.
func (d Decision) StaysFailed(v tfhosts.Verdict) bool {
	return d.GoesFirst != nil && v.IsError() && v.Status != tfhosts.NotStarted
}

// AfterItsTurn returns the decision for a node that the run has changed since it got the facts. They no longer block another node.
func (d Decision) AfterItsTurn() Decision {
	d.Blocks = ""
	d.BlocksAll = false
	return d
}

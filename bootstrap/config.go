package bootstrap

import (
	"context"
	"io"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Config is what a run needs. Setup, Driver, Verb, StateDir, Executable, Environ and Display are required.
type Config struct {
	Request
	Environment
	Loaded
}

// Request is what the user has asked for. It does not change once a run has begun.
type Request struct {
	Verb tfhosts.Verb
	// Args are the words after the verb: flags of OpenTofu and operands.
	Args []string
	// Origin is where the run comes from. It is set for status, and for the verbs that plan or change hosts.
	Origin tfhosts.Origin

	// Bootstrap is BOOTSTRAP=1, AllowLost BOOTSTRAP_ALLOW_LOST_STATE=1, ReclaimOwnLock
	// TF_RECLAIM_OWN_LOCK=1, and SelfBackend BOOTSTRAP_SELF_BACKEND=1: the graph deploys the
	// backend of its state, although the setup does not name its node.
	Bootstrap, AllowLost, ReclaimOwnLock, SelfBackend bool
	// MoveFrom is the setup with the address from which Migrate moves the state; nil is this machine.
	MoveFrom *tfhosts.Setup
	// Deployment is DEPLOYMENT: a JSON object, or the path of a file with one. published_names_expr
	// selects the nodes that it keeps in the graph. Empty keeps all.
	Deployment string
	// On limits the verb to the nodes and hosts of circuits that these patterns select, and OnFailed to those whose last
	// deploy failed.
	On       []string
	OnFailed bool
	// NoWaves ignores the waves of the setup.
	NoWaves bool
	// Rollout overrides the settings of all circuits. Its batches are for nodes, too.
	Rollout tfhosts.Rollout
	// HealthCheck is a command or a URL that must succeed on each host of a circuit after its handlers, within HealthTimeout. Zero is
	// 5 minutes.
	HealthCheck   string
	HealthTimeout time.Duration
	// SkipUnreachable leaves out the hosts that do not answer.
	SkipUnreachable bool
	// Redeploy names nodes to deploy again although they did not change; "drifted" is all nodes
	// that have drifted.
	Redeploy []string
	// Install names nodes whose disks may be erased to install NixOS, unless they have it. They are deployed in any case.
	Install []string
	// Allow is the consent that the user has given in advance.
	Allow consent.Allowed
	// Goal replaces the goal of all nodes, unless it is "". Reboot reboots all selected nodes, even unchanged ones.
	Goal   string
	Reboot bool
	// BuildPlan builds the systems of a plan, to compare their packages. WhatRestarts also copies
	// them to the hosts, to list what their activation would restart.
	BuildPlan, WhatRestarts bool
	// ShowEdits adds the changed lines of units and files to the plan.
	ShowEdits bool

	// kept are the nodes that the submission keeps; nil is all.
	kept map[string]bool
	// reboots has the reboots that a saved plan has shown; see decide.RebootAlways.
	reboots map[string]string
	// upgrades is set for "init -upgrade".
	upgrades bool
}

// Environment is where a run keeps its files, and how it reaches the user.
type Environment struct {
	// StateDir is BOOTSTRAP_STATE_DIR. The working directory is in it.
	StateDir string
	// CallerDir is the directory of relative paths in Args.
	CallerDir string
	// Executable is the command "tf-hosts run", for provisioners.
	Executable []string
	Engine     tofu.FindConfig
	// Environ is the environment of the caller.
	Environ []string
	// Stdout receives the result of the verb, and Stderr the messages of OpenTofu.
	Stdout, Stderr io.Writer
	Stdin          io.Reader
	// Color keeps the colours of OpenTofu.
	Color bool
	// Verbose passes on the whole text of OpenTofu. Otherwise, its text about nodes and steps is left out.
	Verbose bool
	// Display prints the tables.
	Display Display
	// Ask confirms every plan. AskIfNeeded confirms only plans that need consent; without either, these are refused. Both
	// may be nil.
	Ask, AskIfNeeded func(question string) (bool, error)
	// Answer asks for the value of a variable, and Attend lets git ask for the login to a module. Both may be nil.
	Answer tofudir.Answer
	Attend tfhosts.Attend
	Events tfhosts.Events

	// Wait is how long to wait for a backend; zero is 10 minutes.
	Wait time.Duration
	// LockCheck is how often a run checks that it still has its lock; zero is 10 seconds.
	LockCheck time.Duration
	// Reload reads the setup again, after the run may have changed files. With allNodes, it also reads the settings of the
	// nodes that On does not select, from then on. It must not read a pipe again, and must keep the earlier connections open.
	Reload func(ctx context.Context, allNodes bool) (Loaded, error)
	// Verdicts receives the verdicts of the nodes; nil prints them as a table.
	Verdicts func(map[string]tfhosts.Verdict)
	// DeploySlots limits how many deploys run at once, together with other runs that have the same
	// channel: a deploy sends before it begins, and receives when it has ended. If it is nil,
	// the run has a channel of its own.
	DeploySlots chan struct{}
	// CopySlots does the same for the copies that run ahead of their deploys.
	CopySlots chan struct{}
	// Failures counts the nodes that a release has broken, together with those runs. If it is nil, the run counts alone.
	Failures *schedule.Failures
	// RunID returns the ID for the histories, which those runs and the steps share. Its first call makes it. If it is nil, the run has its own.
	RunID func() string
	// Fault is for tests: its error fails the named operation.
	Fault durable.Fault
}

// Loaded is a setup with its connections.
type Loaded struct {
	Setup *tfhosts.Setup
	// Broken is the error of nodes_from, if Setup has only the last good settings. The run then fails if it could deploy a node.
	Broken error
	// Driver does the work on the nodes.
	Driver Driver
	// Steps has the connections of the host steps. If it is nil, the provider of the steps is not served.
	Steps *provider.Runtime
}

// ClaimGroups records that "tf-hosts all" uses the address of the backend, with one state for each
// group, whose addresses are given. See state.ClaimGroups.
func (c *Config) ClaimGroups(ctx context.Context, addresses map[string]string) error {
	args, err := c.readArguments()
	if err != nil {
		return err
	}
	return state.ClaimGroups(ctx, state.Config{Setup: c.Setup, Verb: c.Verb, StateDir: c.StateDir, Events: c.Events, Fault: c.Fault}, addresses, args.wait)
}

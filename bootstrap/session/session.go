// Package session connects OpenTofu to the state and the nodes of a run, and makes its plans and applies. It does not decide what is planned.
//
// During an apply, OpenTofu starts "tf-hosts run" for each node. That process passes the node over a socket to this one: see handover.go.
package session

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Config has the settings for all commands of OpenTofu in a run.
type Config struct {
	Verb tfhosts.Verb
	// Flags are passed to each plan and apply. Lock takes the lock even for a verb that does not write.
	Flags                        []string
	Lock                         bool
	Parallelism, PlanParallelism int
	// Upgrade is "init -upgrade". RefreshesAll is set if the first plan reads every step, so that their connections can be opened early.
	Upgrade, RefreshesAll bool
	SkipUnreachable       bool
	// SavedPlan is the name of the plan to apply, as the user has typed it, or "".
	SavedPlan string
	// JSONInto receives the events of all plans and applies. It may be nil, and so may Events and Fault.
	JSONInto io.Writer
	Events   tfhosts.Events
	Fault    durable.Fault
}

// Session is OpenTofu with a state.
type Session struct {
	cfg   Config
	tofu  *tofudir.Dir
	state *state.State

	setup *tfhosts.Setup
	steps *provider.Runtime
	nodes nodes.Set

	endpoint relay.Endpoint
	// isConnected is set while OpenTofu has the current nodes and state. With nodesInPlan, it takes the nodes from a saved plan.
	isConnected, nodesInPlan bool
	lacksHosts               bool
}

// New returns a session. Call Use, then Connect.
func New(cfg Config, w *tofudir.Dir, s *state.State) *Session {
	return &Session{cfg: cfg, tofu: w, state: s, nodesInPlan: cfg.SavedPlan != ""}
}

// Use sets what the next Connect passes to OpenTofu. steps is nil if the provider of the steps is not served.
func (s *Session) Use(setup *tfhosts.Setup, steps *provider.Runtime, set nodes.Set) {
	s.setup = setup
	s.steps = steps
	s.nodes = set
	s.isConnected = false
}

// LeaveOutHosts sets whether the plans after the next Connect leave out all nodes and steps, whose files may then be missing.
func (s *Session) LeaveOutHosts(leavesOut bool) {
	s.lacksHosts = leavesOut
	s.isConnected = false
}

// LacksHosts returns what LeaveOutHosts has set.
func (s *Session) LacksHosts() bool { return s.lacksHosts }

// IsConnected reports whether OpenTofu has the current nodes and state.
func (s *Session) IsConnected() bool { return s.isConnected }

// UsesSavedPlan reports whether OpenTofu takes the nodes from a saved plan. It can then apply that plan, but make no other.
func (s *Session) UsesSavedPlan() bool { return s.nodesInPlan }

// LeaveSavedPlan ends that, and keeps the variables of the plan. Call Use and Connect afterwards.
func (s *Session) LeaveSavedPlan(saved *tofu.Planned) error {
	s.nodesInPlan = false
	return s.tofu.UseVariablesOf(saved)
}

// Version returns the lineage and serial of the state that OpenTofu saw last.
func (s *Session) Version() string { return VersionOf(s.state.Served()) }

// VersionOf returns the lineage and serial of a state.
func VersionOf(state []byte) string {
	return fmt.Sprint(gjson.GetBytes(state, "lineage").Str, " ", gjson.GetBytes(state, "serial").Int())
}

// Graph returns the dependencies in the configuration.
func (s *Session) Graph(ctx context.Context) (tofu.Graph, error) {
	graph, err := s.tofu.Graph(ctx)
	return graph, s.Explain(ctx, err)
}

// Taint marks a node in the state, so that the next apply deploys it again.
func (s *Session) Taint(ctx context.Context, node string) error {
	return errors.Join(s.Explain(ctx, s.tofu.Taint(ctx, tfhosts.NodeAddress(node))), s.state.SaveRejected())
}

// RecordFailure marks the failed nodes in the state, and gives the stopped ones the entries that they had in an earlier state, which may be nil
// or encrypted.
func (s *Session) RecordFailure(ctx context.Context, earlier []byte, failed, stopped []string) error {
	earlier, err := s.tofu.Readable(ctx, earlier)
	if err != nil {
		return err
	}
	current, err := s.ReadableState(ctx)
	if err != nil {
		return err
	}
	next, err := state.AfterFailure(current, earlier, failed, stopped)
	if err != nil || next == nil {
		return err
	}
	return errors.Join(s.Explain(ctx, s.tofu.Push(ctx, next)), s.state.SaveRejected())
}

// Forget removes instances from the state.
func (s *Session) Forget(ctx context.Context, addresses []string) error {
	return errors.Join(s.Explain(ctx, s.tofu.Forget(ctx, addresses)), s.state.SaveRejected())
}

// ShowCircuits prints what a plan changes in the circuits.
func (s *Session) ShowCircuits(w io.Writer, planned *tofu.Planned) error {
	return s.tofu.ShowCircuits(w, planned)
}

// Connect makes the state and the nodes available to OpenTofu, and prepares the directory in which it runs. It does nothing if
// OpenTofu is connected.
func (s *Session) Connect(ctx context.Context) (err error) {
	if s.isConnected {
		return nil
	}
	s.tofu.Disconnect()
	w := tofudir.Graph{Upgrade: s.cfg.Upgrade, RefreshesAll: s.cfg.RefreshesAll, NodesInPlan: s.nodesInPlan, MayLackFiles: s.lacksHosts || s.cfg.Verb.Name == "destroy"}
	if w.Nodes, err = s.nodes.Entries(); err != nil {
		return err
	}
	if s.cfg.Verb.Name != "validate" && s.cfg.Verb.Name != "force-unlock" { // they need no key
		if w.State, err = s.ReadableState(ctx); err != nil {
			return err
		}
	}
	if !s.state.IsServed() {
		if s.endpoint, err = s.state.Serve(ctx); err != nil {
			return err
		}
	}
	w.Endpoint = s.endpoint
	err = s.tofu.Connect(ctx, w)
	s.isConnected = err == nil
	return s.Explain(ctx, err)
}

// Disconnect undoes Connect. It records the last state and releases the lock.
func (s *Session) Disconnect() error {
	s.tofu.Disconnect()
	s.isConnected = false
	return s.state.StopServing()
}

// ReadableState returns the state as this run saw it last, without its encryption; nil if there is none. See
// tofudir.Readable.
func (s *Session) ReadableState(ctx context.Context) (body []byte, err error) {
	body = s.state.Served()
	if body == nil {
		if body, err = s.state.Known(); err != nil {
			return nil, err
		}
	}
	return s.tofu.Readable(ctx, body)
}

// CurrentState is ReadableState, but asks the backend again.
func (s *Session) CurrentState(ctx context.Context) ([]byte, error) {
	body, err := s.state.Read(ctx)
	if err != nil {
		return nil, err
	}
	return s.tofu.Readable(ctx, body)
}

// StoredNodes returns the nodes of ReadableState.
func (s *Session) StoredNodes(ctx context.Context) (map[string]state.Node, error) {
	body, err := s.ReadableState(ctx)
	if err != nil {
		return nil, err
	}
	return state.Nodes(body)
}

// Explain adds to an error why a command of OpenTofu failed: from the requests to the state, and never from
// its output. Other errors stay as they are.
func (s *Session) Explain(ctx context.Context, failure error) error {
	exit, ok := errors.AsType[*tofu.ExitError](failure)
	if !ok {
		return failure
	}
	name := exit.Command
	why := s.state.Failure()
	if err := tfhosts.Interrupted(ctx, "during tofu "+name); err != nil {
		if why != nil && tfhosts.WorstExit(tfhosts.ExitCodeOf(why), tfhosts.ExitInterrupted) != tfhosts.ExitInterrupted {
			return errors.Join(why, err) // OpenTofu was waiting for the state when it was interrupted
		}
		return err
	}
	if why != nil {
		return why
	}
	var hint tfhosts.Hint
	if s.state.Served() == nil && s.cfg.Verb.Addresses != 0 && !s.cfg.Verb.NeedsNodes { // OpenTofu suggests its flag -state
		hint = tfhosts.Say("nothing has been applied yet, so there is no state")
	}
	if hint == nil && (name == "apply" || name == "plan") {
		hint = s.skipHint()
	}
	if hint == nil && name == "apply" && s.cfg.SavedPlan != "" && s.state.StoredCount() == 0 {
		hint = tfhosts.Say("if your configuration has changed since the plan, make and review a new one")
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, failure)
}

// skipHint returns a hint if hosts of circuits did not answer.
func (s *Session) skipHint() tfhosts.Hint {
	plans := s.cfg.Verb.Name == "plan" || s.cfg.Verb.Name == "apply"
	dead := tfhosts.SortedNames(s.SilentHosts())
	if !plans || s.cfg.SkipUnreachable || len(dead) == 0 {
		return nil
	}
	return tfhosts.Advise("to leave out the hosts that do not answer ("+strings.Join(dead, ", ")+"), add", tfhosts.Flag("--skip-unreachable"))
}

// SilentHosts returns the addresses of the hosts of circuits that have not answered in the last plan or apply.
func (s *Session) SilentHosts() map[string]bool {
	all := map[string]bool{}
	if s.tofu.ServesSteps() {
		for _, address := range s.steps.Conns.Unreachable() {
			all[address] = true
		}
	}
	return all
}

// IsOnlyTofu reports whether an error says nothing but that a command of OpenTofu has failed.
func IsOnlyTofu(err error) bool {
	exit, ok := errors.AsType[*tofu.ExitError](err)
	return ok && err.Error() == exit.Error()
}

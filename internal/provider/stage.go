package provider

import (
	"context"
	"sync"

	"fediversity.eu/tf-hosts/internal/steps"
)

// stage is what is different while a plan covers only some hosts. The zero value changes nothing.
type stage struct {
	data sync.Map // by dataKey: what data sources have read in this run

	mu                   sync.Mutex
	onlyLists, continues bool
	leftOut, giveUp      map[string]bool // by machine
	postponed, later     map[string]bool // by instance.condition
}

// Machine identifies the host in the ssh block of a plan or a state in JSON. It returns "" if the address is not known yet.
func Machine(ssh any) string {
	if l := jsonLogin(ssh); l.values.Has("host") {
		return l.machine()
	}
	return ""
}

// NodeOf returns the node of the setup that an ssh block in JSON leads to, or "".
func (h *Hosts) NodeOf(ssh any) string { return h.nodeOf(jsonLogin(ssh)) }

func (h *Hosts) nodeOf(l login) string {
	if h.cfg.Node == nil || l.values.Has("ssh_config_file") {
		return ""
	}
	node, _ := h.cfg.Node(l.values.Text("host"), l.port(), l.values.List("jump_hosts"))
	return node.Target.Name
}

// OnlyList is for a plan that only lists the steps: while on is set, all hosts are left out.
func (h *Hosts) OnlyList(on bool) {
	h.stage.mu.Lock()
	defer h.stage.mu.Unlock()
	h.stage.onlyLists = on
}

// LeaveOut names the hosts that the next plans do not cover, by results of Machine. Steps on other hosts can use their data sources,
// so these are still read, but only once in a run, and a failure does not stop the plan.
func (h *Hosts) LeaveOut(machines map[string]bool) {
	h.stage.mu.Lock()
	defer h.stage.mu.Unlock()
	h.stage.leftOut = machines
}

func (h *Hosts) isLeftOut(l login) bool {
	h.stage.mu.Lock()
	defer h.stage.mu.Unlock()
	return h.stage.onlyLists || len(h.stage.leftOut) > 0 && h.stage.leftOut[l.machine()]
}

// Stage describes the next applies.
type Stage struct {
	// GiveUp has the machines that get only one attempt to connect, unless their ssh block has a timeout.
	GiveUp map[string]bool
	// Postponed has the attributes of wait_for steps, as in the JSON of a plan. They succeed at once, and Verify waits instead.
	// For those in Later, Verify does not wait.
	Postponed, Later []map[string]any
	// Continues is set if the next plans continue a failed apply without a refresh.
	Continues bool
}

// SetStage replaces the last Stage.
func (h *Hosts) SetStage(s Stage) {
	h.stage.mu.Lock()
	defer h.stage.mu.Unlock()
	h.stage.giveUp, h.stage.continues = s.GiveUp, s.Continues
	h.stage.postponed, h.stage.later = conditionsOf(s.Postponed), conditionsOf(s.Later)
}

func conditionsOf(waits []map[string]any) map[string]bool {
	all := map[string]bool{}
	for _, attributes := range waits {
		all[instance{jsonLogin(attributes[attrSSH]), waitFor().New(jsonValues(attributes, waitFor()))}.condition()] = true
	}
	return all
}

func (s *stage) comesLater(wait instance) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.later[wait.condition()] && !s.postponed[wait.condition()]
}

func (s *stage) isContinued() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.continues
}

func (s *stage) givesUp(l login) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.giveUp[l.machine()] && !l.values.Has("timeout")
}

// converge runs a step, unless it is a wait that is postponed.
func (h *Hosts) converge(ctx context.Context, at instance) steps.Result {
	h.stage.mu.Lock()
	postponed := at.step.Type.Name == "wait_for" && h.stage.postponed[at.condition()]
	h.stage.mu.Unlock()
	if postponed {
		return steps.Result{Err: h.host(at.login).Record(ctx, at.step), After: steps.Reading{Exists: true, Values: steps.Values{"satisfied": true}}}
	}
	return h.host(at.login).Converge(ctx, at.step)
}

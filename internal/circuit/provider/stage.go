package provider

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

// Stage is what the provider must know about the next command of OpenTofu, beyond the requests of that command. The zero value
// is right for plain OpenTofu.
type Stage struct {
	// ListsOnly is for a plan that only lists the steps: all hosts are left out.
	ListsOnly bool
	// LeftOut has the hosts that the plan does not cover, by endpoint. Steps on other hosts can use their data sources,
	// so these are still read, but only once in a run, and a failure does not stop the plan.
	LeftOut map[string]bool
	// SkipsUnreachable leaves out the steps of hosts that do not answer. Their data sources then keep their last values
	// without a warning, and no further connection is tried.
	SkipsUnreachable bool
	// OnlyCompares is for a refresh that no plan follows. It leaves the private data of steps as it is, because OpenTofu
	// would count a change as drift.
	OnlyCompares bool
	// Continues is set if the plan continues a failed apply without a refresh.
	Continues bool

	// ConfirmsLater promises a call of Confirm after the apply. Without it, as under plain OpenTofu, nothing marks the end of an
	// apply, so each step confirms its own trial.
	ConfirmsLater bool
	// TakenOver has the removed steps that other steps of the plan manage from now on, each as its resource type, a space and
	// its id. What is on the host stays there. Otherwise, a renamed step would delete its file, and a failure could keep the
	// new step from writing it again.
	TakenOver map[string]bool
	// Created are the steps that the plan creates or replaces.
	Created []NewStep
	// LostHosts has the hosts whose machines the run destroys, by address. A removal does not need a login there.
	LostHosts map[string]bool
	// GiveUp has the machines that get only one attempt to connect, unless their ssh block has a timeout.
	GiveUp map[string]bool
	// Postponed has wait_for steps, by ConditionOf. They succeed at once, and Verify waits instead. It leaves out the waits and commands in Later.
	Postponed, Later map[string]bool
	// Serial is the order of the serial steps. Each queue has the attributes of the instances of one step. An instance waits for the
	// earlier ones, so the parallelism of OpenTofu must be at least the number of all instances.
	Serial [][]map[string]any
	// AtOnce limits the steps that run at once, unless it is 0. OpenTofu may have a higher limit, for those who only wait.
	AtOnce int
}

// stage is the current Stage.
type stage struct {
	tofuDir atomic.Pointer[string]

	mu      sync.Mutex
	current Stage
	planned map[string]bool // the hosts of new steps; "" stands for an unknown login
}

// SetStage replaces the last Stage. Call it while no command of OpenTofu runs.
func (h *Runtime) SetStage(s Stage) {
	h.order.set(s.Serial, s.AtOnce)
	h.stage.mu.Lock()
	defer h.stage.mu.Unlock()
	h.stage.current = s
	h.stage.planned = machinesOf(s.Created)
}

func (s *stage) get() Stage {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current
}

// Endpoint identifies the host in the ssh block of a plan or a state in JSON. It returns "" if the address is not known yet.
func Endpoint(ssh any) string {
	if l := jsonLogin(ssh); l.values.Has("host") {
		return l.endpoint()
	}
	return ""
}

// NodeOf returns the node of the setup that an ssh block in JSON leads to, or "".
func (h *Runtime) NodeOf(ssh any) string { return h.configured.nodeOf(jsonLogin(ssh)) }

func (s *stage) isLeftOut(l login) bool {
	now := s.get()
	return now.ListsOnly || len(now.LeftOut) > 0 && now.LeftOut[l.endpoint()]
}

// maySkip reports whether a plan continues without a host that it cannot use.
func (s *stage) maySkip(l login) bool { return s.get().SkipsUnreachable || s.isLeftOut(l) }

// ConditionOf identifies a wait_for step or a command of a plan, because a provider gets no addresses. It returns "" for other resources.
func ConditionOf(s NewStep) string {
	name := strings.TrimPrefix(s.Type, steps.ResourcePrefix)
	if name != "wait_for" && name != "command" {
		return ""
	}
	kind, _ := steps.Lookup(name) // both exist
	return instance{jsonLogin(s.Attributes[attrSSH]), kind.New(jsonValues(s.Attributes, kind))}.condition()
}

func (s *stage) comesLater(at instance) bool {
	return at.step.Type.Acts && s.get().Later[at.condition()] && !s.isPostponed(at)
}

func (s *stage) givesUp(l login) bool {
	return s.get().GiveUp[l.endpoint()] && !l.values.Has("timeout")
}

func (s *stage) isPostponed(at instance) bool {
	return at.step.Type.Name == "wait_for" && s.get().Postponed[at.condition()]
}

// converge runs a step, unless it is a wait that is postponed.
func (h *Runtime) converge(ctx context.Context, at instance) steps.Result {
	if h.stage.isPostponed(at) {
		return steps.Result{Err: h.Conns.host(at.login).Record(ctx, at.step), After: steps.Reading{Exists: true, Values: steps.Values{"satisfied": true}}}
	}
	return h.Conns.host(at.login).Converge(ctx, at.step)
}

func (s *stage) isTakenOver(kind *steps.Type, id string) bool {
	return s.get().TakenOver[steps.ResourcePrefix+kind.Name+" "+id]
}

// successors returns the arguments of the step that replaces a removed one, or else of all new steps of its type on its
// host.
func (s *stage) successors(removed instance, id string) (all []steps.Values) {
	kind := removed.step.Type
	for _, s := range s.get().Created {
		isUnknown := func(a steps.Attribute) bool { return !a.Computed && s.Unknown[a.Name] == true }
		if s.Type != steps.ResourcePrefix+kind.Name || s.Attributes[attrSkipped] != false ||
			jsonLogin(s.Attributes[attrSSH]).address() != removed.login.address() || slices.ContainsFunc(kind.Attributes, isUnknown) {
			continue
		}
		if all = append(all, jsonValues(s.Attributes, kind)); s.Replaces == id {
			return all[len(all)-1:]
		}
	}
	return all
}

// SetTofuDir sets the working directory of the OpenTofu process that is served next, where the relative paths of local
// files start. The default is the working directory of this process.
func (h *Runtime) SetTofuDir(dir string) { h.stage.tofuDir.Store(&dir) }

// inTofuDir returns the path of a local file as this process can open it.
func (s *stage) inTofuDir(path string) string {
	dir := s.tofuDir.Load()
	if path == "" || dir == nil || *dir == "" || filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(*dir, path)
}

// isNewHost reports whether the host of a new step was unknown in the plan, as a machine is that the apply creates.
func (s *stage) isNewHost(l login) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.planned[""] && !s.planned[l.endpoint()]
}

// machinesOf returns the hosts of new steps. "" stands for those with an unknown login.
func machinesOf(created []NewStep) map[string]bool {
	all := map[string]bool{}
	for _, c := range created {
		if c.Unknown[attrSSH] == true {
			all[""] = true
		} else {
			all[Endpoint(c.Attributes[attrSSH])] = true
		}
	}
	return all
}

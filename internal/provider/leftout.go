package provider

import "sync"

// leftOut are the hosts that a plan must not wait for. The zero value has none.
type leftOut struct {
	mu       sync.Mutex
	all      bool
	machines map[string]bool // see login.machine
}

// OnlyList is for a plan that only lists the steps: while on is set, all hosts are left out.
func (h *Hosts) OnlyList(on bool) {
	h.leftOut.mu.Lock()
	defer h.leftOut.mu.Unlock()
	h.leftOut.all = on
}

// LeaveOut names the hosts that the next plans do not cover, by results of Machine. Their data sources keep their last values.
func (h *Hosts) LeaveOut(machines map[string]bool) {
	h.leftOut.mu.Lock()
	defer h.leftOut.mu.Unlock()
	h.leftOut.machines = machines
}

func (h *Hosts) isLeftOut(l login) bool {
	h.leftOut.mu.Lock()
	defer h.leftOut.mu.Unlock()
	return h.leftOut.all || len(h.leftOut.machines) > 0 && h.leftOut.machines[l.machine()]
}

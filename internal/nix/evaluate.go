package nix

import (
	"context"
	"runtime"
	"sync"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/shirou/gopsutil/v4/mem"
)

// evaluate runs an evaluation in a directory as soon as there is memory for it.
func (c *Client) evaluate(ctx context.Context, dir string, argv []string) (result, error) {
	if _, err := c.evaluations.begin(ctx, 1); err != nil {
		return result{}, err
	}
	res, err := c.runIn(ctx, dir, argv, nil)
	if err != nil {
		res.peakKiB = 0 // a system that failed may need more memory than it used
	}
	c.evaluations.end(1, res.peakKiB)
	return res, err
}

// evaluations limits how many systems are evaluated at once. Each process uses one core, and together
// they must fit into the memory.
type evaluations struct {
	mu        sync.Mutex
	processes int
	systems   int           // in all processes
	freeKiB   int           // free memory before the first process started
	peakKiB   int           // memory of the largest system so far, or 0
	ended     chan struct{} // closed when the next process ends
}

// begin waits until there is room for one more process. It returns how many of the waiting systems the
// process can evaluate. Unlike NumCPU, GOMAXPROCS follows the CPU limit of a container.
func (e *evaluations) begin(ctx context.Context, waiting int) (int, error) {
	for {
		e.mu.Lock()
		if e.processes == 0 {
			e.freeKiB = availableKiB()
		}
		if n := together(runtime.GOMAXPROCS(0)-e.processes, fitting(e.freeKiB, e.peakKiB)-e.systems, waiting); n > 0 {
			e.processes++
			e.systems += n
			e.mu.Unlock()
			return n, nil
		}
		if e.ended == nil {
			e.ended = make(chan struct{})
		}
		ended := e.ended
		e.mu.Unlock()
		select {
		case <-ended:
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
	}
}

// end makes room for the next process. peakKiB is the memory that each system of this one used, or 0. A
// result from the evaluation cache of Nix needs little memory, but the next system may not be in the cache.
func (e *evaluations) end(systems, peakKiB int) {
	const cached = 256 << 10
	e.mu.Lock()
	defer e.mu.Unlock()
	e.processes--
	e.systems -= systems
	if peakKiB > cached {
		e.peakKiB = max(e.peakKiB, peakKiB)
	}
	if e.ended != nil {
		close(e.ended)
		e.ended = nil
	}
}

// fitting returns how many systems fit into the memory, but at least 1. It leaves the memory of one of
// them free for other programs.
func fitting(freeKiB, peakKiB int) int {
	if peakKiB == 0 {
		peakKiB = 5 << 19 // 2.5 GiB, for a desktop with two specialisations; a small server takes 0.7 GiB
	}
	return max(1, freeKiB/peakKiB-1)
}

// together returns how many of the waiting systems the next process evaluates, so that every free core
// gets its share. Systems in one process share work, but only several processes use several cores.
func together(cores, room, waiting int) int {
	if cores <= 0 || room <= 0 {
		return 0
	}
	return min((waiting+cores-1)/cores, (room+cores-1)/cores)
}

// availableKiB returns how much memory can be used without swapping, or 0 if that is unknown. A container sees the free memory of its
// whole machine, so its own limit counts too.
func availableKiB() int {
	machine, err := mem.VirtualMemory()
	if err != nil {
		return 0
	}
	available := machine.Available
	if limit, err := memlimit.FromCgroup(); err == nil { // otherwise there is no limit
		available = min(available, limit)
	}
	return int(available >> 10)
}

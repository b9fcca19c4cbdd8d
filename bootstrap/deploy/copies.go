package deploy

import (
	"context"
	"slices"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/runner"
)

// Copies sends systems to their hosts before their deploys begin: while other systems are evaluated, and while earlier stages are
// applied. That changes nothing that runs or boots on a host.
type Copies struct {
	// slots has an entry for each copy that runs, also in other groups.
	slots   chan struct{}
	working sync.WaitGroup

	mu      sync.Mutex
	byNode  map[string]*copyAhead
	waiting []*copyAhead
	workers int
}

// copyAhead is the copy of one system to one host.
type copyAhead struct {
	req    runner.Request
	run    func() runner.Copied
	cancel context.CancelFunc
	// result is set when done is closed.
	done   chan struct{}
	result runner.Copied
}

// NewCopies returns Copies that run while they have an entry in slots. Call Close at the end.
func NewCopies(slots chan struct{}) *Copies {
	return &Copies{slots: slots, byNode: map[string]*copyAhead{}}
}

func (a *copyAhead) isFor(req runner.Request) bool {
	return a.req.Name == req.Name && a.req.Built == req.Built && a.req.Node.Host == req.Node.Host && a.req.Node.HostKey == req.Node.HostKey
}

// Add begins to copy req.Built when it is its turn, unless that is under way. may is called first, and may wait. It can be nil.
func (c *Copies) Add(ctx context.Context, r Runner, req runner.Request, may func(context.Context) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byNode[req.Name] != nil {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	a := &copyAhead{req: req, cancel: cancel, done: make(chan struct{})}
	a.run = func() runner.Copied {
		if ctx.Err() == nil && (may == nil || may(ctx)) {
			select {
			case c.slots <- struct{}{}:
				defer func() { <-c.slots }()
				return r.CopyAhead(ctx, req)
			case <-ctx.Done():
			}
		}
		c.forget(a) // so that it can be added again
		return runner.Copied{}
	}
	c.byNode[req.Name] = a
	c.waiting = append(c.waiting, a)
	if c.workers < cap(c.slots) {
		c.workers++
		c.working.Go(c.work)
	}
}

func (c *Copies) work() {
	for {
		c.mu.Lock()
		if len(c.waiting) == 0 {
			c.workers--
			c.mu.Unlock()
			return
		}
		a := c.waiting[0]
		c.waiting = c.waiting[1:]
		c.mu.Unlock()
		a.result = a.run()
		a.cancel()
		close(a.done)
	}
}

// forget removes a copy, and reports whether it has begun.
func (c *Copies) forget(a *copyAhead) (hasBegun bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byNode[a.req.Name] == a {
		delete(c.byNode, a.req.Name)
	}
	i := slices.Index(c.waiting, a)
	if i >= 0 {
		c.waiting = slices.Delete(c.waiting, i, i+1)
	}
	return i < 0
}

// stop ends the copies that keep does not want, and waits for that.
func (c *Copies) stop(keep func(*copyAhead) bool) {
	c.mu.Lock()
	var ended []*copyAhead
	for _, a := range c.byNode {
		if !keep(a) {
			a.cancel()
			ended = append(ended, a)
		}
	}
	c.mu.Unlock()
	for _, a := range ended {
		if c.forget(a) {
			<-a.done
		}
	}
}

// Close ends all copies.
func (c *Copies) Close() {
	c.stop(func(*copyAhead) bool { return false })
	c.working.Wait()
}

// await returns what was copied for a deploy. If the copy has not had its turn, the deploy makes it itself.
func (c *Copies) await(ctx context.Context, req runner.Request) runner.Copied {
	c.mu.Lock()
	a := c.byNode[req.Name]
	isWaiting := slices.Contains(c.waiting, a)
	c.mu.Unlock()
	if a == nil {
		return runner.Copied{}
	}
	if isWaiting || !a.isFor(req) {
		c.stop(func(other *copyAhead) bool { return other != a })
		return runner.Copied{}
	}
	defer context.AfterFunc(ctx, a.cancel)()
	<-a.done
	return a.result
}

// CopyAhead begins to copy the systems of some nodes, in their order, and ends all other copies. It leaves out those that are not built here, and
// those whose hosts have not answered or are not going to get them. prepare completes a request, or returns false to leave it out.
func (d *Deployer) CopyAhead(ctx context.Context, names []string, prepare func(*runner.Request) bool) {
	var wanted []runner.Request
	for _, name := range names {
		req, err := d.cfg.Nodes[name].Request()
		decision := d.cfg.Decisions[name]
		if err != nil || decision.Action != decide.Deploy || decision.Running == "" {
			continue
		}
		req.Built = d.cfg.Built(req.Node.ConfigIdentity).Out
		if req.Built != "" && req.Built != decision.Running && prepare(&req) {
			wanted = append(wanted, req)
		}
	}
	d.cfg.Copies.stop(func(a *copyAhead) bool { return slices.ContainsFunc(wanted, a.isFor) })
	for _, req := range wanted {
		d.cfg.Copies.Add(ctx, d.cfg.Runner, req, nil)
	}
}

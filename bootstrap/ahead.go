package bootstrap

import (
	"context"
	"slices"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
)

// copies sends systems to their hosts before their deploys begin: while other systems are evaluated, and while earlier stages are
// applied. That changes nothing that runs or boots on a host.
type copies struct {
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

func newCopies(slots chan struct{}) *copies {
	return &copies{slots: slots, byNode: map[string]*copyAhead{}}
}

func (a *copyAhead) isFor(req runner.Request) bool {
	return a.req.Name == req.Name && a.req.Built == req.Built && a.req.Node.Host == req.Node.Host && a.req.Node.HostKey == req.Node.HostKey
}

// add begins to copy req.Built when it is its turn, unless that is under way. may is called first, and may wait. It can be nil.
func (c *copies) add(ctx context.Context, hosts Hosts, req runner.Request, may func(context.Context) bool) {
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
				return hosts.CopyAhead(ctx, req)
			case <-ctx.Done():
			}
		}
		c.forget(a) // so that it can be added again
		return runner.Copied{}
	}
	c.byNode[req.Name], c.waiting = a, append(c.waiting, a)
	if c.workers < cap(c.slots) {
		c.workers++
		c.working.Go(c.work)
	}
}

func (c *copies) work() {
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
func (c *copies) forget(a *copyAhead) (hasBegun bool) {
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
func (c *copies) stop(keep func(*copyAhead) bool) {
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

func (c *copies) close() {
	c.stop(func(*copyAhead) bool { return false })
	c.working.Wait()
}

// await returns what was copied for a deploy. If the copy has not had its turn, the deploy makes it itself.
func (c *copies) await(ctx context.Context, req runner.Request) runner.Copied {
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

// copyEarly returns what to do with the changed system of a node as soon as it is built, before there is a plan. Nothing has been approved
// then, so only a host that runs what the state has for its node gets it. The result is nil if the user wants to be asked.
func (r *run) copyEarly(ctx context.Context, name, stored string) func(system string) {
	req, err := r.nodes[name].Request()
	question := r.survey.first[name]
	if err != nil || question == nil || r.Ask != nil {
		return nil
	}
	hosts := r.Hosts
	return func(system string) {
		req.Built = system
		r.deployer.copies.add(ctx, hosts, req, func(ctx context.Context) bool {
			select {
			case <-question.done:
				return question.answer.Status == "" && question.answer.Runs(stored)
			case <-ctx.Done():
				return false
			}
		})
	}
}

// copyApproved begins to copy the systems of approved stages, in their order, and ends all other copies. It leaves out those that come after
// a new proposal, which may have other systems and machines.
func (d *deployer) copyApproved(ctx context.Context, stages []schedule.Stage) {
	var names []string
	for _, st := range stages {
		if st.RenewsProposal() {
			break
		}
		names = append(names, proposal.HostsOf(proposal.Where(st.Changes, proposal.Change.Deploys))...)
	}
	wanted := d.copyRequests(names)
	d.copies.stop(func(a *copyAhead) bool { return slices.ContainsFunc(wanted, a.isFor) })
	for _, req := range wanted {
		d.copies.add(ctx, d.Hosts, req, nil)
	}
}

// copyShown begins to copy the systems of a plan, for --what-restarts.
func (d *deployer) copyShown(ctx context.Context, changes []tofu.NodeChange) {
	var names []string
	for _, c := range changes {
		if c.Deploys {
			names = append(names, c.Name)
		}
	}
	for _, req := range d.copyRequests(names) {
		d.copies.add(ctx, d.Hosts, req, nil)
	}
}

// copyRequests returns the requests of those nodes whose systems are built, and whose hosts have answered and are going to get them as they are.
func (d *deployer) copyRequests(names []string) (all []runner.Request) {
	for _, name := range names {
		req, err := d.nodes[name].Request()
		seen, isAsked := d.survey.answers[name]
		_, isRefused := d.refused[name]
		req.Built = d.systems.built[d.nodes[name].ConfigIdentity].Out
		hasSystem := isAsked && seen.Status == "" && seen.Running != "" && !slices.Contains(d.Install, name)
		if err == nil && hasSystem && req.Built != "" && req.Built != seen.Running && !isRefused && !d.survey.held[name] {
			d.Allow.With(d.agreed).AddTo(&req.Settings, name)
			all = append(all, req)
		}
	}
	return all
}

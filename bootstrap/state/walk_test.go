package state

import (
	"context"
	"errors"
	"net/http"
	"path/filepath"
	"slices"
	"testing"

	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// TestSlowEachOperationFails fails each named operation of a run. The same command again must then succeed, with
// one lineage, all resources and no lock. bootstrap TestSlowFaultWalk does the same with a real OpenTofu, and
// also kills the program.
func TestSlowEachOperationFails(t *testing.T) {
	applies := func(r *rig) error { return r.run("apply", r.apply, nil) }
	for name, flow := range map[string]struct {
		prepare func(*testing.T) *rig
		run     func(*rig) error
		// next is what the user does after run.
		next func(*rig) error
	}{
		"first apply":   {prepare: func(t *testing.T) *rig { r := newRig(t); r.host.Start(); return r }, run: applies},
		"apply":         {prepare: newDeployedRig, run: applies},
		"a state waits": {prepare: newRefusedRig, run: applies},
		"bootstrap":     {prepare: newRig, run: (*rig).bootstrap},
		"restore":       {prepare: func(t *testing.T) *rig { r := newDeployedRig(t); r.replace(nil); return r }, run: func(r *rig) error { return r.restore(false) }},
		"restore here": {
			prepare: func(t *testing.T) *rig { r := newDeployedRig(t); r.host.Stop(); return r },
			run:     func(r *rig) error { return r.restore(true) }, next: (*rig).bootstrap,
		},
		"move to a server": {prepare: newLocalRig, run: (*rig).migrate, next: applies},
		"detach":           {prepare: newDeployedRig, run: (*rig).detach, next: (*rig).bootstrap},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			walk := func(r *rig) error {
				if err := flow.run(r); err != nil || flow.next == nil {
					return err
				}
				r.fault = nil
				return flow.next(r)
			}
			var ops []string
			r := flow.prepare(t)
			r.fault = func(op string) error {
				if !slices.Contains(ops, op) {
					ops = append(ops, op)
				}
				return nil
			}
			r.want(tfhosts.ExitOK, walk(r))
			r.whole()
			for _, op := range ops {
				t.Run(op, func(t *testing.T) {
					r := flow.prepare(t)
					r.fault = func(now string) error {
						if now == op {
							return errors.New("the test fails this operation")
						}
						return nil
					}
					first := walk(r)
					r.fault = nil
					if err := walk(r); err != nil {
						t.Fatalf("the same command again: %v\nthe first time: %v", err, first)
					}
					r.whole()
				})
			}
			t.Log(len(ops), "operations")
		})
	}
}

// newRefusedRig returns a rig with a state that the server did not accept.
func newRefusedRig(t *testing.T) *rig {
	r := newDeployedRig(t)
	r.host.Fault(foreigntest.Post, foreigntest.Fault{Status: http.StatusRequestEntityTooLarge})
	r.want(tfhosts.ExitSalvage, r.run("apply", r.apply, nil))
	return r
}

// newLocalRig returns a rig whose state is on this machine, although its setup has a server now.
func newLocalRig(t *testing.T) *rig {
	r := newRig(t)
	server := r.setup.Backend
	r.setup.LocalAddress = filepath.Join(r.dir, "tf-hosts.json")
	r.setup.Backend = tfhosts.HTTPBackend{Address: r.setup.LocalAddress}
	r.want(tfhosts.ExitOK, r.run("apply", r.apply, nil))
	r.setup.Backend = server
	r.host.Start()
	return r
}

// migrate does what tf-hosts state migrate does.
func (r *rig) migrate() (err error) {
	dir, cfg := r.open(migrate, nil)
	defer func() { err = errors.Join(err, dir.Close()) }()
	return Migrate(context.Background(), dir, cfg, nil)
}

// bootstrap does what BOOTSTRAP=1 tf-hosts apply does with the state. The first apply starts the server.
func (r *rig) bootstrap() error {
	return r.run("apply", func(s *State) error {
		ctx := context.Background()
		if s.Place == NoBackend {
			if _, err := s.BeginFirstCycle(); err != nil {
				return err
			}
			if err := r.apply(s); err != nil {
				return err
			}
			r.host.Start()
			if err := s.AwaitBackend(ctx); err != nil {
				return err
			}
		}
		if s.Place != OnBackend {
			if err := s.SendToBackend(ctx); err != nil {
				return err
			}
			if err := read(s); err != nil {
				return err
			}
			if err := s.FinishMove(); err != nil {
				return err
			}
		}
		return r.apply(s)
	}, func(cfg *Config) { cfg.Bootstrap, cfg.SelfServed = true, true })
}

// restore does what tf-hosts state restore does.
func (r *rig) restore(local bool) (err error) {
	dir, cfg := r.open("state-restore", nil)
	defer func() { err = errors.Join(err, dir.Close()) }()
	return Restore(context.Background(), dir, cfg, local)
}

// detach moves the state to this machine, as a destroy does, and back, because the user declines.
func (r *rig) detach() error {
	return r.run("destroy", func(s *State) (err error) {
		if s.Place == InFile {
			return nil
		}
		unlock, err := s.Detach(context.Background())
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, unlock()) }()
		_, err = s.Reattach(context.Background())
		return err
	}, nil)
}

func TestPlanWarnsAboutAStateThatIsNotStored(t *testing.T) {
	r := newRefusedRig(t)
	read := func(*State) error { return nil }
	r.want(tfhosts.ExitOK, r.run("plan", read, nil))
	if !r.warned() {
		t.Error("a plan uses the older state without a warning")
	}
	r.want(tfhosts.ExitOK, r.run("apply", r.apply, nil))
	r.want(tfhosts.ExitOK, r.run("plan", read, nil))
	if r.warned() {
		t.Errorf("the state is stored, but a plan warns: %v", r.events)
	}
}

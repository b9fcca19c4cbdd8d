package provider

import (
	"context"
	"slices"
	"sync"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

// reader reads stored steps and data sources on their hosts, in as few round trips as possible.
type reader struct {
	conns      *Connections
	configured *configured
	stored     *stored
	stage      *stage
	known      sync.Map // by dataKey: what data sources have read in this run
}

// read returns what is on the host of a stored step. The first read of a walk reads all steps that the state has on
// this host, in one round trip.
func (r *reader) read(ctx context.Context, stored login, s *steps.Step) (reading steps.Reading, err error) {
	err = r.conns.withLogin(ctx, stored, func(one *host) error {
		permitted, err := r.configured.permit(one.login, s)
		if err != nil {
			reading = steps.Reading{Err: err}
			return one.Connect(ctx)
		}
		r.fetch(ctx, stored.key(), one)
		reading, err = one.Read(ctx, permitted)
		return err
	})
	return reading, err
}

// fetch reads all steps that the state has with this login, and the facts of the host, if nobody has done so in
// this walk.
func (r *reader) fetch(ctx context.Context, storedLogin string, one *host) {
	f := r.stored.fetch(storedLogin, one.login.key())
	if len(f.steps)+len(f.facts) < 2 {
		return
	}
	f.once.Do(func() {
		all := slices.Clip(f.facts)
		for _, s := range f.steps {
			if permitted, err := r.configured.permit(one.login, s.step); err == nil {
				all = append(all, permitted)
			} else {
				f.refused = append(f.refused, s)
			}
		}
		// If this fails, each step is read on its own, and has its own error.
		_ = one.Prefetch(ctx, all)
		f.done.Store(true)
	})
}

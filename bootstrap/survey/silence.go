package survey

import (
	"context"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A run waits only connectLimit for a host before it plans. A host on a bad link deserves the whole time-out before its deploy fails, but a dead
// host should cost that only once, and keep no living host waiting.

// freshFor is how long the silence of a host counts against its time-out.
const freshFor = time.Minute

// AskAgain gives those of some hosts that were silent the rest of their time-out, in the background. If their silence is old, or isOld is set,
// they get all of it.
func (s *Survey) AskAgain(ctx context.Context, set nodes.Set, isOld bool) {
	ctx, cancel := context.WithCancel(ctx)
	s.cancels = append(s.cancels, cancel)
	for name, node := range set {
		req, err := node.Request()
		if err != nil || !s.Facts(name).IsSilent || node.Settings.Install != nil { // an installer has another login
			continue
		}
		first := s.questions[name]
		isFresh := !isOld && time.Since(first.answeredAt) < freshFor
		if isFresh && req.Settings.Limits.Connect != 0 { // the first question had the whole time-out
			s.again[name] = first
			continue
		}
		if isFresh && first.answer.NoAnswer {
			req.Settings.Limits.Connect = int(remote.DialTimeout.Seconds()) - connectLimit
		}
		second := &Question{done: make(chan struct{})}
		s.again[name] = second
		s.askingAgain.Go(func() { second.ask(ctx, s.observer, req) })
	}
}

// Silence waits for the question of AskAgain, and returns its answer if the host is still silent. Otherwise it returns nil. It is safe for
// concurrent use.
func (s *Survey) Silence(ctx context.Context, node nodes.Node) *tfhosts.Observed {
	q := s.again[node.Name]
	req, err := node.Request()
	if q == nil || err != nil {
		return nil
	}
	if facts := q.Await(ctx); facts.IsSilent && q.address == req.Node.Host {
		return &facts.Observed
	}
	return nil
}

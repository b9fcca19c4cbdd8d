package server

import (
	"context"
	"crypto/sha256"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const (
	// failedFor is how long a failed login delays the next ones.
	failedFor = time.Minute
	// maxWaiting limits the logins that wait, for each name and address, and maxAllWaiting in
	// total. Each keeps a connection open.
	maxWaiting    = 10
	maxAllWaiting = 1000
	// maxFailed limits the number of failed logins in memory.
	maxFailed = 10_000
)

// guesses slows down password guessing. After a failed login, further logins with the same name
// from the same address wait before their password is checked. The right password waits, too:
// otherwise a guesser could hang up on every slow answer. Users at other addresses do not wait,
// and a user at the same address can still log in.
type guesses struct {
	delay time.Duration

	mu      sync.Mutex
	failed  map[guesser]*failures
	waiting int
}

type guesser struct {
	name [sha256.Size]byte
	addr netip.Prefix
}

type failures struct {
	last    time.Time
	waiting int
}

// admit delays a login if necessary. It returns false if too many logins wait already, or if the
// client has gone.
func (g *guesses) admit(ctx context.Context, who guesser) bool {
	g.mu.Lock()
	f := g.failed[who]
	if f == nil || time.Since(f.last) > failedFor {
		g.mu.Unlock()
		return true
	}
	if f.waiting >= maxWaiting || g.waiting >= maxAllWaiting {
		g.mu.Unlock()
		return false
	}
	f.waiting++
	g.waiting++
	g.mu.Unlock()
	defer func() {
		g.mu.Lock()
		f.waiting--
		g.waiting--
		g.mu.Unlock()
	}()
	return tfhosts.Sleep(ctx, g.delay) == nil
}

// fail remembers a failed login.
func (g *guesses) fail(who guesser) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if f := g.failed[who]; f != nil {
		f.last = time.Now()
		return
	}
	if len(g.failed) >= maxFailed {
		g.forgetOne()
	}
	if g.failed == nil {
		g.failed = make(map[guesser]*failures)
	}
	g.failed[who] = &failures{last: time.Now()}
}

// forgetOne drops the oldest of a few entries. A guesser needs thousands of failed logins to
// push out their own entry, and gains only one or two guesses without a delay.
func (g *guesses) forgetOne() {
	var oldest guesser
	n := 0
	for who, f := range g.failed {
		if n == 0 || f.last.Before(g.failed[oldest].last) {
			oldest = who
		}
		if n++; n == 20 {
			break
		}
	}
	delete(g.failed, oldest)
}

// clientAddr returns the address of the client. For IPv6 it is the /64 network, which usually
// belongs to one machine. Behind a proxy it is the last entry of X-Forwarded-For, which the
// proxy has added.
func (s *Server) clientAddr(r *http.Request) netip.Prefix {
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil { // a unix socket has no address
		host = r.RemoteAddr
	}
	if s.cfg.BehindProxy {
		if all := r.Header.Values("X-Forwarded-For"); len(all) > 0 {
			last := all[len(all)-1]
			host = strings.TrimSpace(last[strings.LastIndexByte(last, ',')+1:])
		}
	}
	addr, err := netip.ParseAddr(host)
	if err != nil {
		return netip.Prefix{}
	}
	addr = addr.Unmap().WithZone("")
	bits := addr.BitLen()
	if addr.Is6() {
		bits = 64
	}
	return netip.PrefixFrom(addr, bits).Masked()
}

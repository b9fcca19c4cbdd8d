package relay_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/internal/testbed/servertest"
)

// cable forwards connections to a server. It breaks at a chosen packet, which it drops: the server has then either served
// the request or not received all of it.
type cable struct {
	address string       // of the state, through the cable
	fuse    atomic.Int64 // the number of packets until it breaks
	fatal   atomic.Bool  // it breaks for good; to the server, the client was killed
	breaks  atomic.Int64
	alive   context.Context
	end     context.CancelFunc
}

func newCable(t *testing.T, server *servertest.Server) *cable {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		panic(err) // not in the goroutine of the test
	}
	c := &cable{address: strings.NewReplacer(
		server.Host, ln.Addr().String(), url.QueryEscape(server.Host), ln.Addr().String()).Replace(server.Address)}
	c.alive, c.end = context.WithCancel(t.Context())
	var all sync.WaitGroup
	t.Cleanup(func() {
		_ = ln.Close() // only now, so that nobody else gets the port
		all.Wait()
	})
	all.Go(func() {
		for {
			near, err := ln.Accept()
			if err != nil {
				return
			}
			far, err := new(net.Dialer).DialContext(c.alive, "tcp", server.Host)
			if err != nil {
				near.Close()
				continue
			}
			all.Go(func() { c.forward(near, far) })
			all.Go(func() { c.forward(far, near) })
		}
	})
	return c
}

func (c *cable) forward(from, to net.Conn) {
	defer from.Close()
	defer to.Close()
	defer context.AfterFunc(c.alive, func() { from.Close() })()
	for packet := make([]byte, 64<<10); ; {
		n, err := from.Read(packet)
		if err != nil {
			return
		}
		if c.fuse.Add(-1) == 0 {
			if c.breaks.Add(1); c.fatal.Load() {
				c.end()
			}
			return
		}
		if _, err := to.Write(packet[:n]); err != nil {
			return
		}
	}
}

// runner is a client with its own relay, which gets the requests that OpenTofu would send.
type runner struct {
	*cable
	ep   relay.Endpoint
	http *http.Transport
}

func newRunner(t *testing.T, server *servertest.Server) *runner {
	r := &runner{cable: newCable(t, server)}
	_, r.ep = startRelay(t, relay.Config{
		Upstream: openStore(t, r.address, server.Getenv), Contacted: true, RetryWaitMin: time.Millisecond, RetryWaitMax: 50 * time.Millisecond,
		Fault: func(op string) error {
			if strings.HasPrefix(op, "relay.") && r.alive.Err() != nil {
				return errors.New("killed")
			}
			return nil
		},
	})
	r.http = transport(t, r.ep)
	r.http.DisableKeepAlives = false
	t.Cleanup(r.http.CloseIdleConnections)
	return r
}

// do returns the status 0 if the relay does not answer.
func (r *runner) do(method, query string, body []byte) (status int, answer []byte) {
	req, _ := http.NewRequest(method, r.ep.Address+query, bytes.NewReader(body))
	req.SetBasicAuth(r.ep.Username, r.ep.Password)
	resp, err := r.http.RoundTrip(req)
	if err != nil {
		return 0, nil
	}
	defer resp.Body.Close()
	if answer, err = io.ReadAll(resp.Body); err != nil {
		return 0, nil
	}
	return resp.StatusCode, answer
}

// writeLog is a state to which each round appends its lock ID.
type writeLog struct {
	Lineage string   `json:"lineage"`
	Serial  int      `json:"serial"`
	Writes  []string `json:"writes"`
}

// referee checks the rounds of all runners.
type referee struct {
	t *testing.T
	// sessions means that a lock ends with its connection.
	sessions bool
	// restarts is odd during a restart.
	restarts atomic.Int64
	written  chan struct{}

	mu           sync.Mutex
	holders      map[string]func() bool // whether each holder must still have its lock
	acknowledged []string
	serial       int // the highest one that was read or acknowledged
}

// round locks, reads, writes and unlocks. It reports whether the write was acknowledged.
func (f *referee) round(r *runner, id string, whenLocked func()) (written bool) {
	var intact func() bool
	for status := http.StatusLocked; status != http.StatusOK; {
		breaks, restarts := r.breaks.Load(), f.restarts.Load()
		intact = func() bool {
			return r.alive.Err() == nil && (!f.sessions || r.breaks.Load() == breaks && f.restarts.Load() == restarts && restarts%2 == 0)
		}
		if status, _ = r.do("LOCK", "", []byte(lockJSON(id))); status == http.StatusLocked && !f.t.Failed() {
			time.Sleep(time.Duration(20+mathrand.IntN(40)) * time.Millisecond) // as -lock-timeout does
		} else if status != http.StatusOK {
			f.refused("LOCK", status, r.alive.Err() == nil)
			return false
		}
	}
	f.mu.Lock()
	for other, stillHolds := range f.holders {
		if stillHolds() && intact() {
			f.t.Errorf("two holders: %s and %s", other, id)
		}
	}
	f.holders[id] = intact
	acknowledged, serial := f.acknowledged, f.serial
	f.mu.Unlock()
	defer func() {
		f.mu.Lock()
		delete(f.holders, id)
		f.mu.Unlock()
		if status, _ := r.do("UNLOCK", "", []byte(lockJSON(id))); status != http.StatusOK {
			f.refused("UNLOCK", status, r.alive.Err() == nil)
		}
	}()
	whenLocked()
	status, body := r.do("GET", "", nil)
	if status != http.StatusOK && status != http.StatusNotFound {
		f.refused("GET", status, r.alive.Err() == nil)
		return false
	}
	log := f.check(body, acknowledged, serial)
	f.saw(log.Serial)
	log.Serial, log.Writes = log.Serial+1, append(log.Writes, id)
	body, _ = json.Marshal(log)
	if status, _ := r.do("POST", "?ID="+id, body); status != http.StatusOK {
		f.refused("POST", status, intact())
		// OpenTofu tries again with its final state.
		log.Serial++
		body, _ = json.Marshal(log)
		if status, _ = r.do("POST", "?ID="+id, body); status != http.StatusOK {
			return false
		}
	}
	f.saw(log.Serial, id)
	f.written <- struct{}{}
	return true
}

func (f *referee) refused(method string, status int, withoutReason bool) {
	if withoutReason {
		f.t.Errorf("%s = %d, although nothing stopped this client", method, status)
	}
}

func (f *referee) saw(serial int, acknowledged ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.serial, f.acknowledged = max(f.serial, serial), append(f.acknowledged, acknowledged...)
}

// check parses a state, and compares it with the writes and the serial from before it was read.
func (f *referee) check(body []byte, acknowledged []string, serial int) writeLog {
	log := writeLog{Lineage: "l"}
	if err := json.Unmarshal(body, &log); err != nil && len(body) > 0 {
		f.t.Error(err)
	}
	if log.Serial < serial {
		f.t.Errorf("the serial went back from %d to %d", serial, log.Serial)
	}
	if i := slices.IndexFunc(acknowledged, func(id string) bool { return !slices.Contains(log.Writes, id) }); i >= 0 {
		f.t.Errorf("the acknowledged write %d is lost in serial %d", i, log.Serial)
	}
	return log
}

// Each client repeats a round until its write is acknowledged. The checks hold for every order of events.
func TestSlowStoresLoseNothing(t *testing.T) {
	const clients, rounds = 8, 50
	onEachStore(t, func(t *testing.T, server *servertest.Server) {
		f := &referee{
			t: t, sessions: strings.HasPrefix(server.Address, "postgres:"),
			written: make(chan struct{}, clients*rounds), holders: map[string]func() bool{},
		}
		server.Env = append(server.Env, "PGCONNECT_TIMEOUT=120") // a slow machine must not end a session
		var breaks, kills, repeated atomic.Int64
		var all sync.WaitGroup
		for n := range clients {
			r := newRunner(t, server)
			all.Go(func() {
				for round, try := 0, 0; round < rounds && !t.Failed(); try++ {
					arm := func() { // over all clients and rounds, every packet of a round gets its turn
						r.fatal.Store(try%5 == 0)
						r.fuse.Store(int64(1 + (n*rounds+try)/4%19))
					}
					id, whenLocked := rand.Text(), func() {}
					switch try % 4 {
					case 0:
						arm()
					case 1:
						whenLocked = arm
					}
					if f.round(r, id, whenLocked) {
						round++
					} else {
						repeated.Add(1)
					}
					r.fuse.Store(0)
					if r.alive.Err() != nil {
						kills.Add(1)
						r = newRunner(t, server)
						if !f.sessions {
							r.do("UNLOCK", "", fmt.Appendf(nil, `{"ID": %q}`, id)) // force-unlock; the lock may not exist
						}
					} else if r.breaks.Swap(0) > 0 {
						breaks.Add(1)
					}
				}
			})
		}
		go func() {
			all.Wait()
			close(f.written)
		}()
		for n := 1; ; n++ {
			if _, ok := <-f.written; !ok {
				break
			}
			if n%90 == 0 {
				f.restarts.Add(1)
				server.Restart()
				f.restarts.Add(1)
			}
		}
		body, err := openStore(t, server.Address, server.Getenv).Get(t.Context())
		wantError(t, "last read", err, nil)
		f.check(body, f.acknowledged, f.serial)
		t.Logf("%d writes, %d cut connections, %d killed clients, %d restarts, %d repeated rounds",
			len(f.acknowledged), breaks.Load(), kills.Load(), f.restarts.Load()/2, repeated.Load())
		if len(f.acknowledged) != clients*rounds || breaks.Load() == 0 || kills.Load() == 0 {
			t.Error("the test did not go through all rounds and faults")
		}
	})
}

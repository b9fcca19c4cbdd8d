package foreigntest

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
)

// Op is a request of the protocol. Its HTTP method is configurable.
type Op string

// The requests.
const (
	Get    Op = "get"
	Post   Op = "post"
	Lock   Op = "lock"
	Unlock Op = "unlock"
)

func opOf(r *http.Request) Op {
	lock := strings.HasSuffix(r.URL.Path, "/lock")
	switch {
	case r.Method == "LOCK", r.Method == http.MethodPost && lock:
		return Lock
	case r.Method == "UNLOCK", r.Method == http.MethodDelete:
		return Unlock
	case r.Method == http.MethodPost:
		return Post
	}
	return Get
}

// Fault is what happens to a request. The zero Fault does nothing.
type Fault struct {
	// Before runs before the server gets the request, and After before the client gets the answer.
	Before, After func()
	// DropBefore closes the connection instead of serving the request, and DropAfter instead of answering.
	DropBefore, DropAfter bool
	// Delay is the time before the server gets the request.
	Delay time.Duration
	// Status, Body and Location are the answer, and the server does not get the request.
	Status   int
	Body     string
	Location string
	// Answer returns the status and the body for the body of the request. The server does not get it.
	Answer func(body []byte) (int, string)
	// Truncate sends only half of the answer.
	Truncate bool
}

// Times returns n times the same fault.
func Times(n int, f Fault) []Fault {
	return slices.Repeat([]Fault{f}, n)
}

// Page is the answer of an ordinary web server.
func Page() Fault {
	return Fault{Status: http.StatusOK, Body: "<!doctype html><title>Welcome</title>"}
}

// Stored is a state that the server has stored.
type Stored struct {
	Meta api.Meta
	Body []byte
}

// Host is a state server with faults. It has its own port.
type Host struct {
	tb   testing.TB
	addr string
	open Open

	mu     sync.Mutex
	faults map[Op][]Fault
	stored []Stored
	served map[Op]int

	run    sync.Mutex // guards the server
	server *http.Server
	ended  chan struct{}
	close  func() error
	// current is the handler of the server.
	current http.Handler
	later   sync.WaitGroup
}

// Open returns the handler for a server that starts, and the function that closes it.
type Open func() (http.Handler, func() error, error)

// Keep uses the same handler after a restart.
func Keep(h http.Handler) Open {
	return func() (http.Handler, func() error, error) { return h, func() error { return nil }, nil }
}

// NewHost reserves a port. Call Start to start the server. It stops at the end of the test.
//
// The server can stop and start again on its port. In the meantime, the port could become the local port of any connection
// from 127.0.0.1. So it stays reserved there, and the server listens on 127.0.0.2.
func NewHost(tb testing.TB, open Open) *Host {
	tb.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	addr := net.JoinHostPort("127.0.0.2", strconv.Itoa(l.Addr().(*net.TCPAddr).Port))
	h := &Host{tb: tb, addr: addr, open: open, faults: map[Op][]Fault{}, served: map[Op]int{}}
	tb.Cleanup(func() {
		h.later.Wait()
		h.Stop()
		if err := l.Close(); err != nil {
			tb.Error(err)
		}
	})
	return h
}

// URL returns the address of the server.
func (h *Host) URL() string { return "http://" + h.addr }

// Start starts the server if it is not running.
func (h *Host) Start() {
	h.run.Lock()
	defer h.run.Unlock()
	if h.server != nil {
		return
	}
	handler, end, err := h.open()
	if err != nil {
		h.tb.Errorf("starting the state server: %v", err)
		return
	}
	l, err := net.Listen("tcp", h.addr)
	// A process that another test is starting has the old socket until its exec.
	for end := time.Now().Add(time.Minute); errors.Is(err, syscall.EADDRINUSE) && time.Now().Before(end); {
		<-time.After(10 * time.Millisecond)
		l, err = net.Listen("tcp", h.addr)
	}
	if err != nil {
		h.tb.Errorf("starting the state server: %v", errors.Join(err, end()))
		return
	}
	front := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h.serve(handler, w, r) })
	server := &http.Server{Handler: front, ReadHeaderTimeout: time.Minute}
	ended := make(chan struct{})
	h.server, h.ended, h.close, h.current = server, ended, end, handler
	go func() {
		defer close(ended)
		_ = server.Serve(l) // ends with Stop
	}()
}

// Stop stops the server like a power cut. Requests that have reached the handler go on.
func (h *Host) Stop() {
	h.run.Lock()
	defer h.run.Unlock()
	if h.server == nil {
		return
	}
	_ = h.server.Close() // like a power cut
	<-h.ended
	if err := h.close(); err != nil {
		h.tb.Errorf("stopping the state server: %v", err)
	}
	h.server = nil
}

// Bounce stops the server, and starts it again after d without waiting for that. between runs while the
// server is down; it may be nil.
func (h *Host) Bounce(d time.Duration, between func()) {
	h.Stop()
	h.later.Go(func() {
		if between != nil {
			between()
		}
		time.Sleep(d)
		h.Start()
	})
}

// Fault sets the faults for the next requests of one kind.
func (h *Host) Fault(op Op, faults ...Fault) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.faults[op] = faults
}

// Left returns the number of faults that have not happened.
func (h *Host) Left() (n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.faults {
		n += len(f)
	}
	return n
}

// Calm removes all faults.
func (h *Host) Calm() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.faults = map[Op][]Fault{}
}

// Stored returns the states that the server has stored, oldest first.
func (h *Host) Stored() []Stored {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append([]Stored{}, h.stored...)
}

// Served returns the number of successful requests of one kind.
func (h *Host) Served(op Op) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.served[op]
}

// Direct sends a request to the server, without a fault.
func (h *Host) Direct(method, path, body string) (int, []byte) {
	h.run.Lock()
	handler := h.current
	h.run.Unlock()
	rec := httptest.NewRecorder()
	req := httptest.NewRequest(method, "http://127.0.0.1"+path, strings.NewReader(body))
	if _, needsLogin := handler.(*Nimbolus); needsLogin {
		req.SetBasicAuth(NimbolusUser, NimbolusPassword)
	}
	handler.ServeHTTP(rec, req)
	return rec.Code, rec.Body.Bytes()
}

func (h *Host) next(op Op) Fault {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.faults[op]) == 0 {
		return Fault{}
	}
	f := h.faults[op][0]
	h.faults[op] = h.faults[op][1:]
	return f
}

func (h *Host) serve(server http.Handler, w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	op := opOf(r)
	f := h.next(op)
	if f.Before != nil {
		f.Before()
	}
	if f.DropBefore {
		panic(http.ErrAbortHandler)
	}
	if f.Delay > 0 {
		select {
		case <-time.After(f.Delay):
		case <-r.Context().Done():
			panic(http.ErrAbortHandler)
		}
	}
	if f.Answer != nil {
		f.Status, f.Body = f.Answer(body)
	}
	if f.Status != 0 {
		if f.Location != "" {
			w.Header().Set("Location", f.Location)
		}
		w.WriteHeader(f.Status)
		io.WriteString(w, f.Body)
		return
	}
	rec := httptest.NewRecorder()
	server.ServeHTTP(rec, r)
	h.note(op, rec.Code, body)
	if f.After != nil {
		f.After()
	}
	if f.DropAfter {
		panic(http.ErrAbortHandler)
	}
	maps.Copy(w.Header(), rec.Header())
	answer := rec.Body.Bytes()
	if f.Truncate {
		w.Header().Set("Content-Length", strconv.Itoa(len(answer)))
		w.WriteHeader(rec.Code)
		w.Write(answer[:len(answer)/2])
		_ = http.NewResponseController(w).Flush() // cut off next
		panic(http.ErrAbortHandler)
	}
	w.WriteHeader(rec.Code)
	w.Write(answer)
}

func (h *Host) note(op Op, status int, body []byte) {
	if status != http.StatusOK {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.served[op]++
	if op != Post {
		return
	}
	meta, err := api.ParseMeta(body)
	if err != nil {
		h.tb.Errorf("the state server stored an invalid state: %v", err)
	}
	h.stored = append(h.stored, Stored{meta, body})
}

package bootstrap

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

func TestFailedInitIsNotCached(t *testing.T) {
	r := newRig(t, 1)
	for _, op := range []string{"init.write", "init.sync", "init.rename"} {
		r.fault = func(at string) error {
			if at == op {
				return errors.New("power cut")
			}
			return nil
		}
		r.want(tfhosts.ExitFailed, "plan")
		left, err := filepath.Glob(filepath.Join(r.workDir(), "init", "*"))
		if err != nil || len(left) != 0 {
			t.Errorf("after an error at %s: %q, %v", op, left, err)
		}
	}
	r.fault = nil
	r.want(0, "plan")
}

// tf-hosts is killed while its tofu, whose file name is not that of an engine, keeps running.
func TestSlowRunningTofuWithAnotherNameIsAdopted(t *testing.T) {
	r := newRig(t, 1)
	path := r.find.Explicit
	r.find = tofu.FindConfig{Explicit: filepath.Join(r.dir, "infra"), Environ: os.Environ()}
	if err := copyFile(path, r.find.Explicit); err != nil {
		t.Fatal(err)
	}
	r.wantCode(t, 0, "apply")
	r.change()
	r.killApply(t, "relay.post")
	next := r.wantCode(t, 0, "apply")
	if !slices.ContainsFunc(next.eventsOfTheRun, func(e tfhosts.Event) bool { return e.Op == "adopt" }) || len(next.deployed) != 0 {
		t.Errorf("the next run deployed %q and did not serve the tofu that lives:\n%s", next.deployed, tail(next.stderr))
	}
	r.whole(t)
}

// tf-hosts is killed while its tofu keeps running. Another process takes the port on which that
// tofu looks for the state.
func TestSlowRunWaitsForThePortOfARunningTofu(t *testing.T) {
	r := newRig(t, 1)
	r.wantCode(t, 0, "apply")
	r.change()
	r.killApply(t, "relay.post")
	other, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", r.ledger(t).Run.Port))
	if err != nil {
		t.Fatal(err)
	}
	asked := false
	r.onEvent = func(e tfhosts.Event) {
		if strings.Contains(e.Message, "another process") {
			asked = true
			if err := other.Close(); err != nil {
				t.Error(err)
			}
		}
	}
	if next := r.wantCode(t, 0, "apply"); !asked || len(next.deployed) != 0 {
		t.Errorf("asked of the port: %v; the next run deployed %q:\n%s", asked, next.deployed, tail(next.stderr))
	}
	r.whole(t)
}

// tf-hosts is killed, and another user of the machine listens on the port where its tofu sends the state.
func TestSlowLocalUserTakesThePortOfAKilledRun(t *testing.T) {
	r := newRig(t, 1)
	r.wantCode(t, 0, "apply")
	r.change()
	r.killApply(t, "relay.post")
	run := r.ledger(t).Run
	listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", run.Port))
	if err != nil {
		t.Fatal(err)
	}
	// The port accepts what it gets, as a relay would: then tofu would also forget the state.
	asked := make(chan string, 100)
	other := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, req *http.Request) {
		_, password, _ := req.BasicAuth()
		body, _ := io.ReadAll(req.Body)
		asked <- req.Method + " with the password " + password + ": " + string(body)
	})}}
	connected := make(chan struct{})
	once := sync.OnceFunc(func() { close(connected) })
	other.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateClosed || state == http.StateIdle {
			once()
		}
	}
	other.Start()
	<-connected
	other.Close()
	close(asked)
	for request := range asked {
		t.Errorf("another user got %s", request)
	}
	if next := r.wantCode(t, 0, "apply"); len(next.deployed) != 0 {
		t.Errorf("the next run deployed %q again:\n%s", next.deployed, tail(next.stderr))
	}
	r.whole(t)
}

func copyFile(from, to string) error {
	src, err := os.Open(from)
	if err != nil {
		return err
	}
	defer src.Close()
	dst, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY, 0o700)
	if err != nil {
		return err
	}
	_, err = io.Copy(dst, src)
	return errors.Join(err, dst.Close())
}

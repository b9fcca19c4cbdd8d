package state

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"time"
	"weak"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// "tf-hosts all" runs all groups with the same context. It must not keep the states of groups that are done.
func TestServedStateIsReleased(t *testing.T) {
	dir, err := workdir.Open(t.Context(), t.TempDir(), workdir.Options{})
	if err != nil {
		t.Fatal(err)
	}
	s, err := OpenLocal(dir, Config{Setup: &tfhosts.Setup{}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Serve(t.Context()); err != nil {
		t.Fatal(err)
	}
	served := weak.Make(s.relay)
	if err := s.StopServing(); err != nil {
		t.Fatal(err)
	}
	runtime.GC()
	if served.Value() != nil {
		t.Error("the relay is still in memory")
	}
}

// readerFunc is an io.Reader.
type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

// OpenTofu is killed right after it has sent a LOCK, which arrives while the run ends.
func TestLockThatArrivesLateIsReleased(t *testing.T) {
	r := newDeployedRig(t)
	r.want(tfhosts.ExitOK, r.run("apply", func(s *State) error {
		endpoint, err := s.Serve(context.Background())
		if err != nil {
			return err
		}
		stopped := make(chan error, 1)
		lock := strings.NewReader(`{"ID":"late"}`)
		req, err := http.NewRequest("LOCK", endpoint.Address, readerFunc(func(b []byte) (int, error) {
			if lock.Len() == int(lock.Size()) { // the relay has the header, and asks for the body
				go func() { stopped <- s.StopServing() }()
				for { // until it accepts no more requests
					conn, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", endpoint.Port))
					if err != nil {
						break
					}
					conn.Close()
				}
			}
			return lock.Read(b)
		}))
		if err != nil {
			return err
		}
		req.ContentLength = lock.Size()
		req.Header.Set("Expect", "100-continue")
		req.SetBasicAuth(endpoint.Username, endpoint.Password)
		trusted := x509.NewCertPool()
		trusted.AppendCertsFromPEM([]byte(endpoint.Certificate))
		tofu := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: trusted}, ExpectContinueTimeout: time.Hour}
		answer, err := tofu.RoundTrip(req)
		if err != nil {
			return err
		}
		if answer.StatusCode != http.StatusOK {
			t.Errorf("the LOCK got the answer %s", answer.Status)
		}
		return errors.Join(answer.Body.Close(), <-stopped)
	}, nil))
	r.whole()
}

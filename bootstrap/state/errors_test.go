package state

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// wantHint checks the exit code of a run, and that its hint names a setting or a command.
func (r *rig) wantHint(code int, way string, err error) {
	r.Helper()
	r.want(code, err)
	if exit, ok := errors.AsType[*tfhosts.ExitError](err); !ok || !strings.Contains(exit.Hint.String(), way) {
		r.Errorf("%v: want a hint with %q, got %#v", err, way, exit)
	}
}

func status(code int) foreigntest.Fault { return foreigntest.Fault{Status: code} }

func TestEachAnswerNamesAWayOn(t *testing.T) {
	const failed, kept = tfhosts.ExitFailed, tfhosts.ExitSalvage
	for _, row := range []struct {
		op     foreigntest.Op
		answer foreigntest.Fault
		code   int
		way    string
	}{
		{foreigntest.Get, foreigntest.Page(), failed, "http_backend.address"},
		{foreigntest.Get, status(302), failed, "http_backend.headers"},
		{foreigntest.Get, status(400), failed, "cert_file"},
		{foreigntest.Get, status(403), failed, `"basic"`},
		{foreigntest.Get, status(407), failed, "NO_PROXY"},
		{foreigntest.Get, status(421), failed, "421"},
		{foreigntest.Lock, foreigntest.Page(), failed, "lock_address"},
		{foreigntest.Lock, status(204), failed, "lock_address"},
		{foreigntest.Lock, status(403), failed, "LOCK"},
		{foreigntest.Lock, status(404), failed, "lock_address"},
		{foreigntest.Unlock, status(405), failed, "unlock_method"},
		{foreigntest.Post, status(202), kept, "202"},
		{foreigntest.Post, status(405), kept, "update_method"},
		{foreigntest.Post, status(413), kept, "client_max_body_size"},
	} {
		t.Run(string(row.op)+" "+http.StatusText(row.answer.Status), func(t *testing.T) {
			t.Parallel()
			r := newDeployedRig(t)
			r.host.Fault(row.op, foreigntest.Times(10, row.answer)...)
			r.wantHint(row.code, row.way, r.run("apply", r.apply, nil))
			r.host.Calm()
			r.want(tfhosts.ExitOK, r.run("apply", r.apply, nil))
			r.whole()
		})
	}
}

func TestEachTLSErrorNamesAWayOn(t *testing.T) {
	for way, err := range map[string]error{
		"ca_file":   &tls.CertificateVerificationError{Err: x509.UnknownAuthorityError{}},
		"a name":    &tls.CertificateVerificationError{Err: x509.HostnameError{Certificate: &x509.Certificate{}}},
		"clock":     &tls.CertificateVerificationError{Err: x509.CertificateInvalidError{Reason: x509.Expired}},
		"cert_file": errors.New("remote error: tls: certificate required"),
	} {
		err = client.Classify(t.Context(), err)
		if hint := (Config{Setup: &tfhosts.Setup{}}).hint(err); !strings.Contains(hint.String(), way) {
			t.Errorf("%v: hint %q, want %q", err, hint, way)
		}
		if patience(err, waitLimit) == 0 {
			t.Errorf("%v ends the wait at once", err)
		}
	}
}

func TestProxyAnswersInPlaceOfTheServer(t *testing.T) {
	for _, row := range []struct {
		answer   foreigntest.Fault
		code     int
		endsWait bool
	}{
		{answer: foreigntest.Page(), code: tfhosts.ExitFailed},
		{answer: status(302), code: tfhosts.ExitFailed},
		{answer: status(400), code: tfhosts.ExitFailed},
		{answer: status(401), code: tfhosts.ExitFailed, endsWait: true},
		{answer: status(403), code: tfhosts.ExitFailed, endsWait: true},
		{answer: status(404), code: tfhosts.ExitFailed},
		{answer: status(502), code: tfhosts.ExitUnreachable},
	} {
		t.Run(http.StatusText(row.answer.Status), func(t *testing.T) {
			t.Parallel()
			r := newRig(t)
			answer := func(times int) {
				r.host.Fault(foreigntest.Get, foreigntest.Times(times, row.answer)...)
				r.host.Fault(foreigntest.Lock, foreigntest.Times(times, row.answer)...)
				r.host.Start()
			}
			cycle1 := func(answers int, limit time.Duration) error {
				return r.run("apply", func(s *State) error {
					if s.Place != NoBackend {
						t.Fatalf("place %d, want cycle 1", s.Place)
					}
					_, err := s.BeginFirstCycle()
					r.want(tfhosts.ExitOK, errors.Join(err, r.apply(s)))
					answer(answers)
					return s.AwaitBackend(t.Context())
				}, func(cfg *Config) { cfg.Bootstrap, cfg.SelfServed, cfg.Wait = true, true, limit })
			}

			answer(1000) // a new bootstrap does not start
			r.wantHint(row.code, "run NODE", r.bootstrap())

			r.host.Stop() // cycle 1 deploys a broken proxy
			r.want(row.code, cycle1(1000, time.Nanosecond))

			// The next run can deploy the repair, and waits until the proxy is ready.
			if err := cycle1(1, time.Hour); (err != nil) != row.endsWait {
				t.Errorf("wait = %v, want an error: %v", err, row.endsWait)
			}
			r.host.Calm()
			r.want(tfhosts.ExitOK, r.bootstrap())
			r.whole()
		})
	}
}

func TestServerOnANodeGetsTheLockAddressesAndTheHost(t *testing.T) {
	r := newRig(t)
	gitlab := foreigntest.NewGitLab("ann")
	r.host = foreigntest.NewHost(t, foreigntest.Keep(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.Host != "site.test" {
			t.Errorf("a request for the host %q", req.Host)
		}
		gitlab.ServeHTTP(w, req)
	})))
	r.host.Start()
	const address = "http://localhost/s"
	r.setup.Self = &tfhosts.SelfBackend{Node: "prod.a", Port: 80, Path: "/s"}
	r.setup.Backend = tfhosts.HTTPBackend{
		Address: address, Headers: map[string]string{"host": "site.test"},
		LockAddress: address + "/lock", LockMethod: http.MethodPost, UnlockAddress: address + "/lock", UnlockMethod: http.MethodDelete,
	}
	forward := Forward{Close: func() error { return nil }, Dial: func(_ context.Context, network, _ string) (net.Conn, error) {
		return net.Dial(network, strings.TrimPrefix(r.host.URL(), "http://"))
	}}
	r.want(tfhosts.ExitOK, r.run("apply", r.apply, func(cfg *Config) {
		cfg.Forward = func(context.Context, string) (Forward, error) { return forward, nil }
	}))
}

func TestLoginAtTerraformBackend(t *testing.T) {
	r := newRig(t)
	r.host = foreigntest.NewHost(t, foreigntest.Keep(foreigntest.NewNimbolus()))
	r.setup.Backend.Address = r.host.URL() + statePath
	r.host.Start()
	r.wantHint(tfhosts.ExitFailed, `"basic"`, r.run("apply", r.apply, nil))
	r.setup.Backend.Username, r.setup.Backend.Password = foreigntest.NimbolusUser, foreigntest.NimbolusPassword
	r.want(tfhosts.ExitOK, r.run("apply", r.apply, nil))
	r.whole()
	r.setup.Backend.Password = "mistyped"
	r.wantHint(tfhosts.ExitLostState, "password", r.run("apply", r.apply, nil))
}

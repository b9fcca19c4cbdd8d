package health

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
)

// checkHere makes checks from this machine, without a host.
func checkHere(t *testing.T, when string, checks ...tfhosts.HealthCheck) ([]tfhosts.HealthResult, error) {
	t.Helper()
	for i := range checks {
		checks[i].From = "deployer"
	}
	return Check(t.Context(), host.New(host.Config{Settings: tfhosts.NodeSettings{Health: checks}}), when)
}

func TestHealthHTTP(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("/ok", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("all is well")) })
	mux.HandleFunc("/moved", func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "/gone", http.StatusFound) })
	mux.HandleFunc("/teapot", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) })
	mux.HandleFunc("/huge", func(w http.ResponseWriter, _ *http.Request) {
		for range 64 {
			if _, err := w.Write([]byte(strings.Repeat("x", maxBody))); err != nil {
				return
			}
		}
		_, _ = w.Write([]byte("at the end"))
	})
	mux.HandleFunc("/hangs", func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	plain, secure := httptest.NewServer(mux), httptest.NewTLSServer(mux)
	t.Cleanup(plain.Close)
	t.Cleanup(secure.Close)
	ca := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	none := 0
	for _, tt := range []struct {
		name string
		http tfhosts.HTTPCheck
		says string // "" is good
	}{
		{"ok", tfhosts.HTTPCheck{URL: plain.URL + "/ok"}, ""},
		{"its body", tfhosts.HTTPCheck{URL: plain.URL + "/ok", Contains: "well"}, ""},
		{"another body", tfhosts.HTTPCheck{URL: plain.URL + "/ok", Contains: "sick"}, `"sick"`},
		{"a body without end", tfhosts.HTTPCheck{URL: plain.URL + "/huge", Contains: "at the end"}, `"at the end"`},
		{"a redirect is not followed", tfhosts.HTTPCheck{URL: plain.URL + "/moved"}, ""},
		{"a redirect where 200 is wanted", tfhosts.HTTPCheck{URL: plain.URL + "/moved", Status: []int{200}}, "302 Found"},
		{"404", tfhosts.HTTPCheck{URL: plain.URL + "/gone"}, "404 Not Found"},
		{"404 is wanted", tfhosts.HTTPCheck{URL: plain.URL + "/gone", Status: []int{401, 404}}, ""},
		{"418", tfhosts.HTTPCheck{URL: plain.URL + "/teapot", Status: []int{200, 401}}, "418 I'm a teapot"},
		{"no answer", tfhosts.HTTPCheck{URL: plain.URL + "/hangs"}, "no answer within 1s"},
		{"an unknown certificate", tfhosts.HTTPCheck{URL: secure.URL + "/ok"}, "certificate"},
		{"any certificate", tfhosts.HTTPCheck{URL: secure.URL + "/ok", Insecure: true}, ""},
		{"its certificate", tfhosts.HTTPCheck{URL: secure.URL + "/ok", CAFile: ca}, ""},
		{"no certificate file", tfhosts.HTTPCheck{URL: secure.URL + "/ok", CAFile: ca + ".absent"}, "ca.pem.absent"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			web := tfhosts.HealthCheck{Name: "web", HTTP: &tt.http, Retries: &none}
			if tt.name == "no answer" {
				web.Timeout = 1
			}
			results, err := checkHere(t, tfhosts.HealthAfter, web)
			if len(results) != 1 {
				t.Fatalf("results = %+v, want one", results)
			}
			r := results[0]
			if tt.says == "" && (err != nil || !r.OK) || tt.says != "" && (err == nil || r.OK || !strings.Contains(r.Message, tt.says)) {
				t.Errorf("result = %+v, error %v; want %q", r, err, tt.says)
			}
			if err != nil && (!strings.Contains(err.Error(), `health check "web" failed: `) || !strings.Contains(err.Error(), tt.says)) {
				t.Errorf("error = %v, want the check's name and its message", err)
			}
		})
	}
}

// The proxy requires a client certificate, and serves the state only under its name.
func TestStateServerBehindAProxy(t *testing.T) {
	for status, passes := range map[int]bool{200: true, 302: true, 400: true, 401: true, 403: true, 404: true, 500: false, 502: false} {
		proxy := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Host != "state.test" || r.TLS.ServerName != "state.test" {
				panic(http.ErrAbortHandler)
			}
			w.Header().Set("Location", "/login")
			w.WriteHeader(status)
		}))
		proxy.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
		proxy.StartTLS()
		t.Cleanup(proxy.Close)
		key, err := x509.MarshalPKCS8PrivateKey(proxy.TLS.Certificates[0].PrivateKey)
		if err != nil {
			t.Fatal(err)
		}
		setup := tfhosts.Setup{
			Self: &tfhosts.SelfBackend{Node: "a", Scheme: "https", Port: proxy.Listener.Addr().(*net.TCPAddr).Port},
			Backend: tfhosts.HTTPBackend{
				Address: "https://state.test/", Pinned: true,
				CertPEM: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: proxy.Certificate().Raw})),
				KeyPEM:  string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})),
			},
		}
		check := tfhosts.HealthCheck{HTTP: setup.DeploySettings("a").Health[0].HTTP, Retries: new(int)}
		if _, err := checkHere(t, tfhosts.HealthAfter, check); (err == nil) != passes {
			t.Errorf("status %d: %v, want a check that passes: %v", status, err, passes)
		}
	}
}

func TestHealthIsTriedUntilItIsGood(t *testing.T) {
	one := 1
	for _, row := range []struct {
		name    string
		passes  int64 // the first try that passes
		retries *int
		total   int
		tries   int
		seconds float64
	}{
		{name: "passes at the third try", passes: 3, tries: 3, seconds: 2},
		{name: "has one retry", passes: 100, retries: &one, tries: 2, seconds: 1},
		{name: "has a total of 4 s", passes: 100, total: 4, tries: 4, seconds: 3},
	} {
		t.Run(row.name, func(t *testing.T) {
			var asked atomic.Int64
			srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				if asked.Add(1) < row.passes {
					w.WriteHeader(http.StatusBadGateway)
				}
			}))
			defer srv.Close()
			synctest.Test(t, func(t *testing.T) {
				web := tfhosts.HealthCheck{Name: "web", HTTP: &tfhosts.HTTPCheck{URL: srv.URL}, Interval: 1, Retries: row.retries, Total: row.total}
				results, err := checkHere(t, tfhosts.HealthAfter, web)
				r, good := results[0], row.passes < 100
				if r.OK != good || (err == nil) != good || (r.Message == "200 OK") != good || r.When != tfhosts.HealthAfter {
					t.Errorf("result = %+v, error %v; want a check that passed: %v", r, err, good)
				}
				if r.Tries != row.tries || r.Seconds != row.seconds {
					t.Errorf("%d tries in %v s, want %d in %v s", r.Tries, r.Seconds, row.tries, row.seconds)
				}
			})
		})
	}
}

func TestHealthChecksRunInParallel(t *testing.T) {
	// Each answers once the other was asked too.
	meet := make(chan struct{})
	srv := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		select {
		case meet <- struct{}{}:
		case <-meet:
		case <-r.Context().Done():
		}
	}))
	t.Cleanup(srv.Close)
	none := 0
	one := tfhosts.HealthCheck{Name: "one", HTTP: &tfhosts.HTTPCheck{URL: srv.URL}, Timeout: 5, Retries: &none}
	two := one
	two.Name, two.When = "two", tfhosts.HealthBoth
	dead := tfhosts.HealthCheck{Name: "dead", TCP: "127.0.0.1:1", Retries: &none, When: tfhosts.HealthBefore}
	last := tfhosts.HealthCheck{Name: "last", TCP: srv.Listener.Addr().String()}

	results, err := checkHere(t, tfhosts.HealthAfter, one, two, dead, last)
	if err != nil {
		t.Error(err)
	}
	var names []string
	for _, r := range results {
		names = append(names, r.Name)
	}
	if got := strings.Join(names, " "); got != "one two last" {
		t.Errorf("made after: %s, want one two last, in their order", got)
	}

	_, err = checkHere(t, tfhosts.HealthBefore, last, dead)
	f, ok := errors.AsType[*Error](err)
	if !ok || len(f.Failed) != 1 || !strings.Contains(f.Failed[0], `"dead"`) || !f.Fixable {
		t.Errorf("error = %v, want the failed check", err)
	}
}

func TestHealthBounds(t *testing.T) {
	zero := 0
	for name, tt := range map[string]struct {
		check tfhosts.HealthCheck
		want  bounds
	}{
		"built in": {tfhosts.HealthCheck{}, bounds{10 * time.Second, 2 * time.Second, time.Minute, 10}},
		"set":      {tfhosts.HealthCheck{Timeout: 1, Interval: 3, Total: 4, Retries: &zero}, bounds{time.Second, 3 * time.Second, 4 * time.Second, 0}},
	} {
		if got := boundsOf(tt.check); got != tt.want {
			t.Errorf("%s: boundsOf() = %+v, want %+v", name, got, tt.want)
		}
	}
}

package state

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"time"

	"fediversity.eu/tf-hosts/backend/client"
	stateserver "fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A setup without a state server keeps its state in states/ of the working directory. The code of
// the state server handles it, so it has the same versions, locks and checks, but no port is
// opened: the client calls the handler directly.

// localStoreAddress is the only state in states/.
const localStoreAddress = "http://localhost/state/local/state"

// localRetryTime limits the retries of a failed request. It is short, because no server has to
// start first.
const localRetryTime = 5 * time.Second

// LocalStore returns the directory with the state of a setup that has no state server.
func LocalStore(workDir string) string { return filepath.Join(workDir, "states") }

// openLocalStore returns the Config of a client for the state in dir. closeStore ends its use.
func openLocalStore(dir string, events tfhosts.Events, fault durable.Fault) (cfg client.Config, closeStore func() error, err error) {
	files, err := store.OpenFiles(dir, store.FilesConfig{Init: true, Shared: true, Fault: fault})
	if err != nil {
		return cfg, nil, err
	}
	log := slog.New(serverErrors{slog.DiscardHandler, events})
	srv, err := stateserver.New(stateserver.Config{Store: files, Insecure: true, Logger: log})
	if err != nil {
		return cfg, nil, errors.Join(err, files.Close())
	}
	return client.Config{Address: localStoreAddress, Host: "localhost", Transport: direct{srv}, Name: dir}, files.Close, nil
}

// direct answers the requests of a client with a handler, without a connection.
type direct struct{ handler http.Handler }

// RoundTrip implements http.RoundTripper.
func (d direct) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context()) // a RoundTripper must not change the request
	if r.Body == nil {
		r.Body = http.NoBody
	}
	defer r.Body.Close()
	w := &answer{header: http.Header{}}
	d.handler.ServeHTTP(w, r)
	return &http.Response{
		Status: fmt.Sprintf("%d %s", w.status, http.StatusText(w.status)), StatusCode: w.status, Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		Header: w.header, Body: io.NopCloser(&w.body), ContentLength: int64(w.body.Len()), Request: r,
	}, nil
}

// answer is the http.ResponseWriter of direct.
type answer struct {
	header http.Header
	status int
	body   bytes.Buffer
}

func (a *answer) Header() http.Header { return a.header }

func (a *answer) WriteHeader(status int) {
	if a.status == 0 {
		a.status = status
	}
}

func (a *answer) Write(b []byte) (int, error) {
	a.WriteHeader(http.StatusOK)
	return a.body.Write(b)
}

// serverErrors reports the errors that a state server writes only to its log.
type serverErrors struct {
	slog.Handler
	events tfhosts.Events
}

// Enabled implements slog.Handler.
func (serverErrors) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelError
}

// Handle implements slog.Handler.
func (e serverErrors) Handle(_ context.Context, r slog.Record) error {
	r.Attrs(func(a slog.Attr) bool {
		if a.Key == "error" {
			e.events.Warn("state", fmt.Sprintf("%s: %v", r.Message, a.Value))
		}
		return true
	})
	return nil
}

package state

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/tidwall/gjson"
	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/foreigntest"
	stateserver "fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const statePath = "/state/prod/fleet"

// rig has a state server and a machine that uses it. A function takes the place of OpenTofu, so a run takes
// milliseconds.
type rig struct {
	*testing.T
	dir   string
	host  *foreigntest.Host
	setup *tfhosts.Setup
	// fault fails operations of a run.
	fault func(op string) error
	// created is how many resources the applies have created. None may be missing in the state.
	created int
	// isLenient makes the server act like most others: it accepts any serial and lineage, and lists no versions.
	isLenient bool

	mu     sync.Mutex
	events []tfhosts.Event // of the last run
}

// newRig returns a rig whose server is not running.
func newRig(t *testing.T) *rig {
	r := &rig{T: t, dir: t.TempDir()}
	r.host = foreigntest.NewHost(t, func() (http.Handler, func() error, error) {
		files, err := store.OpenFiles(r.serverDir(), store.FilesConfig{Init: true})
		if err != nil {
			return nil, nil, err
		}
		h, err := stateserver.New(stateserver.Config{Store: files, Insecure: true})
		return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if r.isLenient && strings.HasSuffix(q.URL.Path, "/versions") {
				http.NotFound(w, q)
				return
			}
			if r.isLenient {
				q.Header.Set(api.ForceHeader, "1")
			}
			h.ServeHTTP(w, q)
		}), files.Close, err
	})
	r.setup = &tfhosts.Setup{
		Backend: tfhosts.HTTPBackend{Address: r.host.URL() + statePath, RetryMax: 1, RetryWaitMin: time.Millisecond, RetryWaitMax: 5 * time.Millisecond},
		Nodes:   map[string]tfhosts.SetupNode{"prod.a": {Node: tfhosts.Node{Host: "a.test"}}},
	}
	return r
}

// newDeployedRig returns a rig on whose server an apply has stored a state.
func newDeployedRig(t *testing.T) *rig {
	r := newRig(t)
	r.host.Start()
	r.want(tfhosts.ExitOK, r.run("apply", r.apply, nil))
	return r
}

func (r *rig) serverDir() string { return filepath.Join(r.dir, "server") }
func (r *rig) stateDir() string  { return filepath.Join(r.dir, "work") }
func (r *rig) workDir() string   { return workdir.Path(r.stateDir(), r.setup.Backend.Address) }

// run opens the state for a verb, and calls do with it. change may be nil.
func (r *rig) run(verb string, do func(*State) error, change func(*Config)) (err error) {
	r.Helper()
	dir, cfg := r.open(verb, change)
	defer func() { err = errors.Join(err, dir.Close()) }()
	s, err := Open(r.Context(), dir, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	return do(s)
}

// open prepares the working directory for a verb.
func (r *rig) open(verb string, change func(*Config)) (*workdir.Dir, Config) {
	r.Helper()
	v, ok := tfhosts.LookupVerb(verb)
	if !ok {
		v = tfhosts.Verb{Name: verb, Writes: true} // state-restore and state-migrate do not run OpenTofu
	}
	dir, err := workdir.Open(r.Context(), r.workDir(), workdir.Options{Verb: verb, Writes: v.Writes, Wait: time.Second})
	if err != nil {
		r.Fatal(err)
	}
	r.events = nil
	cfg := Config{
		Setup: r.setup, Nodes: entries(r.setup), Verb: v, StateDir: r.stateDir(), ReclaimOwnLock: true, Wait: 5 * time.Second, LastResort: r.Output(),
		Fault: func(op string) error {
			if r.fault == nil {
				return nil
			}
			return r.fault(op)
		},
		Events: func(e tfhosts.Event) {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.events = append(r.events, e)
		},
	}
	if change != nil {
		change(&cfg)
	}
	return dir, cfg
}

// warned reports whether the last run sent a warning.
func (r *rig) warned() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.events, func(e tfhosts.Event) bool { return e.Kind == tfhosts.EventWarning })
}

// want checks the exit code of a run.
func (r *rig) want(code int, err error) {
	r.Helper()
	if got := tfhosts.ExitCodeOf(err); got != code {
		r.Fatalf("exit code %d, want %d: %v", got, code, err)
	}
}

// onServer returns the state on the server; nil if there is none.
func (r *rig) onServer() []byte {
	r.Helper()
	code, body := r.host.Direct(http.MethodGet, statePath, "")
	switch code {
	case http.StatusOK:
		return body
	case http.StatusNotFound, http.StatusGone:
		return nil
	}
	r.Fatalf("reading the server's state: status %d", code)
	return nil
}

// replace changes the state on the server as somebody else could: without tf-hosts, or from a backup. nil
// removes all states.
func (r *rig) replace(body []byte) {
	r.Helper()
	r.host.Stop()
	if err := os.RemoveAll(r.serverDir()); err != nil {
		r.Fatal(err)
	}
	r.host.Start()
	if body == nil {
		return
	}
	const lock = `{"ID":"replace"}`
	for _, q := range [][3]string{{"LOCK", statePath, lock}, {http.MethodPost, statePath + "?ID=replace", string(body)}, {"UNLOCK", statePath, lock}} {
		if code, answer := r.host.Direct(q[0], q[1], q[2]); code != http.StatusOK {
			r.Fatalf("replacing the state: %s: status %d: %s", q[0], code, answer)
		}
	}
}

// whole checks that the server has a state of the known lineage with all resources, that nobody holds its
// lock, and that no state waits to be stored.
func (r *rig) whole() {
	r.Helper()
	known, err := ReadLedger(r.workDir())
	if err != nil || known == nil {
		r.Fatalf("the ledger is %v, %v", known, err)
	}
	stored := r.onServer()
	if meta, err := api.ParseMeta(stored); err != nil || meta != known.State || known.Mode != ModeRemote {
		r.Errorf("the server has %s; the ledger is %+v", stored, known)
	}
	if got := len(gjson.GetBytes(stored, "resources").Array()); got != r.created {
		r.Errorf("the state has %d resources, want %d", got, r.created)
	}
	const lock = `{"ID":"look"}`
	if code, holder := r.host.Direct("LOCK", statePath, lock); code != http.StatusOK {
		r.Errorf("the lock is held: status %d: %s", code, holder)
	} else if code, _ := r.host.Direct("UNLOCK", statePath, lock); code != http.StatusOK {
		r.Errorf("unlocking again: status %d", code)
	}
	report, err := ExamineWorkDir(r.workDir(), r.setup.Backend.Address)
	if err != nil || len(report.Waiting) > 0 {
		r.Errorf("not stored: %q, %v", report.Waiting, err)
	}
}

// apply does with the state what "tofu apply" does. It creates a resource, and writes errored.tfstate if it
// cannot store the new state.
func (r *rig) apply(s *State) error {
	return useRelay(s, func(c *client.Client, lock string) error {
		body, err := c.Get(context.Background())
		if errors.Is(err, api.ErrNotFound) {
			body, err = fmt.Appendf(nil, `{"version":4,"serial":0,"lineage":%q,"resources":[]}`, rand.Text()), nil
		}
		if err == nil {
			body, err = sjson.SetBytes(body, "serial", gjson.GetBytes(body, "serial").Int()+1)
		}
		if err == nil {
			body, err = sjson.SetBytes(body, "resources.-1", map[string]any{"mode": "managed", "type": "x", "name": fmt.Sprint("x", r.created), "instances": []struct{}{{}}})
		}
		if err != nil {
			return err
		}
		r.created++
		if err := c.Post(context.Background(), lock, body); err != nil {
			return errors.Join(err, os.WriteFile(erroredPath(s.dir), body, 0o600))
		}
		return nil
	})
}

// read does with the state what "tofu plan -lock=false" does.
func read(s *State) error {
	return serveTo(s, func(c *client.Client) error {
		if _, err := c.Get(context.Background()); !errors.Is(err, api.ErrNotFound) {
			return err
		}
		return nil
	})
}

// useRelay calls do with a client that has locked the state.
func useRelay(s *State, do func(c *client.Client, lock string) error) error {
	return serveTo(s, func(c *client.Client) (err error) {
		info := client.NewLockInfo("OperationTypeApply", "")
		if err := c.Lock(context.Background(), info); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, c.Unlock(context.Background(), info)) }()
		return do(c, info.ID)
	})
}

// serveTo serves the state to do, which takes the place of an OpenTofu process.
func serveTo(s *State, do func(*client.Client) error) error {
	endpoint, err := s.Serve(context.Background())
	if err != nil {
		return err
	}
	c, err := client.New(client.Config{Address: endpoint.Address, Username: endpoint.Username, Password: endpoint.Password, CAPEM: endpoint.Certificate})
	if err != nil {
		return err
	}
	defer c.Close()
	if err = do(c); err != nil {
		err = errors.Join(s.Failure(), err)
	}
	return errors.Join(s.SaveRejected(), err, s.StopServing())
}

func entries(s *tfhosts.Setup) map[string]tfhosts.Node {
	all := map[string]tfhosts.Node{}
	for name, n := range s.Nodes {
		all[name] = n.Node
	}
	return all
}

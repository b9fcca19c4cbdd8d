package server

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/store"
)

// names is an empty store that records the names of the requests.
type names struct {
	store.Store
	asked []string
}

func (n *names) Get(_ context.Context, name string) (store.State, error) {
	n.asked = append(n.asked, name)
	return store.State{}, api.ErrNotFound
}

func (n *names) Lock(_ context.Context, name string) (store.Lock, error) {
	n.asked = append(n.asked, name)
	return store.Lock{}, nil
}

func (n *names) Update(_ context.Context, name string, _ func(store.Tx) error) error {
	n.asked = append(n.asked, name)
	return nil
}

func (n *names) Versions(_ context.Context, name string) ([]api.Version, error) {
	n.asked = append(n.asked, name)
	return nil, nil
}

func (n *names) Version(_ context.Context, name string, _ uint64) ([]byte, error) {
	n.asked = append(n.asked, name)
	return nil, api.ErrNotFound
}

func (n *names) Ready(context.Context) error { return nil }

// No path makes the server redirect or fail, or leads to a state of another project.
func FuzzPath(f *testing.F) {
	for _, path := range []string{
		"/state/project1/example", "/state/project1/example/lock", "/state/project1/example/versions/7", "/state/project1/../project2/x",
		"/state/project1/%2e%2e", "//state/project1/x", "/state/project1/x/", "/state/project1/.lock", "/state/project1/x/versions/-1",
		"/state/project1/x\n", "/state/project1\x00/x", "/healthz", "/state/project1/x/../../../../etc/passwd",
	} {
		f.Add("GET", path)
		f.Add("POST", path)
	}
	f.Fuzz(func(t *testing.T, method, path string) {
		states := &names{}
		s, err := New(Config{Store: states, Users: []User{{Name: "ci", Password: "pw", Projects: []string{"project1"}}}})
		if err != nil {
			t.Fatal(err)
		}
		for _, u := range []*url.URL{{Path: path}, parsed(path)} {
			if u == nil {
				continue
			}
			r := httptest.NewRequest(http.MethodGet, "/", strings.NewReader(`{"serial":1,"lineage":"l","ID":"1"}`))
			r.Method, r.URL = method, u
			r.SetBasicAuth("ci", "pw")
			w := httptest.NewRecorder()
			s.ServeHTTP(w, r)
			if w.Code >= 300 && w.Code < 400 || w.Code >= 500 {
				t.Errorf("%q %q = %d", method, u.Path, w.Code)
			}
		}
		for _, name := range states.asked {
			project, state, _ := strings.Cut(name, "/")
			if project != "project1" || filepath.Base(state) != state || !filepath.IsLocal(name) || filepath.Clean(name) != name || strings.HasPrefix(state, ".") {
				t.Errorf("%q %q reaches %q", method, path, name)
			}
		}
	})
}

// parsed returns the URL for a path with encoded characters, or nil.
func parsed(path string) *url.URL {
	u, err := url.ParseRequestURI(path)
	if err != nil {
		return nil
	}
	return u
}

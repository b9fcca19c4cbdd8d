package bootstrap

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync/atomic"
	"testing"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// The project has used up its space on the state server when an apply wants to store
// what it deployed.
func TestSlowStateIsKeptWhenTheProjectIsFull(t *testing.T) {
	r := newRig(t, 1)
	var handler atomic.Pointer[server.Server]
	var files *store.Files
	serve := func(limit int64) {
		t.Helper()
		if files != nil {
			if err := files.Close(); err != nil {
				t.Fatal(err)
			}
		}
		var err error
		if files, err = store.OpenFiles(filepath.Join(r.dir, "limited"), store.FilesConfig{Init: true, ProjectBytes: limit}); err != nil {
			t.Fatal(err)
		}
		h, err := server.New(server.Config{Store: files, Users: []server.User{{Name: "ci", Password: "pw"}}})
		if err != nil {
			t.Fatal(err)
		}
		handler.Store(h)
	}
	serve(0)
	t.Cleanup(func() { files.Close() })
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) { handler.Load().ServeHTTP(w, req) }))
	t.Cleanup(srv.Close)
	r.setup.Backend = tfhosts.HTTPBackend{Address: srv.URL + "/state/test/graph", Username: "ci", Password: "pw"}
	r.want(0, "apply")

	serve(1)
	r.changeNode("prod.app0", func(n *tfhosts.SetupNode) { n.ConfigIdentity = "/nix/store/other-app0.drv" })
	out := r.want(tfhosts.ExitSalvage, "apply")
	if !errors.Is(out.err, api.ErrFull) || len(out.deployed) != 1 {
		t.Errorf("deployed %q, then %v; want one node and ErrFull", out.deployed, out.err)
	}
	r.want(tfhosts.ExitSalvage, "apply")

	serve(0)
	if out := r.want(0, "apply"); len(out.deployed) > 0 {
		t.Errorf("with space again: deployed %q once more", out.deployed)
	}
	r.want(0, "plan", "-detailed-exitcode")
}

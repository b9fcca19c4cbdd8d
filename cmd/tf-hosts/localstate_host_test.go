package main

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// This test follows docs/how-to/state.md: a fleet is deployed without a server, the
// machine with the state is lost, and later the state moves to a server.
func TestSlowNoServerNeeded(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	r := newRig(t, fleet)
	server := r.address
	r.more = map[string]any{"http_backend": nil}
	r.address = filepath.Join(r.dir, "tf-hosts.json") // for workDir
	h := fleet.Hosts[0]
	r.onHost("prod.app1", h)
	system := r.system("prod.app1", fleettest.ClosureSpec{Version: "1"})
	started := func() string {
		t.Helper()
		id, err := h.Exec(context.Background(), "systemctl", "show", "-p", "InvocationID", fleettest.DemoUnit)
		if err != nil {
			t.Fatal(err)
		}
		return id
	}

	r.want(0, "apply")
	r.wantVerdicts(map[string]tfhosts.Status{"prod.app1": tfhosts.Deployed})
	r.want(0, "plan", "--", "-detailed-exitcode")
	r.want(0, "doctor")
	r.want(0, "status")
	before := started()

	if err := os.RemoveAll(filepath.Join(r.dir, "work")); err != nil {
		t.Fatal(err)
	}
	r.want(0, "apply")
	r.wantVerdicts(map[string]tfhosts.Status{"prod.app1": tfhosts.Unchanged})
	r.wantRuns(h, system, "1")
	if now := started(); now != before {
		t.Errorf("the service was started again: %s, before %s", now, before)
	}
	r.want(0, "plan", "--", "-detailed-exitcode")
	lineage := gjson.Get(r.want(0, "state", "pull").stdout, "lineage").Str

	r.address, r.more = server, nil
	res := r.want(tfhosts.ExitLostState, "plan")
	wantHint(t, res.stderr, "tf-hosts state migrate")
	r.want(0, "state", "migrate")
	r.want(0, "plan", "--", "-detailed-exitcode")
	if now := gjson.Get(r.want(0, "state", "pull").stdout, "lineage").Str; now != lineage || now == "" {
		t.Errorf("lineage %q, before the move %q", now, lineage)
	}
}

package main

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/servertest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestSlowGroupInABucket(t *testing.T) {
	t.Parallel()
	fleet, bucket := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)}), servertest.S3(t)
	r := newRig(t, fleet)
	r.environ, r.more = append(r.environ, bucket.Env...), map[string]any{"http_backend": nil, "state": bucket.Address}
	r.onHost("app1", fleet.Hosts[0])
	system := r.system("app1", fleettest.ClosureSpec{Version: "1"})
	r.nodes["app1"]["group"] = "web"
	r.want(tfhosts.ExitLostState, "all", "apply")
	r.want(tfhosts.ExitLostState, "status")
	r.want(0, "all", "apply", "--allow=new-state")
	r.wantRuns(fleet.Hosts[0], system, "1")
	runner := r.with("BOOTSTRAP_STATE_DIR=" + t.TempDir() + "/work")
	runner.want(0, "status")
	runner.want(0, "doctor")
	runner.want(0, "all", "plan", "-detailed-exitcode")
}

package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestSlowHintRestoresTheLostStateOfAGroup(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	r := newRig(t, fleet).with("TF_HOSTS_SETUP=missing.json") // only --setup finds the file
	r.more = map[string]any{"http_backend": nil}
	r.onHost("app1", fleet.Hosts[0])
	r.system("app1", fleettest.ClosureSpec{})
	r.nodes["app1"]["group"] = "web"
	r.want(0, "--setup", "tf-hosts.json", "all", "apply")
	stores, err := filepath.Glob(state.LocalStore(filepath.Join(r.dir, "work", "*")))
	if err != nil || len(stores) != 1 {
		t.Fatalf("stores = %q, %v; want one", stores, err)
	}
	if err := os.RemoveAll(stores[0]); err != nil {
		t.Fatal(err)
	}
	refused := r.want(tfhosts.ExitLostState, "--setup", "tf-hosts.json", "all", "apply")
	command := regexp.MustCompile(`hint: .*?: tf-hosts ([^;\n]*)`).FindStringSubmatch(refused.stderr)
	if command == nil {
		t.Fatalf("no command in:\n%s", refused.stderr)
	}
	r.want(0, strings.Fields(command[1])...)
	r.want(0, "--setup", "tf-hosts.json", "all", "plan", "-detailed-exitcode")
}

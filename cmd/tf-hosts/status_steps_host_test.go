package main

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// status and drift also compare the host steps with the last apply, in one round trip for each host.
func TestSlowStatusAndDriftCheckSteps(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(2)})
	h, other := fleet.Hosts[0], fleet.Hosts[1]
	r := newRig(t, fleet)
	r.onHost("app", h)
	r.system("app", fleettest.ClosureSpec{Version: "1"})
	// Reading the steps logs in only to hosts whose login is in the configuration or in a node.
	r.more = map[string]any{"circuits": []string{"logins.circuit.hcl"}}
	r.writeFile("logins.circuit.hcl", fmt.Sprintf("provider \"conn3x\" {\n  logins = [{ host = %q, host_key = %q, private_key_file = %q, timeout = \"3s\" }]\n}\n", other.Addr(), other.HostKey(), fleet.KeyFile()))
	sum := func(text string) string {
		s := sha256.Sum256([]byte(text))
		return hex.EncodeToString(s[:])
	}
	const hmacKey = "a-key-with-at-least-thirty-two-bytes"
	var resources []string
	instance := func(on *fleettest.Host, kind, name string, attributes map[string]any) {
		attributes["on_remove"], attributes["unobservable"] = "forget", []string{}
		r.writeReceipt(on, kind, attributes)
		private, err := json.Marshal(map[string][]byte{"receipt": []byte(`"` + handMade + `"`)})
		if err != nil {
			t.Fatal(err)
		}
		attributes["ssh"] = map[string]any{"host": on.Addr(), "host_key": on.HostKey(), "private_key_file": fleet.KeyFile(), "timeout": "3s"}
		text, err := json.Marshal(map[string]any{
			"mode": "managed", "type": "conn3x_" + kind, "name": "web__" + name, "provider": fmt.Sprintf("provider[%q]", provider.Source),
			"instances": []any{map[string]any{"schema_version": 0, "index_key": "web1", "attributes": attributes, "private": private}},
		})
		if err != nil {
			t.Fatal(err)
		}
		resources = append(resources, string(text))
	}
	file := func(on *fleettest.Host, name string, more map[string]any) {
		text := name + "\n"
		if err := on.WriteFile(t.Context(), "/srv/"+name, text, 0o640); err != nil {
			t.Fatal(err)
		}
		attributes := map[string]any{"path": "/srv/" + name, "mode": "640", "sha256": sum(text), "size": len(text), "content": text}
		for k, v := range more {
			attributes[k] = v
		}
		instance(on, "file", name, attributes)
	}
	file(h, "kept", nil)
	file(h, "edited", nil)
	file(h, "gone", nil)
	file(h, "sourced", map[string]any{"content": nil, "source": "/no/such/file/here"})
	file(h, "secret", map[string]any{"content": nil, "sha256": nil, "content_hmac": "hmac-sha256:" + sum(hmacKey)[:8] + ":" + strings.Repeat("0", 64)})
	file(other, "far", nil)
	instance(h, "service", "ssh", map[string]any{"name": "ssh", "state": "started", "settle": "0s"})
	instance(h, "command", "once", map[string]any{"command": "touch /srv/never", "timeout": "10m", "exit_codes": []int64{0}, "store_output": true, "satisfied": true})
	r.environ = append(r.environ, "CONN3X_HMAC_KEY="+hmacKey)
	r.writeFile("steps.tfstate", `{"version": 4, "terraform_version": "1.12.0", "serial": 1, "lineage": "6ad1d1c1-8f2b-4ab8-a2a0-6a1f5b9d6d11", "outputs": {}, "resources": [`+strings.Join(resources, ",")+`]}`)
	r.want(0, "state-push", "steps.tfstate")
	r.want(0, "plan") // status then needs no plan of its own

	seen := func(code int) map[string]tfhosts.ObservedStep {
		t.Helper()
		res := r.want(code, "status", "--json")
		var doc struct{ Steps []tfhosts.ObservedStep }
		if err := json.Unmarshal([]byte(res.stdout), &doc); err != nil {
			t.Fatalf("%v\n%s", err, res.stdout)
		}
		byName := map[string]tfhosts.ObservedStep{}
		for _, o := range doc.Steps {
			_, name, _ := strings.Cut(o.Address, "__")
			byName[strings.TrimSuffix(name, `["web1"]`)] = o
		}
		return byName
	}
	drift := func(all map[string]tfhosts.ObservedStep) map[string][]string {
		found := map[string][]string{}
		for name, o := range all {
			if o.Error != "" {
				t.Errorf("%s: %s", name, o.Error)
			}
			if len(o.Drift) > 0 {
				found[name] = o.Drift
			}
		}
		return found
	}
	// The stored HMAC belongs to a different content.
	want := map[string][]string{"secret": {"content_hmac"}}
	if diff := cmp.Diff(want, drift(seen(tfhosts.ExitChanges))); diff != "" {
		t.Errorf("drift (-want +got):\n%s", diff)
	}
	if _, err := h.Shell(t.Context(), "cd /srv; echo by hand >edited; chmod 600 edited; rm gone; echo other >sourced"); err != nil {
		t.Fatal(err)
	}
	before, own, ssh := r.files(h), r.ownFiles(), r.sshCount(h)
	all := seen(tfhosts.ExitChanges)
	want = map[string][]string{"secret": {"content_hmac"}, "edited": {"mode", "sha256"}, "gone": {"exists"}, "sourced": {"sha256"}}
	if diff := cmp.Diff(want, drift(all)); diff != "" {
		t.Errorf("drift (-want +got):\n%s", diff)
	}
	if o := all["edited"]; o.Host != h.Addr() || o.Address != `conn3x_file.web__edited["web1"]` || len(all) != 8 {
		t.Errorf("%d steps, one of them %+v", len(all), o)
	}
	if n := r.sshCount(h).Accepted - ssh.Accepted; n != 2 {
		t.Errorf("%d logins for a look at a node and at the steps of its host, want one for each", n)
	}
	if r.files(h) != before || r.ownFiles() != own {
		t.Error("a look left something behind")
	}
	if res := r.want(tfhosts.ExitChanges, "status", "--on", "app"); strings.Contains(res.stdout, other.Addr()+" ") {
		t.Errorf("with --on:\n%s", res.stdout)
	}

	if err := other.Cut(t.Context()); err != nil {
		t.Fatal(err)
	}
	table := []string{
		"web1 " + h.Addr() + " 7 4 drifted", other.Addr() + " 1 1 not checked",
		"web1: /srv/edited: content and mode have changed", "web1: /srv/gone: does not exist", "To see the differences: tf-hosts plan",
	}
	for _, verb := range []string{"status", "drift"} {
		res := r.want(tfhosts.ExitNodesFailed, verb)
		out := strings.Join(strings.Fields(res.stdout), " ")
		for _, line := range table {
			if !strings.Contains(out, line) {
				t.Errorf("%s lacks %q:\n%s%s", verb, line, res.stdout, res.stderr)
			}
		}
		if n := strings.Count(res.stderr, "steps on "+other.Addr()+":"); n != 1 {
			t.Errorf("%s reports the dead host %d times:\n%s", verb, n, res.stderr)
		}
	}
}

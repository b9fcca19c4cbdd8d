package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// One of two nodes cannot be deployed. Its host does not change, and the next apply deploys it again.
// The other node is deployed.
func TestSlowOneBadNode(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Name: "good"}, {Name: "bad"}, {Name: "small", StoreMiB: 24}}})
	good, bad, small := fleet.Hosts[0], fleet.Hosts[1], fleet.Hosts[2]
	for i, row := range rotation.Due([]struct {
		name   string
		host   *fleettest.Host
		spec   fleettest.ClosureSpec
		spoil  func(*rig)
		fix    func(*rig)
		status tfhosts.Status
		says   string
	}{
		{
			name: "one offline host stops everything", host: bad, status: tfhosts.Unreachable,
			spoil: func(r *rig) {
				r.nodes["prod.bad"]["ssh_opts"] = []string{fmt.Sprintf("Port=%d", fleettest.FreePort(t))}
			},
			fix: func(r *rig) { delete(r.nodes["prod.bad"], "ssh_opts") },
		},
		{
			name: "host key verification failed", host: bad, status: tfhosts.HostKeyChanged,
			spoil: func(r *rig) { r.nodes["prod.bad"]["host_key"] = good.HostKey() },
			fix:   func(r *rig) { r.nodes["prod.bad"]["host_key"] = bad.HostKey() },
		},
		{
			name: "missing key file", host: bad, status: tfhosts.AuthFailed, says: "no-such-key",
			spoil: func(r *rig) { r.nodes["prod.bad"]["key_file"] = "no-such-key" },
			fix:   func(r *rig) { r.nodes["prod.bad"]["key_file"] = fleet.KeyFile() },
		},
		{
			name: "a system that does not build", host: bad, status: tfhosts.BuildFailed,
			spec:  fleettest.ClosureSpec{BuildFails: true},
			spoil: func(*rig) {},
			fix:   func(r *rig) { r.system("prod.bad", fleettest.ClosureSpec{Version: "fixed"}) },
		},
		{
			name: "disk full on the target", host: small, status: tfhosts.CopyFailed,
			spec:  fleettest.ClosureSpec{PayloadPaths: 4, PayloadBytes: 10 << 20},
			spoil: func(*rig) {},
			fix:   func(r *rig) { r.system("prod.bad", fleettest.ClosureSpec{Version: "fixed"}) },
		},
	}) {
		t.Run(row.name, func(t *testing.T) {
			r := newRig(t, fleet).with("BOOTSTRAP_ALLOW_LOST_STATE=1") // the hosts know the state of the row before
			r.onHost("prod.good", good)
			r.onHost("prod.bad", row.host)
			version := fmt.Sprint(i + 1)
			fine := r.system("prod.good", fleettest.ClosureSpec{Version: version})
			row.spec.Version = version
			r.system("prod.bad", row.spec)
			row.spoil(r)
			before, err := row.host.System(context.Background())
			if err != nil {
				t.Fatal(err)
			}

			res := r.want(tfhosts.ExitNodesFailed, "apply")
			r.wantVerdicts(map[string]tfhosts.Status{"prod.good": tfhosts.Deployed, "prod.bad": row.status})
			r.wantRuns(good, fine, version)
			sentence := r.record().Nodes["prod.bad"].Message
			isShown := strings.Contains(res.stderr, sentence)
			if row.status == tfhosts.BuildFailed { // the table of the plan has its log
				isShown = strings.Count(res.stdout+res.stderr, "the last lines of its log") == 1
			}
			if !strings.Contains(sentence, row.says) || !isShown {
				t.Errorf("verdict %q, want it with %q, and in:\n%s%s", sentence, row.says, res.stdout, res.stderr)
			}
			if hint := r.record().Nodes["prod.bad"].Hint; hint == nil {
				t.Error("the verdict has no hint")
			}
			after, err := row.host.System(context.Background())
			if err != nil {
				t.Fatal(err)
			}
			if before != after {
				t.Errorf("the host changed: %+v, was %+v", after, before)
			}

			// The node is tainted, so only this node is planned again, although nothing has
			// changed.
			if res := r.want(2, "plan", "--verbose", "-detailed-exitcode"); !strings.Contains(res.stdout, "tainted") || !strings.Contains(res.stdout, "1 to add") {
				t.Errorf("the failed node is not planned again, or not alone:\n%s", res.stdout)
			}
			row.fix(r)
			r.want(0, "apply")
			r.wantVerdicts(map[string]tfhosts.Status{"prod.bad": tfhosts.Deployed})
			r.want(0, "plan", "-detailed-exitcode")
		})
	}
}

// All problems of the setup are reported at once, before anything is written.
func TestBadSetup(t *testing.T) {
	for _, row := range []struct {
		name  string
		setup string
		says  []string
	}{
		{
			"unknown ssh option",
			`{"version":1,"nodes":{"a":{"nixos_conf":"/nix/store/x","host":"h","ssh_opts":["FrobnicateHost=yes"]}}}`,
			[]string{`$.nodes.a.ssh_opts[0]`, "FrobnicateHost"},
		},
		{
			"a host -oProxyCommand runs here",
			`{"version":1,"nodes":{"a":{"nixos_conf":"/nix/store/x","host":"-oProxyCommand=touch owned"}}}`,
			[]string{`$.nodes.a.host`, `"-"`},
		},
		{
			"five errors",
			`{"version":1,"nod":{},"nodes":{"a b":{"nixos_conf":"x","host":"h"},"c":{"nixos_conf":1,"host":"h1"},"d":{"nixos_conf":"x","host":"h2"},"e":{"nixos_conf":"x","host":"h2"}},"self_backend":{"node":"nobody"}}`,
			[]string{`$.nod`, `"a b"`, `$.nodes.c.nixos_conf`, `$.nodes.e.host`, "nobody"},
		},
	} {
		t.Run(row.name, func(t *testing.T) {
			r := newRig(t, nil)
			cmd, stdout, stderr := r.command("apply")
			if err := os.WriteFile(filepath.Join(r.dir, "tf-hosts.json"), []byte(row.setup), 0o600); err != nil {
				t.Fatal(err)
			}
			err := cmd.Run()
			if code := cmd.ProcessState.ExitCode(); code != tfhosts.ExitUsage {
				t.Fatalf("exit %d (%v), want 64\n%s", code, err, stderr)
			}
			for _, text := range row.says {
				if !strings.Contains(stderr.String(), text) {
					t.Errorf("stderr does not name %s:\n%s", text, stderr)
				}
			}
			if stdout.Len() > 0 {
				t.Errorf("stdout = %q, want silence", stdout)
			}
			if _, err := os.Stat(filepath.Join(r.dir, "work")); err == nil {
				t.Error("a working dir was made")
			}
			if _, err := os.Stat(filepath.Join(r.dir, "owned")); err == nil {
				t.Error("the host's name was run as a command")
			}
		})
	}
}

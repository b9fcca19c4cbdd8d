package main

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// keyUnit starts only with its key. It writes the last word of the key to /srv/starts.
const keyUnit = `[Service]
Type=exec
ExecStartPre=/bin/sh -c 'read -r _ version </var/lib/keys/token && echo $$version >>/srv/starts'
ExecStart=/bin/sleep infinity
`

// During a pause, a lost key returns, and a new one waits. The health checks of a setup are for its system, and not for the one that a rollback has restored.
func TestSlowKeysOfARestoredNode(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{})
	r := newRig(t, fleet)
	r.onHost("a", fleet.Hosts[0])
	r.nodes["a"]["keys"] = map[string]any{"token": map[string]any{"env": "TOKEN"}}
	r.system("a", fleettest.ClosureSpec{Version: "1"})
	r.with("TOKEN=1").want(0, "apply")
	r.system("a", fleettest.ClosureSpec{Version: "2"})
	r.runner["health"] = []map[string]any{{"name": "new", "command": []string{"grep", "2", fleettest.DemoFile}, "retries": 0}}
	r.with("TOKEN=1").want(0, "apply")
	r.want(0, "rollback", "a")
	if _, err := fleet.Hosts[0].Shell(t.Context(), "rm /var/lib/keys/token"); err != nil {
		t.Fatal(err)
	}
	r.with("TOKEN=1").want(tfhosts.ExitFailed, "apply")
	r.with("TOKEN=2").want(tfhosts.ExitFailed, "apply")
	if got, err := fleet.Hosts[0].Shell(t.Context(), "cat /var/lib/keys/token "+fleettest.DemoFile); err != nil || got != "11\n" {
		t.Errorf("the key and the version of the host are %q, %v, want 1 and 1", got, err)
	}
}

// TestSlowKeysOfNodes follows the keys of two nodes through their life, and then looks for them everywhere else.
func TestSlowKeysOfNodes(t *testing.T) {
	t.Parallel()
	deploy := []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoNoPassword}}
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Name: "a"}, {Name: "b", Users: deploy}}})
	a, b := fleet.Hosts[0], fleet.Hosts[1]
	r, mark := newRig(t, fleet), rand.Text()
	secrets, spec := t.TempDir(), fleettest.ClosureSpec{Units: map[string]string{"app.service": keyUnit}}
	rotate := func(node, version string) {
		if err := os.WriteFile(filepath.Join(secrets, node), []byte(mark+" "+version+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	on := func(h *fleettest.Host, script string) string {
		t.Helper()
		out, err := h.Shell(t.Context(), script)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Join(strings.Fields(out), " ")
	}
	wantStarts := func(h *fleettest.Host, want string) {
		t.Helper()
		if got := on(h, "cat /srv/starts; systemctl is-active app.service"); got != want+" active" {
			t.Fatalf("%s: the service has started with the keys %q, want %q, and to be active", h.Name, got, want)
		}
	}
	r.runner["health"] = []map[string]any{{"name": "key", "command": []string{"sh", "-c", "! grep -q bad /var/lib/keys/token"}, "retries": 0}}
	for _, h := range fleet.Hosts {
		r.onHost(h.Name, h)
		r.system(h.Name, spec)
		rotate(h.Name, "1")
	}
	restart := []string{"app.service"}
	r.nodes["a"]["keys"] = map[string]any{"token": map[string]any{"file": filepath.Join(secrets, "a"), "restart": restart}}
	r.nodes["b"]["username"] = "deploy"
	r.nodes["b"]["keys"] = map[string]any{"token": map[string]any{"command": []string{"sh", "-c", "echo >>calls; cat " + secrets + "/b"}, "restart": restart}}
	stop, found := make(chan struct{}), make(chan map[string]string, 1)
	go func() { found <- processes(r.dir, stop) }()
	var printed strings.Builder
	run := func(r *rig, code int, args ...string) result {
		t.Helper()
		res := r.want(code, args...)
		t.Logf("tf-hosts %q\n%s%s", args, res.stdout, res.stderr)
		printed.WriteString(res.stdout + res.stderr)
		return res
	}
	func() {
		defer close(stop)

		run(r, 0, "apply", "--verbose")
		wantStarts(a, "1")
		wantStarts(b, "1")
		if calls, err := os.ReadFile(filepath.Join(r.dir, "calls")); len(calls) != 1 {
			t.Errorf("the command of the key has run %d times, want once: %v", len(calls), err)
		}

		// A colleague has the same keys, but another home and another working directory.
		run(r.with("HOME="+t.TempDir(), "BOOTSTRAP_STATE_DIR="+filepath.Join(r.dir, "colleague")), 0, "apply", "-detailed-exitcode")

		rotate("a", "2")
		rotate("b", "2")
		run(r, 0, "apply", "--on", "a", "--json")
		r.wantVerdicts(deployed("a"))
		wantStarts(a, "1 2")
		wantStarts(b, "1")
		if res := run(r, tfhosts.ExitChanges, "plan", "-detailed-exitcode", "-out=saved"); !strings.Contains(res.stdout, "b: key token") || strings.Contains(res.stdout, "a: key") {
			t.Errorf("the plan does not show that only the key of b is pending:\n%s", res.stdout)
		}
		run(r, 0, "apply", "saved")
		wantStarts(b, "1 2")

		// The guard restores the key alone on a, and with the system on b.
		rotate("a", "bad")
		rotate("b", "bad")
		spec.Version = "2"
		r.system("b", spec)
		run(r, tfhosts.ExitNodesFailed, "apply", "--max-failures=1")
		r.wantVerdicts(map[string]tfhosts.Status{"a": tfhosts.RolledBack, "b": tfhosts.RolledBack})
		wantStarts(a, "1 2 bad 2")
		wantStarts(b, "1 2 bad 2")

		// a has lost its key, and the source of b fails.
		rotate("a", "2")
		on(a, "rm /var/lib/keys/token")
		if err := os.Remove(filepath.Join(secrets, "b")); err != nil {
			t.Fatal(err)
		}
		if res := run(r, tfhosts.ExitChanges, "status", "--on", "a", "--json"); gjson.Get(res.stdout, "nodes.0.keys.0.change").Str != tfhosts.KeyMissing {
			t.Errorf("status does not notice the missing key:\n%s", res.stdout)
		}
		if res := run(r, tfhosts.ExitChanges, "status"); !strings.Contains(res.stderr, "not checked") {
			t.Errorf("status does not show the failed source:\n%s", res.stderr)
		}
		if res := run(r, 0, "plan"); !strings.Contains(res.stdout, "not checked") {
			t.Errorf("the plan does not show the failed source:\n%s", res.stdout)
		}
		before := r.historyFile(b)
		run(r, tfhosts.ExitNodesFailed, "apply", "--max-failures=1")
		r.wantVerdicts(map[string]tfhosts.Status{"a": tfhosts.Deployed, "b": tfhosts.CheckRefused})
		wantStarts(a, "1 2 bad 2 2")
		if after := r.historyFile(b); after != before {
			t.Errorf("the host whose source fails was deployed:\n%s", after)
		}

		// The command asks for a passphrase on the terminal.
		rotate("b", "3")
		const asks = `printf 'Type "yes": ' >/dev/tty && read -r answer </dev/tty && [ "$answer" = yes ] && cat "$0"`
		r.nodes["b"]["keys"] = map[string]any{"token": map[string]any{"command": []string{"sh", "-c", asks, secrets + "/b"}, "restart": restart}}
		code, shown := r.onTerminal("yes", "apply", "--on-failed")
		untilAnswer, _, _ := strings.Cut(shown, `Type "yes": yes`)
		isDrawnOver := strings.Contains(untilAnswer, "running the command of the key") // unlike the line that waits, this one has a clock
		if printed.WriteString(shown); code != 0 || !strings.Contains(shown, `Type "yes": yes`) || isDrawnOver {
			t.Errorf("exit %d on a terminal, want 0 and no live line during the question:\n%s", code, shown)
		}
		wantStarts(b, "1 2 bad 2 3")
	}()

	places := <-found
	places["the output"] = printed.String()
	saved, err := os.ReadFile(filepath.Join(r.dir, "saved"))
	if err != nil {
		t.Fatal(err)
	}
	places["the saved plan"] = unzipped(saved)
	cache, err := fleettest.CacheDir()
	if err != nil {
		t.Fatal(err)
	}
	// r.dir has the states and the working directories. Other tests remove files from the other two, which grep would report.
	const search = `grep -raFl -D skip "$1" "$2"; find /nix/store "$3/identities" -mindepth 1 -maxdepth 1 -cnewer "$2/password" -exec grep -rsaFl "$1" {} + 2>/dev/null; :`
	if out, err := exec.Command("sh", "-c", search, "sh", mark, r.dir, cache).CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("a key is in: %s, %v", out, err)
	}
	for place, text := range places {
		if strings.Contains(text, mark) {
			t.Errorf("a key is in %s", place)
		}
	}
	for _, h := range fleet.Hosts {
		script := fmt.Sprintf(`set +e; journalctl -o export | grep -aF %[1]s; grep -raFl -D skip %[1]s /etc /home /nix /root /run /tmp /var; ls -A /var/lib/keys; ls -d /nix/var/tf-hosts-keys.* 2>/dev/null; :`, mark)
		if got := on(h, script); got != "/var/lib/keys/token token" {
			t.Errorf("%s has a key or its traces in: %s", h.Name, got)
		}
	}
}

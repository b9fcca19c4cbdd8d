package main

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Production is broken, the state server is down, and the person on call cannot read a key. Each refusal prints the flag that gets further.
func TestOneFixGetsThroughAtNight(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	h := fleet.Hosts[0]
	day := newRig(t, fleet).with("TOKEN=secret")
	day.onHost("web", h)
	day.nodes["web"]["keys"] = map[string]any{"token": map[string]any{"env": "TOKEN", "path": "/var/lib/token"}}
	good := day.system("web", fleettest.ClosureSpec{Version: "1"})
	day.want(0, "apply")
	day.system("web", fleettest.ClosureSpec{Version: "2"})
	day.want(0, "apply")

	night := day.with("TOKEN=", "TF_HTTP_ADDRESS=http://127.0.0.1:1/down", "TF_HOSTS_TOFU=/missing")
	if code, shown := night.onTerminal("yes", "rollback", "--last"); code != 0 {
		t.Fatalf("exit %d\n%s", code, shown)
	}
	night.want(0, "rollback", "--last", "--auto-approve", "web")
	night.want(tfhosts.ExitUsage, "rollback", "--last", "--on", "typo")
	night.want(tfhosts.CheckRefused.ExitCode(), "run", "web", "--allow", "unread-key") // it is the release that was undone
	day.wantRuns(h, good, "1")

	fix := day.system("web", fleettest.ClosureSpec{Version: "3"})
	day.runner["health"] = []map[string]any{{"name": "fixed", "command": []string{"grep", "3", fleettest.DemoFile}, "when": "both", "retries": 0}}
	args := []string{"run", "web"}
	for range 3 {
		args = append(args, "--allow", night.found(night.want(tfhosts.CheckRefused.ExitCode(), args...), `add: --allow (\S+)`))
	}
	night.want(0, args...)
	day.wantRuns(h, fix, "3")

	day.want(0, "apply")
	day.wantVerdicts(map[string]tfhosts.Status{"web": tfhosts.Unchanged})
	colleague := day.with("TOKEN=")
	colleague.want(0, "apply", "--allow", "unread-key")
	if _, err := h.Shell(t.Context(), "grep -x secret /var/lib/token && rm /var/lib/token"); err != nil {
		t.Fatal(err)
	}
	colleague.want(tfhosts.ExitNodesFailed, "apply", "--allow", "unread-key")

	// Without a pin, the key that one command has seen counts for the others, also with another state.
	delete(day.nodes["web"], "host_key")
	day.found(day.want(0, "history"), `SHA256:`)
	if _, err := h.Shell(t.Context(), "rm /etc/ssh/ssh_host_*; ssh-keygen -A; systemctl restart ssh"); err != nil {
		t.Fatal(err)
	}
	night.with("TOKEN=secret").want(tfhosts.HostKeyChanged.ExitCode(), "run", "web")
}

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestSlowInstallFlag(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{NoPenalties: true}}})
	r, h := newRig(t, fleet), fleet.Hosts[0]
	r.onHost("web", h)
	c := r.system("web", fleettest.ClosureSpec{})
	r.want(tfhosts.ExitUsage, "apply", "--install", "web") // it lacks the setting
	log := filepath.Join(r.dir, "phases")
	const asks = `[ "$TF_HOSTS_INSTALL_PHASE" != disko ] || { printf 'Type "yes": ' >/dev/tty; read -r answer </dev/tty; [ "$answer" = yes ]; } && exec "$@"`
	r.nodes["web"]["install"] = map[string]any{"command": append([]string{"sh", "-c", asks, "sh"}, fleettest.InstallCommand(log)...)}
	r.want(tfhosts.ExitUsage, "plan", "--install", "wbe")
	r.want(tfhosts.ExitUsage, "apply", "--install", "web", "-target=terraform_data.other")
	r.want(0, "apply")

	// Somebody resets the machine to Debian. The node is unchanged, and only a plan that says so erases it.
	if err := h.RemoveNixOS(t.Context()); err != nil {
		t.Fatal(err)
	}
	if res := r.want(tfhosts.ExitNodesFailed, "apply", "--redeploy", "web"); !strings.Contains(res.stdout+res.stderr, "--install web") {
		t.Errorf("the refusal does not name the flag:\n%s%s", res.stdout, res.stderr)
	}
	if res := r.want(0, "doctor", "--json"); !strings.Contains(res.stdout, "node web install") {
		t.Errorf("the doctor has not looked for the installer:\n%s", res.stdout)
	}
	res := r.want(0, "plan", "--install", "web", "-out=saved", "--markdown", "plan.md")
	markdown, err := os.ReadFile(filepath.Join(r.dir, "plan.md"))
	if err != nil || !strings.Contains(res.stdout, "ERASE") || !strings.Contains(string(markdown), "ERASE") {
		t.Errorf("the plan does not announce the installation: %v\n%s\n%s", err, res.stdout, markdown)
	}
	r.want(tfhosts.ExitUsage, "apply", "--install", "web", "saved")
	if code, shown := r.onTerminal("yes", "apply", "saved"); code != 0 {
		t.Fatalf("exit %d with an installer that asks:\n%s", code, shown)
	}
	r.wantVerdicts(map[string]tfhosts.Status{"web": tfhosts.Installed})
	r.wantRuns(h, c, "1")

	r.want(0, "apply", "--install", "web")
	r.wantVerdicts(map[string]tfhosts.Status{"web": tfhosts.Unchanged})
	if phases, err := os.ReadFile(log); err != nil || string(phases) != "web kexec\nweb disko\nweb install\n" {
		t.Errorf("phases: %q, %v", phases, err)
	}
}
